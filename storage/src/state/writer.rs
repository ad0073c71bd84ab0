//! [`SlotWriter`]: writes a slot in small batches, and makes it valid atomically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::StateError;
use super::database::Database;
use super::db::guarded;
use super::layout::{Layout, SlotId};
use super::slot::Header;
use super::store::{Inner, StateStore, record_bytes};
use crate::caps;
use crate::keys::{self, RECORD_KEY_BYTES};
use ratequeue_codec::{self as codec, schema};

/// The starting point of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Base {
    /// An empty slot.
    Nothing,
    /// The slot's finished checkpoint, or an empty slot if it has none.
    Finished,
}

/// Writes one slot. The slot is invalid unless [`SlotWriter::commit`] succeeds.
pub struct SlotWriter {
    database: Arc<Database>,
    inner: Arc<Inner>,
    id: SlotId,
    layout: Layout,
    /// The slot's tree.
    name: String,
    generation: u64,
    /// Pending puts and deletes.
    batch: BTreeMap<[u8; RECORD_KEY_BYTES], Option<Vec<u8>>>,
    /// Records in the slot, excluding the pending batch.
    records: u64,
    /// Size of those records, including keys.
    bytes: u64,
    /// The file's disk usage when the write began.
    begun_disk_bytes: u64,
    /// Delay after each batch of [`caps::STATE_BATCH_RECORDS_MAX`] records.
    pub pause: Duration,
}

impl SlotWriter {
    pub(super) fn begin(
        store: &StateStore,
        id: SlotId,
        layout: Layout,
        base: Base,
    ) -> Result<Self, StateError> {
        let (inner, name) = (Arc::clone(&store.inner), keys::tree_name(&id.0, id.1));
        // After a failed fsync, another slot may be the last intact one, on the same failing disk.
        inner.databases.all().iter().try_for_each(|database| database.check_synced())?;
        if !inner.writing.lock().insert(id.clone()) {
            return Err(StateError::Busy(name));
        }
        let database = inner.databases.get(&id, layout);
        let mut writer = Self {
            pause: inner.options.pause,
            begun_disk_bytes: database.disk_bytes(),
            generation: 0,
            database,
            inner,
            id,
            layout,
            name,
            batch: BTreeMap::new(),
            records: 0,
            bytes: 0,
        };
        writer.check_space()?;
        writer.generation = writer.prepare(base)?;

        // Durably remove the header before any record changes, so that a crash leaves the slot
        // invalid.
        let bytes = writer.database.whole.lock().remove(&writer.name);
        let removed = writer.sled(|tree| tree.remove(keys::checkpoint_key()))?;
        if removed.is_some() {
            writer.sync()?;
        }
        let header =
            removed.and_then(|value| codec::decode::<Header>(schema::CHECKPOINT, &value).ok());
        match header {
            Some(header) if base == Base::Finished => {
                writer.records = header.records;
                writer.bytes = bytes.unwrap_or_default();
            }
            Some(_) | None => writer.clear()?,
        }
        Ok(writer)
    }

    /// Makes the database writable, and returns its generation.
    fn prepare(&self, base: Base) -> Result<u64, StateError> {
        let databases = &self.inner.databases;
        databases.set_header(&self.id, false);
        // A full write starts from a new file, because sled's recovery of a corrupt one may have
        // left faults behind. A separate database would also hide what a shared write stores.
        if (base == Base::Nothing || self.layout == Layout::Shared)
            && let Some(separate) = databases.separate(&self.id)
        {
            separate.remove()?;
        }
        if self.layout == Layout::Separate {
            return self.database.prepare();
        }
        let _change = databases.shared_change.lock();
        databases.add_shared_tree(&self.id);
        self.database.prepare()
    }

    /// Inserts or replaces a record.
    ///
    /// # Errors
    /// [`StateError::Refused`] for a value that could not be read back, [`StateError::NoSpace`], or
    /// an error from sled or the system.
    pub fn put(&mut self, kind: u8, id: u64, value: &[u8]) -> Result<(), StateError> {
        let refused = |detail: String| StateError::Refused { kind, id, detail };
        if !keys::is_record_kind(kind) {
            return Err(refused("unknown kind".to_string()));
        }
        if value.len() > ratequeue_codec::caps::RECORD_BYTES_MAX {
            let max = ratequeue_codec::caps::RECORD_BYTES_MAX;
            return Err(refused(format!("{} bytes, at most {max} are allowed", value.len())));
        }
        codec::verify(value).map_err(|error| refused(error.to_string()))?;
        self.change(keys::record_key(kind, id), Some(value.to_vec()))
    }

    /// Deletes a record if it exists.
    ///
    /// # Errors
    /// As [`SlotWriter::put`].
    pub fn delete(&mut self, kind: u8, id: u64) -> Result<(), StateError> {
        self.change(keys::record_key(kind, id), None)
    }

