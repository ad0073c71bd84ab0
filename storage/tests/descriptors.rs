//! Running out of file descriptors is not fatal: the log keeps appending to its current file, and
//! checkpoints are deferred.
//!
//! The descriptor limit applies to the whole process, so each test runs in a child process.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod common;
mod sink;

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;

use common::{append, entries, id, indexes, small_chunks, vote};
use ratequeue_storage::keys::KIND_META;
use ratequeue_storage::{LogError, LogStore, Slot, StateError};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use sink::{Sink, fill, group};

/// Set only in the child process. It names the directory that the test uses.
const CHILD_DIR_ENV: &str = "RATEQUEUE_TEST_DIR";

/// Calls `run` with a temporary directory, in a child process. `test` must be the name of the
/// calling test, which the child runs again.
fn in_child(test: &str, run: impl FnOnce(&Path)) {
    if let Some(dir) = std::env::var_os(CHILD_DIR_ENV) {
        return run(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    let output = command
        .args(["--exact", test, "--nocapture"])
        .env(CHILD_DIR_ENV, dir.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("running 1 test"), "no test {test}");
}

/// Returns the highest open file descriptor of this process.
fn highest_descriptor() -> i32 {
    let open = fs::read_dir("/proc/self/fd").unwrap();
    open.map(|entry| entry.unwrap().file_name().to_string_lossy().parse().unwrap()).max().unwrap()
}

/// Fills the gaps between the open descriptors, and lowers the limit so that only `spare` further
/// files can be opened. Returns the files that fill the gaps.
fn limit_descriptors(spare: i32) -> Vec<File> {
    let (highest, mut fillers) = (highest_descriptor(), Vec::new());
    while fillers.last().is_none_or(|file: &File| file.as_raw_fd() < highest) {
        fillers.push(File::open("/").unwrap());
    }
    let last = fillers.last().unwrap().as_raw_fd();
    set_limit(Some(u64::try_from(last + 1 + spare).unwrap()));
    fillers
}

/// Sets the soft limit on open files. `None` raises it to the hard limit.
fn set_limit(current: Option<u64>) {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: current.or(limit.maximum), ..limit }).unwrap();
}

/// Counts the chunk files, in which the log stores its entries.
fn chunk_count(log: &Path) -> usize {
    fs::read_dir(log.join("wal"))
        .unwrap()
        .filter(|file| {
            file.as_ref().unwrap().path().extension().is_some_and(|extension| extension == "wal")
        })
        .count()
}

/// Without descriptors, the log appends to its current chunk file beyond that file's size limit. It
/// defers new chunks and purges until descriptors are available again.
#[test]
fn the_log_goes_on_in_the_file_that_it_has() {
    in_child("the_log_goes_on_in_the_file_that_it_has", |dir| {
        // With one spare descriptor, the log can create its next file but cannot open the
        // directory.
        for (number, spare) in [0, 1].into_iter().enumerate() {
            let path = dir.join(format!("log-{number}"));
            let (log, _) = LogStore::open(&path, small_chunks()).unwrap();
            append(&log, entries(1, 0..100));
            let before = chunk_count(&path);

            let fillers = limit_descriptors(spare);
            for from in (100..400).step_by(10) {
                append(&log, entries(1, from..from + 10));
            }
            log.save_vote(vote(2, 1, true)).unwrap();
            log.save_committed(id(1, 399)).unwrap();
            log.truncate_after(Some(399)).unwrap();
            // The mark is a separate file that records the log's term and commit index. Writing it
            // may succeed with one spare descriptor, and must otherwise fail with a plain I/O
            // error.
            let mark_result = log.write_mark();
            assert!(
                spare == 1 && mark_result.is_ok()
                    || matches!(mark_result, Err(LogError::Io { .. })),
                "{mark_result:?}"
            );
            log.purge(id(1, 90)).unwrap();
            assert_eq!(log.state().purged, None, "the purge was not deferred");
            set_limit(None);
            assert_eq!(chunk_count(&path), before, "a chunk file was created or removed");

            drop(fillers);
            append(&log, entries(3, 400..500));
            assert!(chunk_count(&path) > before, "the log did not resume creating chunks");
            log.purge(id(1, 90)).unwrap();
            let stored = indexes(&log.read(..).unwrap());
            assert_eq!(stored, (91..500).collect::<Vec<_>>());
            log.close().unwrap();

            let (log, state) = LogStore::open(&path, small_chunks()).unwrap();
            assert_eq!(indexes(&log.read(..).unwrap()), stored);
            assert_eq!((state.vote, state.committed), (Some(vote(2, 1, true)), Some(id(1, 399))));
        }
    });
}

/// A commit without descriptors fails with an error that allows a retry. The earlier checkpoint
/// stays intact, and the slot can be written later.
#[test]
fn a_checkpoint_is_deferred() {
    in_child("a_checkpoint_is_deferred", |dir| {
        let (store, _) = sink::open(dir);
        let first = fill(&store, Slot::Zero, 1, 50);
        let mut writer =
            store.begin_empty(&group(), Slot::One, ratequeue_storage::Layout::Separate).unwrap();
        let mut unfinished = Sink::default();
        unfinished.records.insert((KIND_META, 0), sink::value(1, 20));
        writer.put(KIND_META, 0, &sink::value(1, 20)).unwrap();

        let fillers = limit_descriptors(0);
        let error = writer.commit(&unfinished.header(2)).unwrap_err();
        set_limit(None);
        assert!(matches!(error, StateError::NoDescriptors { .. }) && !error.is_final(), "{error}");

        drop(fillers);
        let second = fill(&store, Slot::One, 2, 60);
        for (slot, written) in [(Slot::Zero, first), (Slot::One, second)] {
            let mut read = Sink::default();
            store.read_slot(&group(), slot, &mut read).unwrap();
            assert_eq!(read, written);
        }
    });
}
