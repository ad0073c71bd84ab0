//! After a failed write or fsync, the store never reports a write as durable again, and never
//! retries. A sync that hangs blocks no caller.
//!
//! The faults are injected at the system level, in a child process: by a file size limit, and by a
//! preloaded library that fails chosen fsyncs. Building that library requires a C compiler.
//!
//! Each test runs itself again as that child, which takes the branch under `CHILD_DIR_ENV`.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod common;
mod sink;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::mpsc::channel;

use common::{entries, id, indexes, small_chunks, vote};
use ratequeue_storage::{Header, LogError, LogOptions, LogState, LogStore, Slot, StateError};
use sink::{fill, group, header};

/// Set only in the child process. It names the directory that the test uses.
const CHILD_DIR_ENV: &str = "RATEQUEUE_TEST_DIR";

/// A library that fails the process's `fdatasync` calls numbered `FAIL_FROM` to `FAIL_TO`. While
/// the file `FAIL_WHILE` exists, it fails every `fdatasync` and `fsync`, and while the file
/// `HANG_WHILE` exists, it blocks them.
const SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <unistd.h>
static int calls;
static int now(void) { const char *path = getenv("FAIL_WHILE"); return path && access(path, F_OK) == 0; }
static int number(const char *name) { const char *text = getenv(name); return text ? atoi(text) : 0; }
static void hang(void) { const char *path = getenv("HANG_WHILE"); while (path && access(path, F_OK) == 0) usleep(1000); }
int fdatasync(int fd) {
    hang();
    int call = __sync_add_and_fetch(&calls, 1);
    if (now() || (call >= number("FAIL_FROM") && call <= number("FAIL_TO"))) { errno = EIO; return -1; }
    return ((int (*)(int))dlsym(RTLD_NEXT, "fdatasync"))(fd);
}
int fsync(int fd) {
    hang();
    if (now()) { errno = EIO; return -1; }
    return ((int (*)(int))dlsym(RTLD_NEXT, "fsync"))(fd);
}
"#;

/// Compiles [`SHIM`] in `dir`, and returns the path of the library for `LD_PRELOAD`.
fn build_shim(dir: &Path) -> PathBuf {
    let (source, library) = (dir.join("shim.c"), dir.join("shim.so"));
    std::fs::write(&source, SHIM).unwrap();
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(&source)
        .arg("-ldl")
        .status();
    assert!(built.is_ok_and(|status| status.success()), "a C compiler is needed: cc");
    library
}

/// Returns a command that runs one test of this binary on `dir`, in a child process.
fn child_command(test: &str, dir: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture"]).env(CHILD_DIR_ENV, dir);
    command
}

/// Asserts that a child succeeded, and returns its standard output.
fn stdout_of_success(output: Output) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    assert!(stdout.contains("running 1 test"), "the child found no test of that name:\n{stdout}");
    stdout
}

/// Returns the number that follows `name` at the start of a line of `text`.
fn number_after(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_else(|| panic!("no '{name}' in:\n{text}")).trim().parse().unwrap()
}

/// Appends until a write fails, and checks that every later operation fails too. Prints the number
/// of acknowledged entries for the parent process.
fn append_until_it_fails(dir: &Path) {
    let (log, _) = LogStore::open(dir, LogOptions::default()).unwrap();
    let (tx, rx) = channel();
    let append = |index: u64| {
        let tx = tx.clone();
        log.append(
            entries(1, index..index + 1),
            Box::new(move |result| tx.send(result.is_ok()).unwrap()),
        )
    };

    let mut acked = 0;
    for index in 0..10_000 {
        if append(index).is_err() || !rx.recv().unwrap() {
            break;
        }
        acked = index + 1;
    }

    assert!(acked < 10_000, "no append failed");
    for index in acked..acked + 20 {
        assert!(matches!(append(index), Err(LogError::Failed { .. })));
        let vote = log.save_vote(vote(2, 1, true));
        assert!(
            matches!(&vote, Err(error @ LogError::Failed { .. }) if error.is_fatal()),
            "{vote:?}"
        );
    }

    assert!(matches!(log.save_committed(id(1, 0)), Err(LogError::Failed { .. })));
    assert!(matches!(log.purge(id(1, 0)), Err(LogError::Failed { .. })));
    assert!(matches!(log.close(), Err(LogError::Failed { .. })));
    drop(log);
    drop(tx);
    assert!(rx.iter().all(|ok| !ok), "a write was reported as durable after the failure");
    println!("\nacked {acked}");
}

