//! The checkpoint store. A checkpoint is either committed completely or ignored.
//!
//! Each group has two *slots*, to which its checkpoints are written in turn. `begin` starts an
//! incremental write on a slot's records, and `begin_empty` a full write. The slots are sled
//! databases: one for each slot in `Layout::Separate`, or one for all in the older
//! `Layout::Shared`. A corrupt database is *moved aside*: renamed, and kept for inspection.
//!
//! `fill(store, slot, sequence, count)` commits checkpoint number `sequence` with `count` records,
//! and returns them in a `Sink`. `value(id, len)` builds a record with `len` bytes of padding.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::fs;
use std::time::Duration;

use crate::sink::{Sink, fill, fill_in, group, header, open, value};
use ratequeue_storage::keys::{KIND_LEASE, KIND_META, KIND_RESOURCE, RECORD_KEY_BYTES};
use ratequeue_storage::{
    GroupName, Header, Layout, LogId, Slot, SlotError, SpaceProbe, StateError, StateOptions,
    StateStore,
};

#[test]
fn slots_alternate_and_survive_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut slot = Slot::Zero;
    for sequence in 1..=6 {
        let (store, opened) = open(dir.path());
        // Every open but the first finds an existing database, and none finds corruption.
        assert_eq!((opened.recovered, opened.moved_aside), (sequence > 1, None));
        let found = store.slots(&group()).map(|header| header.map_or(0, |header| header.sequence));
        let mut sequences = found;
        sequences.sort_unstable();
        // The slots hold the two previous checkpoints. An empty slot counts as 0.
        assert_eq!(sequences, [sequence.max(2) - 2, sequence - 1]);
        fill(&store, slot, sequence, 700);
        let mut sink = Sink::default();
        assert_eq!(store.read_slot(&group(), slot, &mut sink).unwrap(), sink.header(sequence));
        assert_eq!(sink.records.len(), 700);
        slot = slot.other();
    }
}

#[test]
fn an_unchanged_record_need_not_be_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    fill(&store, Slot::Zero, 1, 1_000);
    let mut sink = Sink::default();
    store.read_slot(&group(), Slot::Zero, &mut sink).unwrap();

    let mut writer = store.begin(&group(), Slot::Zero).unwrap();
    writer.delete(KIND_LEASE, 3).unwrap();
    // Deleting a record that does not exist has no effect.
    writer.delete(KIND_LEASE, 999_999).unwrap();
    writer.put(KIND_LEASE, 7, &value(1_234_567, 40)).unwrap();
    sink.records.remove(&(KIND_LEASE, 3)).unwrap();
    sink.records.insert((KIND_LEASE, 7), value(1_234_567, 40)).unwrap();
    writer.commit(&sink.header(3)).unwrap();

    let mut read_back = Sink::default();
    assert_eq!(store.read_slot(&group(), Slot::Zero, &mut read_back).unwrap(), sink.header(3));
    assert_eq!(read_back.records, sink.records);
}

#[test]
fn an_unfinished_slot_is_never_the_base_of_an_incremental_write() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    fill(&store, Slot::Zero, 1, 600);
    let mut writer = store.begin(&group(), Slot::Zero).unwrap();
    writer.put(KIND_LEASE, 7, &value(1_234_567, 40)).unwrap();
    drop(writer);
    // This writer wrongly assumes that the slot still has its earlier records.
    let mut writer = store.begin(&group(), Slot::Zero).unwrap();
    writer.put(KIND_LEASE, 8, &value(1_234_567, 40)).unwrap();
    let error = writer.commit(&Header { records: 600, ..Sink::default().header(2) }).unwrap_err();
    assert!(matches!(error, StateError::Incomplete { records: 1, expected: 600 }), "{error}");
    assert_eq!(store.header(&group(), Slot::Zero), Err(SlotError::Empty));
}

