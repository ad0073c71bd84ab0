//! Reads a slot's header, all its records, or a page of them.

use std::sync::atomic::Ordering;

use ratequeue_codec as codec;

use super::SlotError;
use super::db::{guarded, read_header, sled_error};
use super::slot::{Header, Record, RecordKey, RecordSink, Slot};
use super::store::{StateStore, record_bytes};
use crate::caps;
use crate::group::GroupName;
use crate::keys;

impl StateStore {
    /// Returns the headers of a group's slots, with `None` for an unfinished or corrupt one.
    pub fn slots(&self, group: &GroupName) -> [Option<Header>; 2] {
        Slot::ALL.map(|slot| match self.header(group, slot) {
            Ok(header) => Some(header),
            Err(SlotError::Empty) => None,
            Err(error) => {
                tracing::warn!(%group, %slot, %error, "the header of a checkpoint cannot be read");
                None
            }
        })
    }

    /// Returns true if a slot has lost its header to corruption, and not to an interrupted write.
    pub fn is_corrupt(&self, group: &GroupName, slot: Slot) -> bool {
        match self.header(group, slot) {
            Ok(_) => false,
            Err(SlotError::Empty) => {
                self.inner.databases.of(&(group.clone(), slot)).was_corrupt.load(Ordering::SeqCst)
            }
            Err(_) => true,
        }
    }

    /// Returns a slot's header.
    ///
    /// # Errors
    /// [`SlotError::Empty`] without a finished checkpoint, [`SlotError::Value`] or
    /// [`SlotError::Sled`] if it is corrupt.
    pub fn header(&self, group: &GroupName, slot: Slot) -> Result<Header, SlotError> {
        self.with_tree(group, slot, read_header)
    }

    /// Reads all records of a slot into `sink`, and verifies them against the header.
    ///
    /// # Errors
    /// Any [`SlotError`]. The sink's content must then be discarded.
    pub fn read_slot(
        &self,
        group: &GroupName,
        slot: Slot,
        sink: &mut dyn RecordSink,
    ) -> Result<Header, SlotError> {
        let (header, bytes) = self.with_tree(group, slot, |tree| {
            let header = read_header(tree)?;
            let (mut records, mut bytes) = (0_u64, 0_u64);
            let mut items = tree.iter();
            // Stop at one record too many: a corrupt tree may be endless.
            while records <= header.records
                && let Some(item) = guarded(|| items.next().transpose()).map_err(sled_error)?
            {
                let (key, value) = item;
                if *key == keys::checkpoint_key() {
                    continue;
                }
                let (kind, id) = parse(&key, &value)?;
                sink.record(kind, id, &value)?;
                records = records.saturating_add(1);
                bytes = bytes.saturating_add(record_bytes(value.len()));
            }
            let digest = sink.digest();
            if (records, digest) != (header.records, header.digest) {
                return Err(SlotError::Mismatch {
                    records,
                    records_expected: header.records,
                    digest,
                    digest_expected: header.digest,
                });
            }
            Ok((header, bytes))
        })?;

        // Assume that the unread slot has the same size.
        let has_other = self.header(group, slot.other()).is_ok();
        let writing = self.inner.writing.lock();
        for sized in Slot::ALL.into_iter().filter(|sized| *sized == slot || has_other) {
            let id = (group.clone(), sized);
            if !writing.contains(&id) {
                let database = self.inner.databases.of(&id);
                let mut whole = database.whole.lock();
                let known = whole.entry(keys::tree_name(group, sized)).or_insert(bytes);
                if sized == slot {
                    *known = bytes;
                }
            }
        }
        Ok(header)
    }

    /// Returns up to `records_max` records after the key `after`, locking the store only briefly.
    /// The caller must verify all pages against the header, and check that [`Header::sequence`] has
    /// not changed.
    ///
    /// # Errors
    /// Any [`SlotError`] except a mismatch.
    pub fn page(
        &self,
        group: &GroupName,
        slot: Slot,
        after: Option<RecordKey>,
        records_max: usize,
    ) -> Result<Vec<Record>, SlotError> {
        let records_max = records_max.min(caps::STATE_PAGE_RECORDS_MAX);
        self.with_tree(group, slot, |tree| {
            read_header(tree)?;
            let mut page = Vec::new();
            let mut items = match after {
                Some((kind, id)) => {
                    let after = std::ops::Bound::Excluded(keys::record_key(kind, id));
                    tree.range((after, std::ops::Bound::Unbounded))
                }
                None => tree.range(keys::record_key(keys::KIND_META, 0)..),
            };
            while page.len() < records_max {
                let Some((key, value)) =
                    guarded(|| items.next().transpose()).map_err(sled_error)?
                else {
                    break;
                };
                let (kind, id) = parse(&key, &value)?;
                page.push(Record { kind, id, value: value.to_vec() });
            }
            Ok(page)
        })
    }

    fn with_tree<T>(
        &self,
        group: &GroupName,
        slot: Slot,
        read: impl FnOnce(&sled::Tree) -> Result<T, SlotError>,
    ) -> Result<T, SlotError> {
        let database = self.inner.databases.of(&(group.clone(), slot));
        let read = database.with_tree(&keys::tree_name(group, slot), read).map_err(sled_error)?;
        read.unwrap_or(Err(SlotError::Empty))
    }
}

fn parse(key: &[u8], value: &[u8]) -> Result<RecordKey, SlotError> {
    let (kind, id) = keys::parse_record_key(key).ok_or_else(|| SlotError::Key(key.to_vec()))?;
    codec::verify(value).map_err(|error| SlotError::Value { kind, id, error })?;
    Ok((kind, id))
}
