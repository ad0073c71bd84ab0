//! The log retains its writes, in order, across any number of restarts.
//!
//! *Truncating* removes the newest entries, and *purging* removes the oldest. The helpers take the
//! term first: `id(term, index)`, `entries(term, indexes)` and `vote(term, node, committed)`.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::thread;

use crate::common::{append, entries, entry, id, indexes, small_chunks, vote};
use bytes::Bytes;
use ratequeue_storage::{Entry, LogError, LogOptions, LogState, LogStore, ReadLimit};

type Step = Box<dyn Fn(&LogStore)>;

#[test]
fn every_step_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (mut log, state) = LogStore::open(dir.path(), small_chunks()).unwrap();
    assert_eq!(state, LogState { created: true, ..LogState::default() });

    let steps: Vec<(&str, Step)> = vec![
        ("vote", Box::new(|log| log.save_vote(vote(1, 1, false)).unwrap())),
        ("append", Box::new(|log| append(log, entries(1, 0..10)))),
        (
            "vote for another in the same term",
            Box::new(|log| log.save_vote(vote(1, 0, true)).unwrap()),
        ),
        ("committed", Box::new(|log| log.save_committed(id(1, 4)).unwrap())),
        ("truncate", Box::new(|log| log.truncate_after(Some(6)).unwrap())),
        ("append in a later term", Box::new(|log| append(log, entries(2, 7..40)))),
        ("purge", Box::new(|log| log.purge(id(1, 3)).unwrap())),
        ("purge to the end", Box::new(|log| log.purge(id(2, 39)).unwrap())),
        ("append after all was purged", Box::new(|log| append(log, entries(2, 40..45)))),
        ("truncate all remaining entries", Box::new(|log| log.truncate_after(None).unwrap())),
        ("purge beyond the last", Box::new(|log| log.purge(id(3, 100)).unwrap())),
        ("append after a snapshot", Box::new(|log| append(log, entries(3, 101..110)))),
        ("repeat a purge", Box::new(|log| log.purge(id(3, 100)).unwrap())),
    ];

    for (name, step) in steps {
        step(&log);
        let (state, stored) = (log.state(), log.read(..).unwrap());
        if let Some(first) = stored.first() {
            assert_eq!(first.id.index, state.first_index(), "{name}");
        }
        assert_eq!(stored.len() as u64, state.next_index() - state.first_index(), "{name}");
        log.close().unwrap();
        let (reopened_log, reopened_state) = LogStore::open(dir.path(), small_chunks()).unwrap();
        assert_eq!(reopened_state, LogState { created: false, ..state }, "{name}");
        assert_eq!(reopened_log.read(..).unwrap(), stored, "{name}");
        log = reopened_log;
    }

    assert_eq!(log.state().vote, Some(vote(1, 0, true)));
    assert_eq!(indexes(&log.read(..).unwrap()), (101..110).collect::<Vec<_>>());
}

#[test]
fn acknowledged_writes_survive_a_restart_without_a_close() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..5 {
        let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
        append(&log, entries(1, round * 10..(round + 1) * 10));
        log.save_vote(vote(round + 1, 1, false)).unwrap();
    }
    let (log, state) = LogStore::open(dir.path(), small_chunks()).unwrap();
    assert_eq!(indexes(&log.read(..).unwrap()), (0..50).collect::<Vec<_>>());
    assert_eq!(state.vote, Some(vote(5, 1, false)));
}

#[test]
fn callbacks_run_in_order_and_exactly_once() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    let (tx, rx) = channel();

    for index in 0..500 {
        let tx = tx.clone();
        let callback =
            Box::new(move |result: std::io::Result<()>| tx.send((index, result.is_ok())).unwrap());
        // Some of the callbacks belong to votes, which share the order of the appends.
        if index % 50 == 7 {
            log.save_vote_with(vote(index, 1, true), callback).unwrap();
            append(&log, entries(1, index..index + 1));
        } else {
            log.append(entries(1, index..index + 1), callback).unwrap();
        }
    }

    drop(tx);
    let results: Vec<(u64, bool)> = rx.iter().collect();
    assert_eq!(results, (0..500).map(|index| (index, true)).collect::<Vec<_>>());
}

