//! A corrupt log fails to open. A log with a torn last write opens.
//!
//! The log is stored in *chunk* files. A write is *torn* if a crash left only a part of it on disk.
//! The helpers take the term first: `id(term, index)` and `entries(term, indexes)`.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::fs;
use std::path::{Path, PathBuf};

use crate::common::{append, entries, entry, id, indexes, small_chunks, vote};
use bytes::Bytes;
use ratequeue_storage::{Entry, LogError, LogOptions, LogState, LogStore};

/// Returns the log's chunk files, oldest first.
fn chunks(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("wal")).unwrap().map(|entry| entry.unwrap().path());
    let mut chunks: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "wal")).collect();
    chunks.sort();
    chunks
}

/// Creates a log with a vote and `count` entries in one chunk. Drops it without writing the mark,
/// the file that records how much the log must contain.
fn log_with_one_chunk(count: u64) -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = LogStore::open(dir.path(), LogOptions::default()).unwrap();
    log.save_vote(vote(3, 1, true)).unwrap();
    append(&log, entries(3, 0..count));
    drop(log);
    let chunk = chunks(dir.path()).pop().unwrap();
    (dir, chunk)
}

fn open(dir: &Path) -> Result<(LogStore, LogState), LogError> {
    LogStore::open(dir, LogOptions::default())
}

/// Asserts that opening the log fails with `Damaged`. `what` describes the corruption.
fn assert_damaged(dir: &Path, what: &str) {
    match open(dir) {
        Err(error @ LogError::Damaged { .. }) => assert!(error.needs_operator()),
        other => panic!("{what}: {other:?}"),
    }
}

#[test]
fn a_truncated_last_record_is_discarded_as_a_torn_write() {
    let (dir, chunk) = log_with_one_chunk(5);
    let original = fs::read(&chunk).unwrap();
    let (log, _) = open(dir.path()).unwrap();
    append(&log, vec![entry(3, 5)]);
    drop(log);
    let extended = fs::read(&chunk).unwrap();

    assert!(extended.starts_with(&original) && extended.len() > original.len());
    // Truncate the last record at every length. Where none of it is left, also append zeros in its
    // place: as many as the record had bytes, or a whole page.
    for len in original.len()..extended.len() {
        for zeros in [0, extended.len() - original.len(), 4096] {
            if zeros > 0 && len > original.len() {
                continue;
            }
            let torn = [&extended[..len], &vec![0; zeros]].concat();
            fs::write(&chunk, torn).unwrap();
            let (log, state) = open(dir.path()).unwrap();
            assert_eq!(
                indexes(&log.read(..).unwrap()),
                [0, 1, 2, 3, 4],
                "{len} bytes, {zeros} zeros"
            );
            assert_eq!((state.last, state.vote), (Some(id(3, 4)), Some(vote(3, 1, true))));
            append(&log, vec![entry(4, 5)]);
            drop(log);
            let (log, _) = open(dir.path()).unwrap();
            assert_eq!(log.read(4..).unwrap(), [entry(3, 4), entry(4, 5)]);
            drop(log);
            // Remove any later chunks, so that the next case starts from the first chunk alone.
            chunks(dir.path())[1..].iter().for_each(|path| fs::remove_file(path).unwrap());
        }
    }
}

#[test]
fn a_torn_record_followed_by_zeros_is_discarded() {
    let (dir, chunk) = log_with_one_chunk(5);
    let original = fs::read(&chunk).unwrap();
    let (log, _) = open(dir.path()).unwrap();
    let large = Entry { id: id(3, 5), payload: Bytes::from(vec![b'x'; 3_000]) };
    append(&log, vec![large, entry(3, 6)]);
    drop(log);

    let extended = fs::read(&chunk).unwrap();
    let mut cases = 0;
    // Tear the large record at boundaries of 512-byte disk blocks.
    for len in (original.len() + 1..extended.len() - 1_000).filter(|len| len % 512 == 0) {
        // After a power failure, a file can have its new length but lack some of its blocks.
        let mut bytes = extended.clone();
        bytes[len..].fill(0);
        fs::write(&chunk, &bytes).unwrap();
        let (log, state) = open(dir.path()).unwrap();
        assert_eq!((state.last, state.vote), (Some(id(3, 4)), Some(vote(3, 1, true))));
        assert_eq!(log.read(..).unwrap(), entries(3, 0..5));
        cases += 1;
    }

    assert!(cases > 2);
    // Zeros that are followed by more data are corruption, not a torn write.
    let mut corrupted = extended.clone();
    let zeros_end = extended.len() - 60;
    corrupted[1024..zeros_end].fill(0);
    fs::write(&chunk, &corrupted).unwrap();
    assert_damaged(dir.path(), "zeros in the middle");
}

/// Flips each bit of the only chunk in turn. Every flip must be reported, so that no data is lost
/// silently.
fn assert_every_bit_flip_is_detected(dir: &Path, chunk: &Path) {
    let original = fs::read(chunk).unwrap();
    for offset in 0..original.len() {
        for bit in 0..8 {
            let mut corrupted = original.clone();
            corrupted[offset] ^= 1 << bit;
            fs::write(chunk, &corrupted).unwrap();
            assert_damaged(dir, &format!("bit {bit} of byte {offset} of {}", original.len()));
            assert_eq!(fs::read(chunk).unwrap(), corrupted, "opening modified a corrupt log");
        }
    }
    fs::write(chunk, &original).unwrap();
}

