//! [`Database`]: the life cycle of one sled directory, from creation to removal or quarantine.
//!
//! A database exists if its main file does. Removal and quarantine take that file away first, and
//! creation clears the directory, so a crash in any of them leaves either the whole database or none.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use super::StateError;
use super::db::{DIR_BLOBS, Db, FILE_DB, io_error};
use crate::caps;
use crate::file::{create_dir_durable, sync_dir};
use crate::keys;

/// A sled database that is created by its first writer.
pub(super) struct Database {
    pub(super) dir: PathBuf,
    cache_bytes: u64,
    /// Shared by all users of sled, and locked exclusively to sync, replace or close it.
    pub(super) current: RwLock<Current>,
    /// The record bytes, including keys, of each tree that is known to be intact.
    pub(super) whole: Mutex<BTreeMap<String, u64>>,
    /// A write has failed, so sled must be reopened.
    pub(super) broken: AtomicBool,
    /// The generations in which sled has failed a write since the last finished one, with the errors.
    pub(super) failures: Mutex<BTreeMap<u64, String>>,
    /// The database was corrupt when the store was opened.
    pub(super) was_corrupt: AtomicBool,
}

#[derive(Default)]
pub(super) struct Current {
    /// `None` if the database does not exist or is not open.
    pub(super) db: Option<Db>,
    /// Incremented whenever sled is closed, to invalidate earlier writers.
    pub(super) generation: u64,
    /// The first failed fsync.
    failed: Option<String>,
    is_closed: bool,
}

impl Current {
    pub(super) fn usable(&self, generation: u64) -> Result<&Db, StateError> {
        self.check()?;
        self.db.as_ref().filter(|_| self.generation == generation).ok_or(StateError::Gone)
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

    fn check(&self) -> Result<(), StateError> {
        match &self.failed {
            Some(failed) => Err(StateError::Failed(failed.clone())),
            None if self.is_closed => Err(StateError::Gone),
            None => Ok(()),
        }
    }

    fn release(&mut self) {
        self.generation = self.generation.saturating_add(1);
        self.db = None;
    }
}

impl Database {
    pub(super) fn new(dir: PathBuf, cache_bytes: u64) -> Self {
        let (current, whole, broken, failures, was_corrupt) = Default::default();
        Self { dir, cache_bytes, current, whole, broken, failures, was_corrupt }
    }

    /// Records a failed write, after which sled must be reopened.
    pub(super) fn record_failure(&self, generation: u64, error: &StateError) {
        self.broken.store(true, Ordering::SeqCst);
        let mut failures = self.failures.lock();
        if let StateError::Sled(detail) = error
            && failures.len() < 2
        {
            failures.insert(generation, detail.clone());
        }
    }

    /// Returns the error, once, if writes have failed both before and after sled was reopened.
    pub(super) fn take_repeated_failure(&self) -> Option<String> {
        let mut failures = self.failures.lock();
        (failures.len() >= 2).then(|| std::mem::take(&mut *failures).into_values().next_back())?
    }

    /// Opens the database if it exists. If it is corrupt, quarantines it in `data_dir` and returns
    /// its new path.
    pub(super) fn load(&self, data_dir: &Path) -> Result<Option<PathBuf>, StateError> {
        if !self.exists()? {
            return Ok(None);
        }
        match self.prepare() {
            Err(error) if is_damage(&error) => {
                self.was_corrupt.store(true, Ordering::SeqCst);
                self.quarantine(data_dir, &error.to_string()).map(Some)
            }
            opened => opened.map(|_| None),
        }
    }

    /// Makes the database writable, and returns its generation. Creates it if necessary, and reopens
    /// it after a failed write, which invalidates concurrent writers.
    pub(super) fn prepare(&self) -> Result<u64, StateError> {
        let mut current = self.current.write();
        current.check()?;
        if current.db.is_none() || self.broken.load(Ordering::SeqCst) {
            current.release();
            if !self.exists()? {
                self.remove_files()?;
            }
            current.db = Some(Db::open(&self.dir, self.cache_bytes)?);
            self.broken.store(false, Ordering::SeqCst);
        }
        Ok(current.generation)
    }

    /// Fails if an fsync of this database has failed.
    pub(super) fn check_synced(&self) -> Result<(), StateError> {
        self.current.read().failed.clone().map_or(Ok(()), |failed| Err(StateError::Failed(failed)))
    }

    /// Durably deletes the database. This needs no free space, and does not depend on sled.
    pub(super) fn remove(&self) -> Result<(), StateError> {
        let mut current = self.current.write();
        current.check()?;
        current.release();
        self.whole.lock().clear();
        self.remove_files()
    }