#[test]
fn an_invalid_write_is_rejected_and_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    append(&log, entries(2, 0..10));
    log.save_vote(vote(2, 1, false)).unwrap();
    log.save_committed(id(2, 5)).unwrap();
    log.purge(id(2, 2)).unwrap();

    let before = log.state();
    // The log now has the entries 3 to 9, and is committed up to 5. A payload may have 16 MiB.
    let too_large = Entry { id: id(2, 10), payload: Bytes::from(vec![0; (16 << 20) + 1]) };
    // In order: a gap, an overlap, a lower term, a gap within the batch, and an oversized entry.
    let appends = [
        entries(2, 11..12),
        entries(2, 9..10),
        entries(1, 10..11),
        vec![entry(2, 10), entry(2, 12)],
        vec![entry(2, 10), too_large],
    ];

    let (tx, rx) = channel();
    for entries in appends {
        let tx = tx.clone();
        let result = log.append(entries, Box::new(move |result| tx.send(result.is_err()).unwrap()));
        assert!(matches!(result, Err(LogError::Refused(_))), "{result:?}");
    }

    drop(tx);
    assert_eq!(rx.iter().collect::<Vec<_>>(), [true; 5], "not every callback reported an error");
    // In order: a vote of an older term, three truncations of committed entries, and a purge beyond
    // the last entry with an older term.
    for result in [
        log.save_vote(vote(1, 1, true)),
        log.truncate_after(Some(4)),
        log.truncate_after(None),
        log.truncate_after(Some(1)),
        log.purge(id(1, 20)),
    ] {
        assert!(matches!(result, Err(LogError::Refused(_))), "{result:?}");
    }

    // These writes are accepted, but have no effect. In order: an older commit, a commit beyond the
    // last entry, two truncations that remove nothing, and a purge of purged entries.
    log.save_committed(id(2, 3)).unwrap();
    log.save_committed(id(2, 30)).unwrap();
    log.truncate_after(Some(9)).unwrap();
    log.truncate_after(Some(900)).unwrap();
    log.purge(id(2, 1)).unwrap();
    assert_eq!(log.state(), before);

    append(&log, entries(2, 10..11));
    log.close().unwrap();
    let (log, state) = LogStore::open(dir.path(), small_chunks()).unwrap();
    assert_eq!(indexes(&log.read(..).unwrap()), (3..11).collect::<Vec<_>>());
    assert_eq!(state.committed, Some(id(2, 5)));
}

#[test]
fn a_snapshot_of_a_later_term_discards_a_divergent_log() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    append(&log, entries(1, 0..100));
    // Installing a snapshot purges up to its id. The entries 51 to 99 are of an older term than the
    // snapshot, so they are discarded too.
    log.purge(id(2, 50)).unwrap();
    assert_eq!((log.state().purged, log.state().last), (Some(id(2, 50)), Some(id(2, 50))));
    assert_eq!(log.read(..).unwrap(), []);
    append(&log, entries(2, 51..60));
    let stored = log.read(..).unwrap();
    assert_eq!(stored, entries(2, 51..60));
    log.close().unwrap();
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    assert_eq!(log.read(..).unwrap(), stored);
}

#[test]
fn reads_are_bounded() {
    let dir = tempfile::tempdir().unwrap();
    // Only the last five entries, 395 to 399, stay in memory.
    let options = LogOptions { tail_entries_max: 5, ..small_chunks() };
    let (log, _) = LogStore::open(dir.path(), options).unwrap();
    append(&log, entries(1, 0..400));
    // Returns the indexes that a read yields with these limits on its entries and its bytes.
    let read = |range: std::ops::Range<u64>, entries_max, bytes_max| {
        indexes(&log.read_bounded(range, ReadLimit { entries_max, bytes_max }).unwrap())
    };

    let bytes = entry(1, 100).payload.len();
    assert_eq!(read(100..400, 3, usize::MAX), [100, 101, 102]);
    assert_eq!(read(100..102, 3, usize::MAX), [100, 101]);
    assert_eq!(read(100..400, 9, 2 * bytes), [100, 101]);
    assert_eq!(read(100..400, 9, 0), [100], "the byte limit excluded the first entry");
    assert_eq!(read(397..500, 9, 2 * bytes), [397, 398], "wrong byte limit for entries in memory");

    assert_eq!(
        read(390..500, 99, usize::MAX),
        (390..400).collect::<Vec<_>>(),
        "wrong result of a read that spans disk and memory"
    );
    assert_eq!(read(100..400, 0, 9), [] as [u64; 0]);
    assert_eq!(read(400..500, 9, 9), [] as [u64; 0]);
    assert_eq!(indexes(&log.read(398..=398).unwrap()), [398]);
    assert_eq!(log.read(..).unwrap(), entries(1, 0..400));
    #[allow(clippy::reversed_empty_ranges)]
    let backwards = log.read(9..3).unwrap();
    assert_eq!(backwards, []);
}

#[test]
fn purging_frees_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    append(&log, entries(1, 0..1_000));
    let files = || fs::read_dir(dir.path().join("wal")).unwrap().count();
    let (before, bytes) = (files(), log.disk_bytes());
    assert!(before > 10, "the log has only {before} files");
    log.purge(id(1, 990)).unwrap();
    // Closing syncs the purge, and waits for the removal of the files, which follows the sync.
    log.close().unwrap();
    assert!(files() < before / 5, "{} of {before} left", files());
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    assert!(log.disk_bytes() < bytes / 5);
    assert_eq!(indexes(&log.read(..).unwrap()), (991..1_000).collect::<Vec<_>>());
}

