//! Shared helpers for the checkpoint store's tests.
//!
//! Each group has two *slots*, to which its checkpoints are written in turn. A checkpoint consists
//! of records and a header, which has their count, their digest and a sequence number. Reading a
//! slot passes its records to a *sink*.
#![allow(dead_code, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::Duration;

use ratequeue_codec::{encode, schema};
use ratequeue_storage::keys::{KIND_LEASE, KIND_META, KIND_RESOURCE};
use ratequeue_storage::{
    GroupName, Header, Layout, LogId, Opened, RecordKey, RecordSink, Slot, SlotError, StateError,
    StateOptions, StateStore,
};

/// A sink that collects all records. Its digest is the sum of their hashes.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct Sink {
    pub records: BTreeMap<RecordKey, Vec<u8>>,
}

impl RecordSink for Sink {
    fn record(&mut self, kind: u8, id: u64, value: &[u8]) -> Result<(), SlotError> {
        assert_eq!(self.records.insert((kind, id), value.to_vec()), None);
        Ok(())
    }

    fn digest(&mut self) -> u64 {
        self.sum()
    }
}

impl Sink {
    fn sum(&self) -> u64 {
        let hashes = self.records.iter().map(|record| {
            let mut hasher = DefaultHasher::new();
            record.hash(&mut hasher);
            hasher.finish()
        });
        hashes.fold(0, u64::wrapping_add)
    }

    /// Returns a header that matches these records.
    pub fn header(&self, sequence: u64) -> Header {
        Header { records: self.records.len() as u64, digest: self.sum(), ..header(sequence) }
    }
}

/// Builds the header of a checkpoint without records.
pub fn header(sequence: u64) -> Header {
    Header {
        applied: Some(LogId { term: 1, node: 1, index: sequence * 100 }),
        membership: b"three voters".to_vec(),
        records: 0,
        digest: 0,
        sequence,
        received: false,
    }
}

pub fn group() -> GroupName {
    GroupName::new("eu-west-1").unwrap()
}

/// Builds an encoded record value that contains `id` and `len` bytes of padding.
pub fn value(id: u64, len: usize) -> Vec<u8> {
    encode(schema::LEASE, &(id, "v".repeat(len))).unwrap()
}

/// Opens the store in `dir/state`, without pauses between batches.
pub fn open(dir: &Path) -> (StateStore, Opened) {
    let options = StateOptions { pause: Duration::ZERO, ..StateOptions::default() };
    StateStore::open(dir.join("state"), options).unwrap()
}

/// Overwrites a slot with checkpoint number `sequence`, and returns its `count` records: one meta
/// record, up to nine resources, and then leases with ids from 0.
pub fn fill(store: &StateStore, slot: Slot, sequence: u64, count: u64) -> Sink {
    fill_in(store, Layout::Separate, slot, sequence, count)
}

/// Like [`fill`], in either layout.
pub fn fill_in(store: &StateStore, layout: Layout, slot: Slot, sequence: u64, count: u64) -> Sink {
    try_fill_in(store, layout, slot, sequence, count).unwrap()
}

/// Like [`fill_in`], for a store that may be corrupt.
pub fn try_fill_in(
    store: &StateStore,
    layout: Layout,
    slot: Slot,
    sequence: u64,
    count: u64,
) -> Result<Sink, StateError> {
    let mut writer = store.begin_empty(&group(), slot, layout)?;
    let mut sink = Sink::default();
    for id in 0..count {
        let kind = match id {
            0 => KIND_META,
            1..=9 => KIND_RESOURCE,
            _ => KIND_LEASE,
        };
        let id = if kind == KIND_LEASE { id - 10 } else { id };
        // Values vary in length, and differ from one checkpoint to the next.
        let value = value(id * sequence, 20 + usize::try_from(id % 50).unwrap());
        writer.put(kind, id, &value)?;
        sink.records.insert((kind, id), value);
    }

    writer.commit(&sink.header(sequence))?;
    Ok(sink)
}