#[test]
fn repeated_puts_and_deletes_are_counted_once() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    let mut sink = fill(&store, Slot::Zero, 1, 600);
    let mut writer = store.begin(&group(), Slot::Zero).unwrap();
    for _ in 0..3 {
        writer.delete(KIND_LEASE, 3).unwrap();
        writer.put(KIND_LEASE, 5_000, &value(5_000, 100)).unwrap();
        // Fill the writer's batch of 256 changes, so that each repetition is in a different batch.
        (0..300).for_each(|id| writer.delete(KIND_LEASE, 10_000 + id).unwrap());
    }
    sink.records.remove(&(KIND_LEASE, 3)).unwrap();
    sink.records.insert((KIND_LEASE, 5_000), value(5_000, 100));
    let bytes = |store: &StateStore| store.slot_bytes(&group(), Slot::Zero);
    assert_eq!(bytes(&store), None, "the size is unknown during a write");
    writer.commit(&sink.header(2)).unwrap();

    let expected_bytes: usize =
        sink.records.values().map(|value| value.len() + RECORD_KEY_BYTES).sum();
    assert_eq!(bytes(&store), Some(u64::try_from(expected_bytes).unwrap()));
    let store = {
        drop(store);
        open(dir.path()).0
    };
    assert_eq!(bytes(&store), None, "the size is unknown until the slot is read");
    store.read_slot(&group(), Slot::Zero, &mut Sink::default()).unwrap();
    assert_eq!(bytes(&store), Some(u64::try_from(expected_bytes).unwrap()));
}

#[test]
fn a_write_aborts_before_the_disk_is_full_and_succeeds_once_there_is_space() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    let dir = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(u64::MAX));
    let space = SpaceProbe::new({
        let free = Arc::clone(&free);
        move |_| Ok(free.load(Ordering::SeqCst))
    });
    let options = StateOptions { pause: Duration::ZERO, space, ..StateOptions::default() };
    let (store, _) = StateStore::open(dir.path().join("state"), options).unwrap();
    fill(&store, Slot::One, 1, 300);
    let mut writer = store.begin_empty(&group(), Slot::Zero, Layout::Separate).unwrap();
    // The writer checks the free space after each batch of 256 records, and needs at least 12 MiB.
    free.store(1_000_000, Ordering::SeqCst);
    let error = (0..300).find_map(|id| writer.put(KIND_LEASE, id, &value(id, 10)).err()).unwrap();
    assert!(error.is_storage_full() && !error.is_final(), "{error}");
    drop(writer);
    assert!(store.begin(&group(), Slot::Zero).unwrap_err().is_storage_full());
    free.store(u64::MAX, Ordering::SeqCst);
    fill(&store, Slot::Zero, 2, 300);
    store.read_slot(&group(), Slot::Zero, &mut Sink::default()).unwrap();
    store.read_slot(&group(), Slot::One, &mut Sink::default()).unwrap();
}

/// sled never returns the space of an aborted write to the file system. If that write used up the
/// disk, the next checkpoint must reuse its space, or no checkpoint could ever be written again.
#[test]
fn a_slot_reuses_the_unused_space_of_its_file() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    const MIB: u64 = 1024 * 1024;

    let dir = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(u64::MAX));
    let probed_free = Arc::clone(&free);
    let space = SpaceProbe::new(move |_| Ok(probed_free.load(Ordering::SeqCst)));
    let options = StateOptions { pause: Duration::ZERO, space, ..StateOptions::default() };
    let (store, _) = StateStore::open(dir.path().join("state"), options).unwrap();
    let unused = || store.space(&group(), Slot::Zero, Layout::Shared).unused;
    assert_eq!(unused(), 0);
    let mut writer = store.begin_empty(&group(), Slot::Zero, Layout::Shared).unwrap();
    // Write about 40 MB, and abort.
    (0..40_000).for_each(|id| writer.put(KIND_LEASE, id, &value(id, 1_000)).unwrap());
    drop(writer);
    assert!(unused() > 20 * MIB, "{}", unused());

    // A write needs 24 MiB of free space if it grows the file, and 12 MiB if it does not.
    free.store(20 * MIB, Ordering::SeqCst);
    fill_in(&store, Layout::Shared, Slot::Zero, 1, 600);
    store.read_slot(&group(), Slot::Zero, &mut Sink::default()).unwrap();
    free.store(11 * MIB, Ordering::SeqCst);
    assert!(store.begin(&group(), Slot::Zero).is_err_and(|error| error.is_storage_full()));
}

