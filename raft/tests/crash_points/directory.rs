//! Helpers that copy data directories and replay their logs.

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ratequeue_limiter::State;
use ratequeue_raft::Replay;
use ratequeue_storage::{GroupName, LogError, LogOptions, LogStore};
use tempfile::TempDir;

use crate::common::{DEADLINE, copy, open_store};

/// Creates a temporary directory, in memory if possible, because these tests do not test the disk.
pub fn temp_data_dir() -> TempDir {
    let memory = PathBuf::from("/dev/shm");
    tempfile::Builder::new()
        .tempdir_in(if memory.is_dir() { memory } else { std::env::temp_dir() })
        .unwrap()
}

/// Log options with only a few entries per chunk file, so that a purge has files to remove.
pub fn small_chunks() -> LogOptions {
    LogOptions { chunk_records_max: 8, ..LogOptions::default() }
}

/// Retries `open` while it fails on a file lock. The node's previous instance may still hold the
/// lock, or a child process of another test may have inherited it between fork and exec.
pub fn retry_while_locked<T, E: Debug>(
    open: impl Fn() -> Result<T, E>,
    is_locked: impl Fn(&E) -> bool,
) -> T {
    let started = Instant::now();
    loop {
        match open() {
            Err(error) if is_locked(&error) && started.elapsed() < DEADLINE => {
                std::thread::sleep(Duration::from_millis(5));
            }
            opened => return opened.unwrap(),
        }
    }
}

fn open_log(dir: &Path, options: LogOptions) -> LogStore {
    let open = || LogStore::open(dir, options.clone());
    retry_while_locked(open, |error| matches!(error, LogError::Locked { .. })).0
}

/// Rewrites the log of a stopped node into small chunk files.
pub fn split_log_into_small_chunks(dir: &Path) {
    let log = open_log(&dir.join("log"), LogOptions::default());
    let (state, entries) = (log.state(), log.read(..).unwrap());
    log.close().unwrap();
    let log_dir = dir.join("log");
    fs::remove_dir_all(&log_dir).unwrap();

    let (log, _) = LogStore::open(&log_dir, small_chunks()).unwrap();
    log.save_vote(state.vote.unwrap()).unwrap();
    if let Some(purged) = state.purged {
        log.purge(purged).unwrap();
    }
    for entry in entries {
        log.append(vec![entry], Box::new(|done| done.unwrap())).unwrap();
    }
    if let Some(committed) = state.committed {
        log.save_committed(committed).unwrap();
    }
    log.close().unwrap();
}

/// Replays the log in `killed` on top of the checkpoint in `before`, and returns the last log index
/// and the digest of the resulting state. `before` is the data directory from before the child
/// process ran, and `killed` is the one that it left. Works on copies, so neither changes.
pub fn replay_log(before: &Path, killed: &Path) -> (u64, u64) {
    let dir = temp_data_dir();
    copy(&before.join("state"), &dir.path().join("state"));
    copy(&killed.join("log"), &dir.path().join("log"));
    let store = open_store(dir.path());
    let name = GroupName::new("test").unwrap();
    let mut replay = Replay::open(&dir.path().join("log"), &store, name).unwrap();
    while replay.step().unwrap().is_some() {}
    let last = replay.next_index() - 1;
    let mut state = State::from_records(replay.state().to_records()).unwrap();
    (last, state.digest())
}