    /// Moves the database to a new directory in `data_dir`, and returns that directory.
    pub(super) fn quarantine(&self, data_dir: &Path, reason: &str) -> Result<PathBuf, StateError> {
        let mut current = self.current.write();
        current.release();
        self.whole.lock().clear();
        self.failures.lock().clear();
        let aside = move_files(&self.dir, data_dir)
            .map_err(|error| io_error("moving the state aside", &error))?;
        tracing::error!(
            reason,
            path = %self.dir.display(),
            moved_to = %aside.display(),
            "the checkpoint is damaged: moved aside; it will be rebuilt from the other checkpoint, \
             the log or another node"
        );
        Ok(aside)
    }

    /// Closes sled. Later calls fail.
    pub(super) fn close(&self) {
        let mut current = self.current.write();
        current.release();
        current.is_closed = true;
    }

    /// Calls `read` with a tree, or returns `None` if the tree or the database does not exist.
    pub(super) fn with_tree<T>(
        &self,
        name: &str,
        read: impl FnOnce(&sled::Tree) -> T,
    ) -> Result<Option<T>, StateError> {
        let current = self.current.read();
        match &current.db {
            Some(db) => Ok(db.existing_tree(name)?.as_ref().map(read)),
            None if current.is_closed || self.exists()? => Err(StateError::Gone),
            None => Ok(None),
        }
    }

    /// Returns the disk usage of sled's main file.
    pub(super) fn disk_bytes(&self) -> u64 {
        fs::metadata(self.dir.join(FILE_DB)).map_or(0, |file| usage_of(&file))
    }

    /// Returns the disk usage of all of sled's files. Lists two directories.
    pub(super) fn total_bytes(&self) -> u64 {
        let dirs = [self.dir.clone(), self.dir.join(DIR_BLOBS)].into_iter().flat_map(fs::read_dir);
        dirs.flatten()
            .flatten()
            .flat_map(|entry| entry.metadata())
            // XFS preallocates blocks beyond the end of a growing file.
            .map(|file| usage_of(&file).min(file.len()))
            .sum()
    }

    /// Estimates the bytes of the main file that the next write can reuse.
    pub(super) fn unused_bytes(&self) -> u64 {
        let records = self.whole.lock().values().copied().fold(0, u64::saturating_add);
        let used = records
            .saturating_mul(caps::STATE_BYTES_FACTOR)
            .saturating_add(caps::STATE_EMPTY_BYTES);
        self.disk_bytes().saturating_sub(used)
    }

    pub(super) fn exists(&self) -> Result<bool, StateError> {
        self.dir.join(FILE_DB).try_exists().map_err(|error| io_error("finding sled's file", &error))
    }

    fn remove_files(&self) -> Result<(), StateError> {
        let removed = take_files(&self.dir, |path| {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
        });
        removed.map_err(|error| io_error("removing a database", &error))
    }
}

fn usage_of(file: &fs::Metadata) -> u64 {
    // `st_blocks` is in 512-byte units on every file system.
    file.blocks().saturating_mul(512)
}

/// Calls `take` for each of sled's entries in `dir`, durably for the main file before the others.
fn take_files(dir: &Path, take: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    if !dir.try_exists()? {
        return Ok(());
    }
    let main = dir.join(FILE_DB);
    if main.try_exists()? {
        take(&main)?;
    }
    sync_dir(dir)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name == "conf" || name == DIR_BLOBS || name.starts_with("snap.") {
            take(&entry.path())?;
        }
    }
    sync_dir(dir)
}

/// Moves sled's entries in `dir` to the first free quarantine directory in `data_dir`.
fn move_files(dir: &Path, data_dir: &Path) -> io::Result<PathBuf> {
    for n in 1..=caps::STATE_DAMAGED_KEPT_MAX {
        let aside = data_dir.join(format!("{}{n}", keys::DIR_STATE_DAMAGED));
        if aside.try_exists()? {
            continue;
        }
        create_dir_durable(&aside)?;
        take_files(dir, |path| fs::rename(path, aside.join(path.file_name().unwrap_or_default())))?;
        sync_dir(&aside)?;
        return Ok(aside);
    }
    let max = caps::STATE_DAMAGED_KEPT_MAX;
    Err(io::Error::other(format!("there are {max} damaged states already")))
}

/// Returns true if replacing the database could help, unlike with a permission error or a full disk.
fn is_damage(error: &StateError) -> bool {
    match error {
        StateError::Sled(_) | StateError::Damaged { .. } => true,
        StateError::Io { what, kind, .. } => {
            use io::ErrorKind::{InvalidData, NotADirectory, NotFound, UnexpectedEof};
            *what == "sled" && [InvalidData, NotADirectory, UnexpectedEof, NotFound].contains(kind)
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
