//! [`StateStore`]: the slots of all groups.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::StateError;
use super::db::io_error;
use super::layout::{Databases, Layout, SlotId};
use super::slot::Slot;
use super::writer::{Base, SlotWriter};
use crate::caps;
use crate::file::{FILE_MODE, create_dir_durable};
use crate::group::GroupName;
use crate::keys;
use crate::space::SpaceProbe;

/// Store tuning. Only tests change the defaults.
#[derive(Debug, Clone)]
pub struct StateOptions {
    /// sled's page cache for all slots together, in bytes.
    pub cache_bytes: u64,
    /// Delay after each batch of a writer.
    pub pause: Duration,
    /// Measures free space, so that a writer stops before the disk is full.
    pub space: SpaceProbe,
}

impl Default for StateOptions {
    fn default() -> Self {
        Self {
            cache_bytes: caps::STATE_CACHE_BYTES_MAX,
            pause: caps::STATE_BATCH_PAUSE,
            space: SpaceProbe::default(),
        }
    }
}

/// The result of opening the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opened {
    /// True if an existing database was opened. Its slots are verified only when they are read.
    pub recovered: bool,
    /// The new path of a corrupt database that was quarantined.
    pub moved_aside: Option<PathBuf>,
}

/// Estimates of the disk space that a write to a slot can reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SlotSpace {
    /// Unused bytes in the slot's database. sled never returns them to the file system.
    pub unused: u64,
    /// Further bytes that a full write frees.
    pub emptied: u64,
}

/// The checkpoints of all groups. Clones share the store.
#[derive(Clone)]
pub struct StateStore {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) dir: PathBuf,
    pub(super) options: StateOptions,
    pub(super) databases: Databases,
    /// Slots that are being written.
    pub(super) writing: Mutex<BTreeSet<SlotId>>,
    /// The number of times that the shared database was replaced.
    replaced: AtomicU64,
    /// `None` once closed. It must be the last field, so that it outlives the databases.
    lock: Mutex<Option<File>>,
}

impl StateStore {
    /// Opens the checkpoints in `dir`. A database that sled cannot open is quarantined, since the
    /// state can be rebuilt from the other slot, the log or another node.
    ///
    /// # Errors
    /// If the store is in use, or on I/O errors other than corruption.
    pub fn open(
        dir: impl AsRef<Path>,
        options: StateOptions,
    ) -> Result<(Self, Opened), StateError> {
        let dir = dir.as_ref().to_path_buf();
        let lock = lock(&dir.join(keys::DIR_SLOTS)).map_err(|error| io_error("locking", &error))?;
        let databases = Databases::new(&dir, options.cache_bytes);
        let moved_aside = databases.load(data_dir(&dir))?;
        let recovered = databases.all().iter().any(|database| database.current.read().db.is_some());

        let inner = Inner {
            dir,
            options,
            databases,
            writing: Mutex::default(),
            replaced: AtomicU64::new(0),
            lock: Mutex::new(Some(lock)),
        };
        Ok((Self { inner: Arc::new(inner) }, Opened { recovered, moved_aside }))
    }

    /// Returns the layout from which a slot is read.
    pub fn layout(&self, group: &GroupName, slot: Slot) -> Layout {
        self.inner.databases.layout(&(group.clone(), slot))
    }

    /// Returns true if the shared database cannot be deleted until this slot has moved out of it.
    pub fn needs_migration(&self, group: &GroupName, slot: Slot) -> bool {
        self.inner.databases.is_shared(&(group.clone(), slot))
    }

    /// Returns true if a slot of the group was ever written to a separate database.
    pub fn has_separate(&self, group: &GroupName) -> bool {
        let has = |slot| self.inner.databases.separate(&(group.clone(), slot)).is_some();
        Slot::ALL.into_iter().any(has)
    }

    /// Returns a slot's record bytes including keys, estimated from the other slot if it was never
    /// read. `None` if unknown or not intact.
    pub fn slot_bytes(&self, group: &GroupName, slot: Slot) -> Option<u64> {
        let database = self.inner.databases.of(&(group.clone(), slot));
        database.whole.lock().get(&keys::tree_name(group, slot)).copied()
    }

    /// Estimates the space that a write to a slot in this layout can reuse.
    pub fn space(&self, group: &GroupName, slot: Slot, layout: Layout) -> SlotSpace {
        let databases = &self.inner.databases;
        let separate = databases.separate(&(group.clone(), slot));
        // A full write in either layout deletes the separate database.
        let deleted = separate.as_ref().map_or(0, |database| database.disk_bytes());
        if layout == Layout::Separate {
            let unused = separate.map_or(0, |database| database.unused_bytes());
            return SlotSpace { unused, emptied: deleted.saturating_sub(unused) };
        }
        let bytes = databases.shared.whole.lock().get(&keys::tree_name(group, slot)).copied();
        let cleared = bytes.unwrap_or_default().saturating_mul(caps::STATE_BYTES_FACTOR);
        SlotSpace {
            unused: databases.shared.unused_bytes(),
            emptied: cleared.saturating_add(deleted),
        }
    }

    /// Returns true if a slot's separate database is much larger than `bytes` of records need. Only a
    /// full write returns that space. Blocks.
    pub fn is_bloated(&self, group: &GroupName, slot: Slot, bytes: u64) -> bool {
        let most = (bytes.saturating_mul(caps::STATE_BLOAT_PERCENT) / 100)
            .saturating_add(caps::STATE_BLOAT_BYTES);
        let separate = self.inner.databases.separate(&(group.clone(), slot));
        separate.is_some_and(|database| database.total_bytes() > most)
    }