#[test]
fn readers_see_a_consistent_log_during_appends_truncations_and_purges() {
    let dir = tempfile::tempdir().unwrap();
    let options = LogOptions { tail_entries_max: 20, ..small_chunks() };
    let (log, _) = LogStore::open(dir.path(), options).unwrap();
    let (done, reads) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));

    let readers: Vec<_> = (0..4_u64)
        .map(|seed| {
            let (log, done, reads) = (log.clone(), Arc::clone(&done), Arc::clone(&reads));
            thread::spawn(move || {
                let mut rng_state = seed;
                while !done.load(Ordering::Relaxed) {
                    let state = log.state();
                    // A linear congruential generator picks the start of the next read.
                    rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    let span = (state.next_index() - state.first_index()).max(1);
                    let from = state.first_index() + (rng_state >> 33) % span;
                    let stored = log.read(from..from + 30).unwrap();
                    for (offset, entry) in stored.iter().enumerate() {
                        assert_eq!(entry.id.index, stored[0].id.index + offset as u64);
                        assert_eq!(
                            entry.payload,
                            crate::common::entry(entry.id.term, entry.id.index).payload
                        );
                    }
                    reads.fetch_add(1, Ordering::Relaxed);
                }
            })
        })
        .collect();

    // Each term appends 20 entries. Every third term truncates the last 7, and every fifth purges
    // all but the last 39.
    let mut next = 0;
    for term in 1..150 {
        append(&log, entries(term, next..next + 20));
        next += 20;
        if term % 3 == 0 {
            next -= 7;
            log.truncate_after(Some(next - 1)).unwrap();
        }
        if term % 5 == 0 {
            let purged = log.read(next - 40..=next - 40).unwrap()[0].id;
            log.save_committed(purged).unwrap();
            log.purge(purged).unwrap();
        }
    }

    while reads.load(Ordering::Relaxed) < 100 {
        thread::yield_now();
    }

    done.store(true, Ordering::Relaxed);
    readers.into_iter().for_each(|reader| reader.join().unwrap());
}

#[test]
fn an_open_log_is_locked_and_a_closed_log_rejects_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    let second = LogStore::open(dir.path(), small_chunks()).unwrap_err();
    assert!(matches!(second, LogError::Locked { .. }) && second.needs_operator(), "{second}");
    log.close().unwrap();
    log.close().unwrap();
    assert!(matches!(log.save_vote(vote(1, 1, true)), Err(LogError::Closed)));
    assert!(matches!(log.write_mark(), Err(LogError::Closed)));
    LogStore::open(dir.path(), small_chunks()).unwrap();
}

/// The store applies a change in memory before raft-log does. Both must agree with a plain list.
#[test]
fn random_changes_that_are_not_awaited_read_back_before_and_after_a_restart() {
    for seed in 0..20_u64 {
        let dir = tempfile::tempdir().unwrap();
        let options = LogOptions { tail_entries_max: 3, ..small_chunks() };
        let (log, _) = LogStore::open(dir.path(), options.clone()).unwrap();
        let mut rng_state = seed;
        let mut below = |end: u64| {
            rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (rng_state >> 33) % end
        };
        let (mut expected, mut term, mut next): (Vec<Entry>, _, _) = (Vec::new(), 1, 0);
        for _ in 0..150 {
            let position = usize::try_from(below(expected.len() as u64 + 1)).unwrap();
            match (below(8), expected.get(position).map(|entry| entry.id)) {
                (0, Some(keep)) => {
                    log.truncate_after(Some(keep.index)).unwrap();
                    expected.truncate(position + 1);
                    (term, next) = (term + 1, keep.index + 1);
                }
                (1, Some(upto)) => {
                    log.save_committed(upto).unwrap();
                    log.purge(upto).unwrap();
                    expected.drain(..=position);
                }
                // A snapshot from a later leader replaces the whole log.
                (2, None) => {
                    (term, next) = (term + 1, next + 10);
                    log.purge(id(term, next - 1)).unwrap();
                    expected.clear();
                }
                (3, _) => log.sync().unwrap(),
                (count, _) => {
                    log.append(entries(term, next..next + count), Box::new(drop)).unwrap();
                    expected.extend(entries(term, next..next + count));
                    next += count;
                }
            }
            assert_eq!(log.read(..).unwrap(), expected, "seed {seed}");
        }
        let state = log.state();
        drop(log);
        let (log, reopened) = LogStore::open(dir.path(), options).unwrap();
        assert_eq!(reopened, LogState { created: false, ..state }, "seed {seed}");
        assert_eq!(log.read(..).unwrap(), expected, "seed {seed}");
    }
}
