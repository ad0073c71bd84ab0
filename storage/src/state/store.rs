//! [`StateStore`]: the slots of all groups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::StateError;
use super::db::{Db, FILE_DB, io_error};
use super::slot::Slot;
use super::writer::{Base, SlotWriter};
use crate::caps;
use crate::file::sync_parent;
use crate::group::GroupName;
use crate::keys;
use crate::space::SpaceProbe;

/// Store tuning. Only tests change the defaults.
#[derive(Debug, Clone)]
pub struct StateOptions {
    /// sled's page cache, in bytes.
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
    /// True if an existing store was opened. Its slots are verified only when they are read.
    pub recovered: bool,
    /// The new path of a corrupt store that was quarantined.
    pub moved_aside: Option<PathBuf>,
}

/// The checkpoints of all groups. Clones share the store.
#[derive(Clone)]
pub struct StateStore {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) dir: PathBuf,
    pub(super) options: StateOptions,
    /// Shared by all users of sled, and locked exclusively to sync, replace or close it.
    pub(super) current: RwLock<Current>,
    /// Trees that are being written.
    pub(super) writing: Mutex<BTreeSet<String>>,
    /// The record bytes, including keys, of each tree that is known to be intact.
    pub(super) whole: Mutex<BTreeMap<String, u64>>,
    /// A write has failed, so sled must be reopened.
    pub(super) broken: AtomicBool,
    /// The number of times that the store was replaced.
    replaced: AtomicU64,
}

pub(super) struct Current {
    /// `None` once closed.
    pub(super) db: Option<Db>,
    /// Incremented whenever sled is reopened, to invalidate earlier writers.
    pub(super) generation: u64,
    /// The first failed fsync.
    pub(super) failed: Option<String>,
}

impl Current {
    pub(super) fn usable(&self, generation: u64) -> Result<&Db, StateError> {
        match (&self.failed, &self.db) {
            (Some(failed), _) => Err(StateError::Failed(failed.clone())),
            (None, Some(db)) if self.generation == generation => Ok(db),
            (None, _) => Err(StateError::Gone),
        }
    }

    /// Syncs everything. A failed fsync is permanent, because data may be lost and a second fsync
    /// would not report it.
    pub(super) fn sync(&mut self, generation: u64) -> Result<(), StateError> {
        self.usable(generation)?;
        let Some(db) = self.db.as_mut() else { return Err(StateError::Gone) };
        db.flush()?;
        db.sync_files().map_err(|error| {
            if matches!(error, StateError::NoDescriptors { .. }) {
                // The file could not be opened, so no fsync has failed.
                return error;
            }
            self.failed = Some(error.to_string());
            StateError::Failed(error.to_string())
        })
    }
}

impl Inner {
    /// Returns the disk usage of sled's file.
    pub(super) fn disk_bytes(&self) -> u64 {
        let file = fs::metadata(self.dir.join(FILE_DB));
        // `st_blocks` is in 512-byte units on every file system.
        file.map_or(0, |file| file.blocks().saturating_mul(512))
    }

    /// Reopens sled after a failed write. Concurrent readers and writers must start over.
    fn reopen_if_broken(&self) -> Result<(), StateError> {
        if !self.broken.load(Ordering::SeqCst) {
            return Ok(());
        }
        let mut current = self.current.write();
        if let Some(failed) = &current.failed {
            return Err(StateError::Failed(failed.clone()));
        }
        current.generation = current.generation.saturating_add(1);
        current.db = None;
        current.db = Some(Db::open(&self.dir, self.options.cache_bytes)?);
        self.broken.store(false, Ordering::SeqCst);
        tracing::info!("reopened the checkpoint store after a failed write");
        Ok(())
    }
}

impl StateStore {
    /// Opens the checkpoints in `dir`. A store that sled cannot open is quarantined and replaced
    /// with an empty one, since the state can be rebuilt from the log or another node.
    ///
    /// # Errors
    /// If no new store can be created either, as without space or permission.
    pub fn open(
        dir: impl AsRef<Path>,
        options: StateOptions,
    ) -> Result<(Self, Opened), StateError> {
        let dir = dir.as_ref().to_path_buf();
        let (db, moved_aside) = match Db::open(&dir, options.cache_bytes) {
            Ok(db) => (db, None),
            Err(error) if is_damage(&error) => {
                let aside = rename_aside(&dir, &error.to_string())?;
                (Db::open(&dir, options.cache_bytes)?, Some(aside))
            }
            Err(error) => return Err(error),
        };

        let opened = Opened { recovered: db.was_recovered(), moved_aside };
        let inner = Inner {
            dir,
            options,
            current: RwLock::new(Current { db: Some(db), generation: 0, failed: None }),
            writing: Mutex::new(BTreeSet::new()),
            whole: Mutex::new(BTreeMap::new()),
            broken: AtomicBool::new(false),
            replaced: AtomicU64::new(0),
        };

        Ok((Self { inner: Arc::new(inner) }, opened))
    }

    /// Returns a slot's record bytes including keys, estimated from the other slot if it was never
    /// read. `None` if unknown or not intact.
    pub fn slot_bytes(&self, group: &GroupName, slot: Slot) -> Option<u64> {
        self.inner.whole.lock().get(&keys::tree_name(group, slot)).copied()
    }