    /// Starts an incremental write on top of the slot's finished checkpoint, or clears the slot if
    /// it has none. The header is durably removed before this returns.
    ///
    /// # Errors
    /// [`StateError::Busy`] if the slot has a writer, or an error from sled or the system.
    pub fn begin(&self, group: &GroupName, slot: Slot) -> Result<SlotWriter, StateError> {
        self.writer(group, slot, self.layout(group, slot), Base::Finished)
    }

    /// Starts a full write. In the separate layout this replaces the slot's database, which repairs
    /// any corruption. In the shared one it removes the header, and then replaces the slot's tree.
    ///
    /// # Errors
    /// As [`StateStore::begin`], and [`StateError::Damaged`] if the shared database is corrupt.
    pub fn begin_empty(
        &self,
        group: &GroupName,
        slot: Slot,
        layout: Layout,
    ) -> Result<SlotWriter, StateError> {
        // A corrupt page that belongs to neither slot fails a write only when sled moves it.
        if layout == Layout::Shared
            && let Some(detail) = self.inner.databases.shared.take_repeated_failure()
        {
            return Err(StateError::Damaged { generation: self.generation(), detail });
        }
        let begin = || self.writer(group, slot, layout, Base::Nothing);
        let begun = begin();
        if layout == Layout::Separate || !matches!(begun, Err(StateError::Sled(_))) {
            return begun;
        }

        // An earlier failed write may explain this error. If it recurs after reopening sled with
        // enough space, the database is corrupt.
        self.inner.databases.shared.broken.store(true, Ordering::SeqCst);
        let generation = self.generation().saturating_add(1);
        begin().map_err(|error| {
            if let StateError::Sled(detail) = error {
                StateError::Damaged { generation, detail }
            } else {
                error
            }
        })
    }

    fn writer(
        &self,
        group: &GroupName,
        slot: Slot,
        layout: Layout,
        base: Base,
    ) -> Result<SlotWriter, StateError> {
        if self.inner.lock.lock().is_none() {
            return Err(StateError::Gone);
        }
        SlotWriter::begin(self, (group.clone(), slot), layout, base)
    }

    /// Returns a counter that rises whenever the shared database is reopened or replaced.
    pub fn generation(&self) -> u64 {
        self.inner.databases.shared.current.read().generation
    }

    /// Returns true if one of the group's slots has a writer.
    pub fn is_written(&self, group: &GroupName) -> bool {
        self.inner.writing.lock().iter().any(|(written, _)| written == group)
    }

    /// Quarantines a shared database that can no longer be written. Returns its new path, or `None`
    /// if `generation` was already replaced.
    ///
    /// This empties the shared slots of all groups, which notice through [`StateStore::replaced`].
    ///
    /// # Errors
    /// If its files cannot be moved.
    pub fn move_aside(&self, generation: u64, reason: &str) -> Result<Option<PathBuf>, StateError> {
        let databases = &self.inner.databases;
        let _change = databases.shared_change.lock();
        if self.generation() != generation {
            return Ok(None);
        }
        self.inner.replaced.fetch_add(1, Ordering::SeqCst);
        let aside = databases.shared.quarantine(data_dir(&self.inner.dir), reason)?;
        databases.forget_shared_trees();
        Ok(Some(aside))
    }

    /// Returns how often the shared database was replaced. Does not block.
    pub fn replaced(&self) -> u64 {
        self.inner.replaced.load(Ordering::SeqCst)
    }

    /// Returns the free bytes on the checkpoints' file system.
    ///
    /// # Errors
    /// If `statvfs` fails.
    pub fn free_bytes(&self) -> io::Result<u64> {
        self.inner.options.space.free_bytes(&self.inner.dir)
    }

    /// Returns the free bytes on another directory's file system.
    ///
    /// # Errors
    /// If `statvfs` fails.
    pub fn free_bytes_at(&self, dir: &Path) -> io::Result<u64> {
        self.inner.options.space.free_bytes(dir)
    }

    /// Closes all databases. Later calls fail.
    pub fn close(&self) {
        let _lock = self.inner.lock.lock().take();
        self.inner.databases.all().iter().for_each(|database| database.close());
    }
}

impl fmt::Debug for StateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateStore").field("dir", &self.inner.dir).finish_non_exhaustive()
    }
}

/// Returns the size of a record with a value of this size.
pub(super) fn record_bytes(value: usize) -> u64 {
    u64::try_from(value.saturating_add(keys::RECORD_KEY_BYTES)).unwrap_or(u64::MAX)
}

fn data_dir(state_dir: &Path) -> &Path {
    state_dir.parent().unwrap_or(Path::new("."))
}

/// Locks the store, and waits briefly for an earlier instance that is being dropped. sled's own
/// locks do not cover a database that is being created or replaced.
fn lock(slots_dir: &Path) -> io::Result<File> {
    create_dir_durable(slots_dir)?;
    let path = slots_dir.join(keys::FILE_LOCK);
    let file = File::options().append(true).create(true).mode(FILE_MODE).open(path)?;
    for _ in 0..caps::STATE_OPEN_ATTEMPTS_MAX {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(caps::STATE_OPEN_RETRY),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::new(io::ErrorKind::WouldBlock, "the store is in use"))
}