    /// Writes the header and syncs, which makes the checkpoint valid.
    ///
    /// # Errors
    /// [`StateError::Incomplete`] if the record count differs from the header's,
    /// [`StateError::Refused`] for an oversized header, or an error from sled or the system. The
    /// slot is then invalid.
    pub fn commit(mut self, header: &Header) -> Result<(), StateError> {
        let refused =
            |detail: String| StateError::Refused { kind: keys::KIND_CHECKPOINT, id: 0, detail };
        if header.membership.len() > ratequeue_codec::caps::MEMBERSHIP_BYTES_MAX {
            return Err(refused(format!("a membership of {} bytes", header.membership.len())));
        }
        let value = codec::encode(schema::CHECKPOINT, header)
            .map_err(|error| refused(error.to_string()))?;

        self.apply(None)?;
        if self.records != header.records {
            return Err(StateError::Incomplete { records: self.records, expected: header.records });
        }
        self.apply(Some(value))?;
        self.sync()?;
        self.database.whole.lock().insert(self.name.clone(), self.bytes);
        self.database.failures.lock().clear();

        if self.layout == Layout::Separate {
            self.inner.databases.set_header(&self.id, true);
            // The checkpoint is valid regardless, and the next one tries again.
            if let Err(error) = self.inner.databases.remove_shared_if_unused() {
                tracing::warn!(%error, "the shared checkpoint database could not be deleted");
            }
        }
        Ok(())
    }

    /// Deletes all records. This needs no sync, because the slot has no header.
    fn clear(&self) -> Result<(), StateError> {
        let current = self.database.current.read();
        let done = current.usable(self.generation)?.replace_tree(&self.name);
        done.inspect_err(|error| self.database.record_failure(self.generation, error))
    }

    fn change(
        &mut self,
        key: [u8; RECORD_KEY_BYTES],
        value: Option<Vec<u8>>,
    ) -> Result<(), StateError> {
        self.batch.insert(key, value);
        if self.batch.len() < caps::STATE_BATCH_RECORDS_MAX {
            return Ok(());
        }
        self.check_space()?;
        self.apply(None)?;
        std::thread::sleep(self.pause);
        Ok(())
    }

    /// Writes the pending batch and the optional header, and updates the counts.
    fn apply(&mut self, header: Option<Vec<u8>>) -> Result<(), StateError> {
        let changes = std::mem::take(&mut self.batch);
        let (records, bytes) = self.sled(|tree| {
            let (mut records, mut bytes) = (self.records, self.bytes);
            let mut batch = sled::Batch::default();
            for (key, value) in changes {
                if let Some(old) = tree.get(key)? {
                    records = records.saturating_sub(1);
                    bytes = bytes.saturating_sub(record_bytes(old.len()));
                }
                match value {
                    Some(value) => {
                        records = records.saturating_add(1);
                        bytes = bytes.saturating_add(record_bytes(value.len()));
                        batch.insert(key.as_slice(), value);
                    }
                    None => batch.remove(key.as_slice()),
                }
            }
            if let Some(header) = header {
                batch.insert(keys::checkpoint_key().as_slice(), header);
            }
            tree.apply_batch(batch)?;
            Ok((records, bytes))
        })?;

        (self.records, self.bytes) = (records, bytes);
        debug_assert!(self.batch.is_empty(), "a batch is written twice");
        Ok(())
    }

    /// Fails if space is low and this write is growing the file. If free space cannot be read, the
    /// write is attempted.
    fn check_space(&self) -> Result<(), StateError> {
        let Ok(free) = self.inner.options.space.free_bytes(&self.inner.dir) else { return Ok(()) };
        // sled adds a few segments before it reuses old ones.
        let most = self.begun_disk_bytes.saturating_add(caps::STATE_EMPTY_BYTES);
        let has_grown = || self.database.disk_bytes() > most;

        let is_full = free < caps::STATE_FREE_BYTES_LAST
            || (free < caps::STATE_FREE_BYTES_MIN && has_grown());
        if is_full { Err(StateError::NoSpace { free }) } else { Ok(()) }
    }

    fn sled<T>(&self, call: impl FnOnce(&sled::Tree) -> sled::Result<T>) -> Result<T, StateError> {
        let current = self.database.current.read();
        // Look the tree up each time, because holding it would keep a closed store open.
        let done = current
            .usable(self.generation)?
            .tree(&self.name)
            .and_then(|tree| guarded(|| call(&tree)));
        done.inspect_err(|error| self.database.record_failure(self.generation, error))
    }

    fn sync(&self) -> Result<(), StateError> {
        let done = self.database.current.write().sync(self.generation);
        done.inspect_err(|error| self.database.record_failure(self.generation, error))
    }
}

impl Drop for SlotWriter {
    fn drop(&mut self) {
        self.inner.writing.lock().remove(&self.id);
    }
}

impl std::fmt::Debug for SlotWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SlotWriter").field("tree", &self.name).finish_non_exhaustive()
    }
}