#[test]
fn an_unfinished_slot_reads_as_empty() {
    // The writer is dropped after 400 puts ("dropped"), also with a restart of the store
    // ("restarted"), or directly after `begin` ("one step only").
    for interruption in ["dropped", "restarted", "one step only"] {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = open(dir.path());
        fill(&store, Slot::Zero, 1, 600);
        fill(&store, Slot::One, 2, 600);
        let mut writer = store.begin(&group(), Slot::Zero).unwrap();
        if interruption != "one step only" {
            (0..400).for_each(|id| writer.put(KIND_LEASE, id, &value(id + 1, 10)).unwrap());
        }

        drop(writer);
        let store = if interruption == "restarted" {
            drop(store);
            open(dir.path()).0
        } else {
            store
        };

        let slots = store.slots(&group());
        assert_eq!(slots[0], None, "{interruption}");
        assert_eq!(
            store.read_slot(&group(), Slot::Zero, &mut Sink::default()),
            Err(SlotError::Empty)
        );

        let mut other = Sink::default();
        let header = store.read_slot(&group(), Slot::One, &mut other).unwrap();
        assert_eq!((header.sequence, other.records.len()), (2, 600));
    }
}

#[test]
fn a_header_that_does_not_match_its_records_is_detected() {
    let dir = tempfile::tempdir().unwrap();

    let (store, _) = open(dir.path());
    // Two records are written. A wrong count fails the commit, and a wrong digest fails the read.
    for (records, digest_flip) in [(1, 0), (2, 1), (0, 0)] {
        let mut sink = Sink::default();
        let mut writer = store.begin(&group(), Slot::Zero).unwrap();
        for id in 0..2 {
            writer.put(KIND_META, id, &value(id, 5)).unwrap();
            sink.records.insert((KIND_META, id), value(id, 5));
        }
        let correct = sink.header(1);
        let committed =
            writer.commit(&Header { records, digest: correct.digest ^ digest_flip, ..correct });
        if records != 2 {
            let commit_error = committed.unwrap_err();
            assert!(
                matches!(commit_error, StateError::Incomplete { records: 2, .. }),
                "{commit_error}"
            );
            assert_eq!(store.header(&group(), Slot::Zero), Err(SlotError::Empty));
            continue;
        }
        committed.unwrap();
        let error = store.read_slot(&group(), Slot::Zero, &mut Sink::default()).unwrap_err();
        assert!(matches!(error, SlotError::Mismatch { records: 2, .. }), "{error}");
    }
}

#[test]
fn clearing_a_slot_affects_no_other_slot_or_group() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    fill(&store, Slot::Zero, 1, 10);
    fill(&store, Slot::One, 2, 20);
    let other = GroupName::new("eu").unwrap();
    assert_eq!(store.slots(&other), [None, None]);

    assert_eq!(store.header(&other, Slot::One), Err(SlotError::Empty));
    store.begin_empty(&other, Slot::One, Layout::Separate).unwrap();
    store.begin_empty(&group(), Slot::Zero, Layout::Separate).unwrap();
    let slots = store.slots(&group()).map(|header| header.map(|header| header.records));
    // Slot 0 was cleared. Slot 1 keeps its 20 records, although another group cleared its slot 1.
    assert_eq!(slots, [None, Some(20)]);
    let mut writer = store.begin(&group(), Slot::Zero).unwrap();

    // The cleared slot has none of its old records, so a header for one record matches.
    writer.put(KIND_META, 1, &value(1, 1)).unwrap();
    let records = [((KIND_META, 1), value(1, 1))].into();
    writer.commit(&Sink { records }.header(3)).unwrap();
    store.read_slot(&group(), Slot::Zero, &mut Sink::default()).unwrap();
}