    /// Estimates the unused bytes in the checkpoint file. They are never returned to the file
    /// system, but the next checkpoint reuses them.
    pub fn unused_bytes(&self) -> u64 {
        let records =
            self.inner.whole.lock().values().fold(0, |sum: u64, bytes| sum.saturating_add(*bytes));
        let used = records
            .saturating_mul(caps::STATE_BYTES_FACTOR)
            .saturating_add(caps::STATE_EMPTY_BYTES);
        self.inner.disk_bytes().saturating_sub(used)
    }

    /// Starts an incremental write on top of the slot's finished checkpoint, or clears the slot if
    /// it has none. The header is durably removed before this returns.
    ///
    /// # Errors
    /// [`StateError::Busy`] if the slot has a writer, or an error from sled or the system.
    pub fn begin(&self, group: &GroupName, slot: Slot) -> Result<SlotWriter, StateError> {
        self.inner.reopen_if_broken()?;
        SlotWriter::begin(self, keys::tree_name(group, slot), Base::Finished)
    }

    /// Starts a full write. Removes the slot's header, and then its records in bounded steps.
    ///
    /// # Errors
    /// As [`StateStore::begin`].
    pub fn begin_empty(&self, group: &GroupName, slot: Slot) -> Result<SlotWriter, StateError> {
        let begin = || {
            self.inner.reopen_if_broken()?;
            SlotWriter::begin(self, keys::tree_name(group, slot), Base::Nothing)
        };
        let begun = begin();
        if !matches!(begun, Err(StateError::Sled(_))) {
            return begun;
        }

        // An earlier failed write may explain this error. If it recurs after reopening sled with
        // enough space, the store is corrupt.
        self.inner.broken.store(true, Ordering::SeqCst);
        let generation = self.generation().saturating_add(1);
        begin().map_err(|error| {
            if let StateError::Sled(detail) = error {
                StateError::Damaged { generation, detail }
            } else {
                error
            }
        })
    }

    /// Returns a counter that rises whenever sled is reopened or replaced.
    pub fn generation(&self) -> u64 {
        self.inner.current.read().generation
    }

    /// Returns true if one of the group's slots has a writer.
    pub fn is_written(&self, group: &GroupName) -> bool {
        let writing = self.inner.writing.lock();
        Slot::ALL.into_iter().any(|slot| writing.contains(&keys::tree_name(group, slot)))
    }

    /// Clears a slot.
    ///
    /// # Errors
    /// As [`StateStore::begin`].
    pub fn wipe(&self, group: &GroupName, slot: Slot) -> Result<(), StateError> {
        self.begin_empty(group, slot).map(drop)
    }

    /// Quarantines a store that can no longer be written, and starts an empty one. Returns the new
    /// path of the old store, or `None` if `generation` was already replaced.
    ///
    /// This empties the slots of all groups, which notice through [`StateStore::replaced`].
    ///
    /// # Errors
    /// If the rename or the new store fails. The store is then closed.
    pub fn move_aside(&self, generation: u64, reason: &str) -> Result<Option<PathBuf>, StateError> {
        let mut current = self.inner.current.write();
        if current.generation != generation {
            return Ok(None);
        }
        self.inner.replaced.fetch_add(1, Ordering::SeqCst);
        current.generation = current.generation.saturating_add(1);
        current.db = None;
        let aside = rename_aside(&self.inner.dir, reason)?;
        current.db = Some(Db::open(&self.inner.dir, self.inner.options.cache_bytes)?);
        current.failed = None;
        self.inner.whole.lock().clear();
        self.inner.broken.store(false, Ordering::SeqCst);
        Ok(Some(aside))
    }

    /// Returns how often the store was replaced. Does not block.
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

    /// Closes sled. Later calls fail.
    pub fn close(&self) {
        self.inner.current.write().db = None;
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

/// Returns true if replacing the store could help, unlike with a permission error or a full disk.
fn is_damage(error: &StateError) -> bool {
    match error {
        StateError::Sled(_) | StateError::Damaged { .. } => true,
        StateError::Io { what, kind, .. } => {
            use io::ErrorKind::{InvalidData, NotADirectory, UnexpectedEof};
            *what == "sled"
                && [InvalidData, NotADirectory, UnexpectedEof, io::ErrorKind::NotFound]
                    .contains(kind)
        }
        StateError::Failed(_)
        | StateError::Refused { .. }
        | StateError::NoDescriptors { .. }
        | StateError::Busy(_)
        | StateError::Gone
        | StateError::NoSpace { .. }
        | StateError::Incomplete { .. } => false,
    }
}

fn rename_aside(dir: &Path, reason: &str) -> Result<PathBuf, StateError> {
    let io = |error: io::Error| io_error("moving the state aside", &error);
    let parent = dir.parent().unwrap_or(Path::new("."));
    for n in 1..=caps::STATE_DAMAGED_KEPT_MAX {
        let aside = parent.join(format!("{}{n}", keys::DIR_STATE_DAMAGED));
        if aside.try_exists().map_err(io)? {
            continue;
        }
        fs::rename(dir, &aside).map_err(io)?;
        sync_parent(dir).map_err(io)?;
        tracing::error!(
            reason,
            moved_to = %aside.display(),
            "the checkpoint is damaged: moved aside; it will be rebuilt from the log or from \
             another node"
        );
        return Ok(aside);
    }

    let full = io::Error::other(format!(
        "there are {} damaged states already",
        caps::STATE_DAMAGED_KEPT_MAX
    ));
    Err(io(full))
}