#[test]
fn every_flipped_bit_is_detected() {
    let (dir, chunk) = log_with_one_chunk(4);
    assert_every_bit_flip_is_detected(dir.path(), &chunk);
    assert_eq!(open(dir.path()).unwrap().0.read(..).unwrap(), entries(3, 0..4));
}

#[test]
fn every_flipped_bit_is_detected_in_every_kind_of_record() {
    let (dir, chunk) = log_with_one_chunk(2);
    let (log, _) = open(dir.path()).unwrap();
    // Add records of the other kinds: truncations, a commit and a purge.
    log.truncate_after(None).unwrap();
    append(&log, entries(4, 0..3));
    log.truncate_after(Some(1)).unwrap();
    log.save_committed(id(4, 1)).unwrap();

    log.purge(id(4, 0)).unwrap();
    log.save_vote(vote(5, 1, true)).unwrap();
    drop(log);
    assert_every_bit_flip_is_detected(dir.path(), &chunk);
    let (log, state) = open(dir.path()).unwrap();
    assert_eq!(log.read(..).unwrap(), entries(4, 1..2));

    assert_eq!(
        (state.purged, state.committed, state.vote),
        (Some(id(4, 0)), Some(id(4, 1)), Some(vote(5, 1, true)))
    );
}

#[test]
fn a_zeroed_block_in_the_middle_is_detected() {
    let (dir, chunk) = log_with_one_chunk(40);
    let original = fs::read(&chunk).unwrap();
    for offset in (0..original.len() - 256).step_by(37) {
        let mut corrupted = original.clone();
        corrupted[offset..offset + 128].fill(0);
        fs::write(&chunk, &corrupted).unwrap();
        assert_damaged(dir.path(), &format!("zeros at {offset}"));
    }
}

#[test]
fn a_missing_or_truncated_chunk_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    append(&log, entries(1, 0..100));
    log.save_committed(id(1, 99)).unwrap();
    log.close().unwrap();
    let chunks = chunks(dir.path());

    assert!(chunks.len() > 3);
    for (index, chunk) in chunks.iter().enumerate() {
        let moved = dir.path().join("aside");
        fs::rename(chunk, &moved).unwrap();
        assert_damaged(dir.path(), &format!("missing chunk {index} of {}", chunks.len()));
        fs::rename(&moved, chunk).unwrap();
        // Skip the last chunk, where a truncation can be a torn write.
        if index + 1 < chunks.len() {
            let original = fs::read(chunk).unwrap();
            fs::write(chunk, &original[..original.len() - 1]).unwrap();
            assert_damaged(dir.path(), &format!("chunk {index} truncated"));
            fs::write(chunk, b"").unwrap();
            assert_damaged(dir.path(), &format!("chunk {index} empty"));
            fs::write(chunk, original).unwrap();
        }
    }

    assert_eq!(open(dir.path()).unwrap().1.last, Some(id(1, 99)));
}

#[test]
fn a_missing_first_entry_after_a_purge_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let (log, _) = LogStore::open(dir.path(), small_chunks()).unwrap();
    append(&log, entries(1, 0..100));
    log.purge(id(1, 3)).unwrap();
    log.close().unwrap();
    fs::remove_file(&chunks(dir.path())[0]).unwrap();
    assert_damaged(dir.path(), "the chunk with entry 4");
}

#[test]
fn the_mark_detects_a_log_that_lost_its_end() {
    let (dir, chunk) = log_with_one_chunk(10);
    let earlier = fs::read(&chunk).unwrap();
    let (log, _) = open(dir.path()).unwrap();
    append(&log, entries(3, 10..20));
    log.save_vote(vote(4, 2, false)).unwrap();
    log.save_committed(id(3, 15)).unwrap();
    log.write_mark().unwrap();
    // Uncommitted entries may be truncated at any time, so the mark does not cover them.
    log.truncate_after(Some(15)).unwrap();
    log.sync().unwrap();
    drop(log);
    let original = fs::read(&chunk).unwrap();
    drop(open(dir.path()).unwrap());

    // The chunk as it was earlier is valid in itself, but lacks the term and the commit in the
    // mark.
    fs::write(&chunk, &earlier).unwrap();
    assert_damaged(dir.path(), "the chunk is truncated");
    fs::remove_file(&chunk).unwrap();
    assert_damaged(dir.path(), "the chunk is missing");
    chunks(dir.path()).iter().for_each(|path| fs::remove_file(path).unwrap());
    fs::write(&chunk, &original).unwrap();
    drop(open(dir.path()).unwrap());

    // A corrupt mark is detected too.
    let mark = dir.path().join("mark");
    let bytes = fs::read(&mark).unwrap();
    fs::write(&mark, &bytes[..bytes.len() - 1]).unwrap();
    assert_damaged(dir.path(), "the mark is truncated");
}