#[test]
fn paging_returns_all_records_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    let written = fill(&store, Slot::One, 1, 95);

    for size in [1, 7, 95, 10_000] {
        let (mut after, mut records) = (None, Vec::new());
        loop {
            let page = store.page(&group(), Slot::One, after, size).unwrap();
            let Some(last) = page.last() else { break };
            assert!(page.len() <= size);
            after = Some((last.kind, last.id));
            records.extend(page.into_iter().map(|record| ((record.kind, record.id), record.value)));
        }
        assert_eq!(records, written.records.clone().into_iter().collect::<Vec<_>>());
    }

    assert_eq!(store.page(&group(), Slot::Zero, None, 10), Err(SlotError::Empty));
}

#[test]
fn an_invalid_record_or_header_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    let mut writer = store.begin(&group(), Slot::Zero).unwrap();

    // In order: an unknown kind, the kind that is reserved for the header, a value that is not
    // encoded, and a value above 128 KiB.
    let results = [
        writer.put(99, 1, &value(1, 1)),
        writer.put(0, 0, &value(1, 1)),
        writer.put(KIND_RESOURCE, 1, b"no envelope"),
        writer.put(KIND_RESOURCE, 1, &vec![0; 140_000]),
    ];

    for result in results {
        assert!(matches!(result, Err(StateError::Refused { .. })), "{result:?}");
    }

    // A slot has one writer at a time.
    let busy = store.begin(&group(), Slot::Zero).unwrap_err();
    assert!(matches!(busy, StateError::Busy(_)), "{busy}");
    // The membership in a header may have at most 32 KiB.
    let membership = vec![0; 33_000];
    let result = writer.commit(&Header { membership, ..Sink::default().header(1) });
    assert!(matches!(result, Err(StateError::Refused { .. })), "{result:?}");
    assert_eq!(store.slots(&group()), [None, None]);
    store.begin(&group(), Slot::Zero).unwrap().commit(&Sink::default().header(1)).unwrap();
}

#[test]
fn a_sink_error_aborts_the_read() {
    struct FailingSink;
    impl ratequeue_storage::RecordSink for FailingSink {
        fn record(&mut self, _: u8, id: u64, _: &[u8]) -> Result<(), SlotError> {
            if id == 5 { Err(SlotError::Sink("five".into())) } else { Ok(()) }
        }
        fn digest(&mut self) -> u64 {
            unreachable!("the read must abort before the digest")
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    fill(&store, Slot::Zero, 1, 10);
    let error = store.read_slot(&group(), Slot::Zero, &mut FailingSink).unwrap_err();
    assert_eq!(error, SlotError::Sink("five".into()));
}

#[test]
fn a_state_that_is_moved_aside_is_kept_and_its_writers_fail() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    fill_in(&store, Layout::Shared, Slot::Zero, 1, 300);

    for n in 1..=2 {
        let mut writer = store.begin(&group(), Slot::One).unwrap();
        writer.put(KIND_META, 1, &value(1, 1)).unwrap();
        let aside = store.move_aside(store.generation(), "a test").unwrap().unwrap();
        // A second call with an outdated generation has no effect.
        assert_eq!(store.move_aside(0, "by another who was slower").unwrap(), None);
        assert_eq!(aside, dir.path().join(format!("state.damaged-{n}")));
        assert!(aside.join("db").exists());
        assert!(matches!(writer.commit(&header(1)), Err(StateError::Gone)));
        assert_eq!(store.slots(&group()), [None, None]);
    }

    // The new store is usable, and survives a restart.
    fill(&store, Slot::One, 1, 300);
    drop(store);
    let (store, opened) = open(dir.path());
    assert!(opened.recovered);
    store.read_slot(&group(), Slot::One, &mut Sink::default()).unwrap();
    store.close();

    // A closed store rejects reads and writes.
    let closed = store.read_slot(&group(), Slot::One, &mut Sink::default());
    assert!(matches!(closed, Err(SlotError::Sled(_))));
    assert!(matches!(store.begin(&group(), Slot::One), Err(StateError::Gone)));
}

#[test]
fn a_state_that_does_not_open_is_moved_aside() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    fill(&store, Slot::Zero, 1, 300);
    let other = fill(&store, Slot::One, 2, 300).header(2);
    drop(store);
    // Corrupt sled's configuration file for slot 0. Slot 1 has its own database, and must survive.
    let conf = dir.path().join("state/slots/eu-west-1.0/conf");
    fs::write(&conf, "segment_size: 42\nuse_compression: maybe\nversion: 0.0\n????").unwrap();
    let (store, opened) = open(dir.path());
    assert_eq!(opened.moved_aside, Some(dir.path().join("state.damaged-1")));
    assert_eq!(store.slots(&group()), [None, Some(other)]);
    fill(&store, Slot::Zero, 1, 300);
}