/// Reopens the log, and asserts that it has at least the first `acked` entries, and no vote.
fn assert_acked_survived(dir: &Path, acked: u64) {
    let (log, state) = LogStore::open(dir, LogOptions::default()).unwrap();
    let stored = indexes(&log.read(..).unwrap());
    assert!(stored.len() as u64 >= acked, "only {} of {acked} entries survived", stored.len());
    assert_eq!(stored, (0..stored.len() as u64).collect::<Vec<_>>());
    assert_eq!(state.vote, None);
}

/// After a failed write, the log rejects every operation, and keeps the acknowledged entries.
#[test]
fn a_failed_write_is_the_end() {
    if let Some(dir) = std::env::var_os(CHILD_DIR_ENV) {
        return append_until_it_fails(Path::new(&dir));
    }

    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let inner = child_command("a_failed_write_is_the_end", &log);
    let mut shell = Command::new("sh");

    // Limit files to 100 blocks. Ignore SIGXFSZ, so that the write fails instead of killing the
    // process.
    shell
        .args(["-c", r#"trap "" XFSZ; ulimit -f 100; exec "$0" "$@""#])
        .arg(inner.get_program())
        .args(inner.get_args());

    let output = shell.env(CHILD_DIR_ENV, &log).output().unwrap();
    let acked = number_after(&stdout_of_success(output), "acked ");
    assert!(acked > 50, "the log failed after only {acked} entries");
    assert_acked_survived(&log, acked);
}

/// A single failed fsync also fails the log permanently, although later fsyncs would succeed.
#[test]
fn a_failed_fsync_is_the_end_even_if_the_next_would_not_fail() {
    if let Some(dir) = std::env::var_os(CHILD_DIR_ENV) {
        return append_until_it_fails(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let library = build_shim(dir.path());
    for failing_call in ["2", "3", "17"] {
        let log = dir.path().join(format!("log-{failing_call}"));
        let mut command =
            child_command("a_failed_fsync_is_the_end_even_if_the_next_would_not_fail", &log);
        command
            .env("LD_PRELOAD", &library)
            .env("FAIL_FROM", failing_call)
            .env("FAIL_TO", failing_call);
        let acked = number_after(&stdout_of_success(command.output().unwrap()), "acked ");
        // Opening the log takes the first fsync, and each append takes one more. So every call
        // between the first and the failing one acknowledged an entry.
        assert_eq!(acked, failing_call.parse::<u64>().unwrap() - 2);
        assert_acked_survived(&log, acked);
    }
}

/// Makes every kind of change while syncs hang, and returns the number of syncs that they take.
fn change_while_syncs_hang(dir: &Path) -> u64 {
    let trigger_file = std::env::var_os("HANG_WHILE").unwrap();
    let options = LogOptions { tail_entries_max: 5, ..LogOptions::default() };
    let (log, _) = LogStore::open(dir, options.clone()).unwrap();
    let before = log.fsyncs().count;
    std::fs::write(&trigger_file, "").unwrap();

    let (tx, rx) = channel();
    let append = |term: u64, index: u64| {
        let tx = tx.clone();
        let on_durable = Box::new(move |result: std::io::Result<()>| tx.send(result).unwrap());
        log.append(entries(term, index..index + 1), on_durable).unwrap();
    };
    // raft-log's own queue holds 1,024 requests.
    (0..2_000).for_each(|index| append(1, index));
    log.save_committed(id(1, 100)).unwrap();
    log.truncate_after(Some(1_499)).unwrap();
    log.save_vote_with(vote(2, 1, true), Box::new(drop)).unwrap();
    (1_500..1_600).for_each(|index| append(2, index));
    log.purge(id(1, 99)).unwrap();

    let expected = [entries(1, 100..1_500), entries(2, 1_500..1_600)].concat();
    assert_eq!(log.read(..).unwrap(), expected);
    assert!(log.disk_bytes() > 0);
    assert!(rx.try_recv().is_err(), "an entry was acknowledged without a sync");

    std::fs::remove_file(&trigger_file).unwrap();
    rx.iter().take(2_100).for_each(Result::unwrap);
    let (syncs, state) = (log.fsyncs().count - before, log.state());
    assert_eq!(log.read(..).unwrap(), expected);
    drop(log);
    let (log, reopened) = LogStore::open(dir, options).unwrap();
    assert_eq!(reopened, LogState { created: false, ..state });
    assert_eq!(log.read(..).unwrap(), expected);
    syncs
}

#[test]
fn a_hung_sync_blocks_no_change_and_the_next_sync_covers_them_all() {
    if let Some(dir) = std::env::var_os(CHILD_DIR_ENV).map(PathBuf::from) {
        assert!(change_while_syncs_hang(&dir.join("large")) <= 2);
        // Starting a chunk syncs the directory, which must not block the caller either.
        let (log, _) = LogStore::open(dir.join("full"), small_chunks()).unwrap();
        let trigger_file = std::env::var_os("HANG_WHILE").unwrap();
        std::fs::write(&trigger_file, "").unwrap();
        log.append(entries(1, 0..200), Box::new(drop)).unwrap();
        assert_eq!(log.read(..).unwrap(), entries(1, 0..200));
        std::fs::remove_file(&trigger_file).unwrap();
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let test = "a_hung_sync_blocks_no_change_and_the_next_sync_covers_them_all";
    let mut command = child_command(test, dir.path());
    command.env("LD_PRELOAD", build_shim(dir.path())).env("HANG_WHILE", dir.path().join("hang"));
    stdout_of_success(command.output().unwrap());
}

#[test]
fn a_log_that_cannot_be_synced_does_not_open() {
    if let Some(dir) = std::env::var_os(CHILD_DIR_ENV) {
        let opened = LogStore::open(Path::new(&dir), LogOptions::default());
        assert!(matches!(opened, Err(LogError::Failed { .. })), "{opened:?}");
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let library = build_shim(dir.path());
    let mut command =
        child_command("a_log_that_cannot_be_synced_does_not_open", &dir.path().join("log"));

    stdout_of_success(
        command
            .env("LD_PRELOAD", library)
            .env("FAIL_FROM", "1")
            .env("FAIL_TO", "1")
            .output()
            .unwrap(),
    );
}

#[test]
fn a_checkpoint_that_cannot_be_synced_does_not_count_and_is_not_tried_again() {
    if let Some(dir) = std::env::var_os(CHILD_DIR_ENV) {
        let (store, _) = sink::open(Path::new(&dir));
        let mut writer = store.begin(&group(), Slot::One).unwrap();
        writer.put(1, 1, &sink::value(1, 1)).unwrap();
        let error = writer.commit(&Header { records: 1, ..header(1) }).unwrap_err();
        assert!(error.is_final(), "{error}");
        for slot in Slot::ALL {
            let retry_error = store.begin(&group(), slot).unwrap_err();
            assert!(matches!(retry_error, StateError::Failed(_)), "{retry_error}");
        }
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let library = build_shim(dir.path());
    let (store, _) = sink::open(dir.path());
    let written = fill(&store, Slot::Zero, 1, 50);
    drop(store);
    let test = "a_checkpoint_that_cannot_be_synced_does_not_count_and_is_not_tried_again";

    let mut command = child_command(test, dir.path());
    // Fail the third fsync, which commits the checkpoint. The first two come from opening the two
    // slots' databases.
    stdout_of_success(
        command
            .env("LD_PRELOAD", library)
            .env("FAIL_FROM", "3")
            .env("FAIL_TO", "3")
            .output()
            .unwrap(),
    );

    let (store, _) = sink::open(dir.path());
    // The checkpoint from before the failure is intact.
    let mut sink = sink::Sink::default();
    store.read_slot(&group(), Slot::Zero, &mut sink).unwrap();
    assert_eq!(sink, written);
}

/// Shows why the store calls fsync itself: sled's `flush` reports success without an fsync. If this
/// test fails, sled has changed, and its `flush` may be sufficient.
#[test]
fn sled_calls_flushed_what_was_never_synced() {
    if let Some(dir) = std::env::var_os(CHILD_DIR_ENV) {
        let (dir, trigger_file) = (PathBuf::from(dir), std::env::var_os("FAIL_WHILE").unwrap());
        let db = sled::Config::new().path(&dir).flush_every_ms(None).open().unwrap();
        std::fs::write(&trigger_file, "").unwrap();
        assert!(
            std::fs::File::open(dir.join("db")).unwrap().sync_all().is_err(),
            "the injected fault is not active"
        );
        for id in 0_u64..100 {
            db.insert(id.to_be_bytes(), b"value").unwrap();
            db.flush().unwrap();
        }
        std::fs::remove_file(&trigger_file).unwrap();
        return;
    }

    let dir = tempfile::tempdir().unwrap();
    let library = build_shim(dir.path());
    let mut command =
        child_command("sled_calls_flushed_what_was_never_synced", &dir.path().join("sled"));
    command.env("LD_PRELOAD", &library).env("FAIL_WHILE", dir.path().join("fail"));
    stdout_of_success(command.output().unwrap());
}
