//! Corruption of sled's files is always detected: a checkpoint that verifies is intact.
//!
//! Checkpoints are written to two *slots* in turn. In `Layout::Shared` both slots are in one sled
//! database, and in `Layout::Separate` each has its own. The tests corrupt the database of slot 0.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::sink::{Sink, fill_in, group, open, try_fill_in};
use flate2::read::GzDecoder;
use ratequeue_storage::{Layout, Slot, StateError, StateStore};

/// A store after several checkpoints, and the records that each checkpoint contained.
struct Fixture {
    dir: tempfile::TempDir,
    layout: Layout,
    history: BTreeMap<u64, Sink>,
}

/// Writes the checkpoints 1 to 4, with a restart before each.
fn fixture(layout: Layout) -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let mut history = BTreeMap::new();
    let mut slot = Slot::Zero;
    for sequence in 1..=4 {
        let (store, _) = open(dir.path());
        history.insert(sequence, fill_in(&store, layout, slot, sequence, 3_000));
        slot = slot.other();
    }
    Fixture { dir, layout, history }
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Counts of the outcomes of opening a corrupted store.
#[derive(Debug, Default)]
struct Outcomes {
    /// Slots that still hold their latest checkpoint.
    latest: u32,
    /// Slots that hold an earlier checkpoint, intact.
    older: u32,
    /// Slots whose read failed.
    detected: u32,
    /// Stores that moved a database aside when they were opened.
    moved_aside: u32,
}

impl Fixture {
    /// Corrupts a copy of the file with `damage`, opens the store, and checks that every slot that
    /// verifies contains exactly the records that were written.
    fn check(
        &self,
        file: &Path,
        what: &str,
        outcomes: &mut Outcomes,
        damage: impl FnOnce(&mut Vec<u8>),
    ) {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(&self.dir.path().join("state"), &dir.path().join("state"));
        let path = dir.path().join(self.database()).join(file);
        let mut bytes = fs::read(&path).unwrap();
        damage(&mut bytes);
        fs::write(&path, bytes).unwrap();

        let (store, opened) = open(dir.path());
        outcomes.moved_aside += u32::from(opened.moved_aside.is_some());
        for slot in Slot::ALL {
            // A slot with its own database must survive the corruption of the other.
            let is_independent = self.layout == Layout::Separate && slot == Slot::One;
            let mut sink = Sink::default();
            let Ok(header) = store.read_slot(&group(), slot, &mut sink) else {
                assert!(!is_independent, "{what}: slot {slot} is lost too");
                outcomes.detected += 1;
                continue;
            };
            assert_eq!(
                self.history[&header.sequence], sink,
                "{what}: slot {slot} differs from the written records"
            );
            // The fixture wrote checkpoints 1 to 4, alternating between the slots.
            let newest = if slot == Slot::Zero { 3 } else { 4 };
            if header.sequence == newest { outcomes.latest += 1 } else { outcomes.older += 1 }
        }

        for slot in Slot::ALL {
            let rewritten = self.rewrite(&store, slot, what);
            let mut sink = Sink::default();
            store.read_slot(&group(), slot, &mut sink).unwrap();
            assert_eq!(sink, rewritten, "{what}");
        }
    }

    /// Writes a slot as a node does. The shared database may fail twice, and must then ask to be moved
    /// aside.
    fn rewrite(&self, store: &StateStore, slot: Slot, what: &str) -> Sink {
        let attempts = if self.layout == Layout::Shared { 3 } else { 0 };
        for _ in 0..attempts {
            match try_fill_in(store, self.layout, slot, 5, 100) {
                Ok(written) => return written,
                Err(StateError::Damaged { generation, .. }) => {
                    assert!(store.move_aside(generation, what).unwrap().is_some(), "{what}");
                    break;
                }
                Err(_) => {}
            }
        }
        fill_in(store, self.layout, slot, 5, 100)
    }

    /// Returns the directory of the database that holds slot 0.
    fn database(&self) -> &'static str {
        if self.layout == Layout::Shared { "state" } else { "state/slots/eu-west-1.0" }
    }

    /// Returns the name and the length of each file of that database.
    fn files(&self) -> Vec<(PathBuf, usize)> {
        let state = self.dir.path().join(self.database());
        let mut files = Vec::new();
        for entry in fs::read_dir(&state).unwrap() {
            let entry = entry.unwrap();
            if entry.file_type().unwrap().is_file() {
                let len = usize::try_from(entry.metadata().unwrap().len()).unwrap();
                files.push((PathBuf::from(entry.file_name()), len));
            }
        }
        files.sort();
        files
    }
}

/// Returns `count` deterministic offsets, spread over a file of `len` bytes. Each is shifted by up
/// to 999 bytes, so that they do not all have the same alignment.
fn offsets(len: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |n| (n * len / count + n * 7_919 % 1_000) % len)
}

#[test]
fn slow_a_checkpoint_that_verifies_is_intact() {
    corrupt_every_file(Layout::Shared);
}

#[test]
fn slow_corruption_of_a_separate_slot_leaves_the_other_intact() {
    corrupt_every_file(Layout::Separate);
}

/// The files are a [`fixture`] of the shared layout with one flipped bit. An index page of slot 1
/// points to a page that is gone, so deleting the slot's records one by one would never end.
#[test]
fn slow_a_slot_with_a_stale_index_is_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/stale-index"), &state);
    let mut db = GzDecoder::new(fs::File::open(state.join("db.gz")).unwrap());
    std::io::copy(&mut db, &mut fs::File::create(state.join("db")).unwrap()).unwrap();

    let (store, _) = open(dir.path());
    let read = |slot| {
        let mut sink = Sink::default();
        store.read_slot(&group(), slot, &mut sink).map(|_| sink)
    };
    assert!(read(Slot::Zero).is_ok() && read(Slot::One).is_err());
    let written = Slot::ALL.map(|slot| fill_in(&store, Layout::Shared, slot, 5, 100));
    assert_eq!(Slot::ALL.map(|slot| read(slot).unwrap()), written);
}

/// Corrupts each file of the database at several offsets, in three ways: a flipped bit, a
/// truncation, and 4 KiB of zeros.
fn corrupt_every_file(layout: Layout) {
    let fixture = fixture(layout);
    let mut outcomes = Outcomes::default();
    // Without corruption, both slots have their latest checkpoint.
    fixture.check(Path::new("db"), "no damage", &mut outcomes, |_| {});
    assert_eq!((outcomes.latest, outcomes.detected), (2, 0), "{outcomes:?}");

    for (file, len) in fixture.files() {
        let count = if len > 10_000 { 20 } else { 6 };
        let name = file.display();
        for offset in offsets(len, count) {
            fixture.check(
                &file,
                &format!("{name}: bit flipped at {offset}"),
                &mut outcomes,
                |bytes| bytes[offset] ^= 0x10,
            );
            fixture.check(&file, &format!("{name}: cut at {offset}"), &mut outcomes, |bytes| {
                bytes.truncate(offset)
            });
            fixture.check(&file, &format!("{name}: zeros at {offset}"), &mut outcomes, |bytes| {
                let end = len.min(offset + 4_096);
                bytes[offset..end].fill(0);
            });
        }
    }

    // Corruption of unused bytes proves nothing, so many of the cases must have been detected.
    assert!(outcomes.detected > 40, "{outcomes:?}");
    println!("{outcomes:?}");
}