#[test]
fn large_records_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    let mut sink = Sink::default();
    let mut writer = store.begin(&group(), Slot::Zero).unwrap();

    for id in 0..200 {
        let value = value(id, 60_000);
        writer.put(KIND_RESOURCE, id, &value).unwrap();
        sink.records.insert((KIND_RESOURCE, id), value);
    }

    writer.commit(&Header { applied: None::<LogId>, ..sink.header(1) }).unwrap();
    drop(store);
    let (store, _) = open(dir.path());
    let mut read_back = Sink::default();
    store.read_slot(&group(), Slot::Zero, &mut read_back).unwrap();
    assert_eq!(read_back.records, sink.records);
}

#[test]
fn the_shared_database_is_deleted_once_every_slot_of_every_group_has_moved() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = open(dir.path());
    let (other, empty) = (GroupName::new("global").unwrap(), Sink::default());
    store
        .begin_empty(&other, Slot::Zero, Layout::Shared)
        .unwrap()
        .commit(&empty.header(1))
        .unwrap();
    let first = fill_in(&store, Layout::Shared, Slot::Zero, 1, 600).header(1);
    let second = fill_in(&store, Layout::Shared, Slot::One, 2, 600).header(2);

    // A slot moves to its own database by being written there in full. An interrupted move leaves
    // the shared copy in use.
    let mut writer = store.begin_empty(&group(), Slot::Zero, Layout::Separate).unwrap();
    (0..400).for_each(|id| writer.put(KIND_LEASE, id, &value(id, 10)).unwrap());
    drop((writer, store));
    let (store, _) = open(dir.path());
    assert_eq!(store.slots(&group()), [Some(first), Some(second)]);

    // Move both slots of one group. The other group still reads from the shared database.
    let moved = [(Slot::Zero, 3), (Slot::One, 4)]
        .map(|(slot, sequence)| Some(fill(&store, slot, sequence, 600).header(sequence)));
    drop(store);
    let (store, _) = open(dir.path());
    assert_eq!(store.slots(&group()), moved);
    assert_eq!(store.header(&other, Slot::Zero), Ok(empty.header(1)));

    // Moving the last slot deletes the shared database, which leaves only the directory `slots`.
    let writer = store.begin_empty(&other, Slot::Zero, Layout::Separate).unwrap();
    writer.commit(&empty.header(2)).unwrap();
    let remaining = fs::read_dir(dir.path().join("state")).unwrap();
    assert_eq!(remaining.map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>(), ["slots"]);
    assert_eq!(store.slots(&group()), moved);
}
