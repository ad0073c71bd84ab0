//! A wrapper around sled that adds real durability and catches its panics.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Once;

use ratequeue_codec::{self as codec, schema};

use super::slot::Header;
use super::{SlotError, StateError};
use crate::caps;
use crate::descriptors::is_out_of_descriptors;
use crate::file::{create_dir_durable, sync_dir, sync_parent};
use crate::keys;

/// sled's main file, which holds the records.
pub(super) const FILE_DB: &str = "db";
/// sled's directory for pages that are too large for the main file.
pub(super) const DIR_BLOBS: &str = "blobs";

/// An open sled database.
pub(super) struct Db {
    /// `None` only during `drop`.
    sled: Option<sled::Db>,
    dir: PathBuf,
    /// Our own handle on sled's file. An fsync through any handle covers the whole file.
    file: File,
    /// Blobs that are already synced. They are immutable.
    blobs: BTreeSet<std::ffi::OsString>,
}

impl Db {
    pub(super) fn open(dir: &Path, cache_bytes: u64) -> Result<Self, StateError> {
        create_dir_durable(dir).map_err(|error| io_error("creating the directory", &error))?;
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(cache_bytes)
            .mode(sled::Mode::LowSpace)
            // We flush at the end of a checkpoint. A timer would only add writes.
            .flush_every_ms(None);

        let sled = open_sled(&config)?;
        let file = File::open(dir.join(FILE_DB))
            .map_err(|error| io_error("opening sled's file", &error))?;
        let mut db =
            Self { sled: Some(sled), dir: dir.to_path_buf(), file, blobs: BTreeSet::new() };

        // Opening creates files and may truncate sled's log. Both must be durable before any write.
        db.sync()?;
        sync_parent(dir).map_err(|error| io_error("syncing the parent directory", &error))?;
        Ok(db)
    }

    pub(super) fn tree(&self, name: &str) -> Result<sled::Tree, StateError> {
        let sled = self.sled()?;
        guarded(|| sled.open_tree(name))
    }

    /// Returns a tree if it exists, without creating it.
    pub(super) fn existing_tree(&self, name: &str) -> Result<Option<sled::Tree>, StateError> {
        let exists = self.sled()?.tree_names().iter().any(|tree| tree == name.as_bytes());
        if exists { self.tree(name).map(Some) } else { Ok(None) }
    }

    /// Replaces a tree with an empty one. Removing its records instead would merge its pages, and in a
    /// corrupt tree sled can retry a merge forever.
    pub(super) fn replace_tree(&self, name: &str) -> Result<(), StateError> {
        let (sled, tree) = (self.sled()?, self.tree(name)?);
        if guarded(|| tree.first())?.is_some() {
            guarded(|| sled.drop_tree(name))?;
        }
        self.tree(name).map(drop)
    }

    pub(super) fn tree_names(&self) -> Vec<String> {
        let names = self.sled.iter().flat_map(sled::Db::tree_names);
        names.map(|name| String::from_utf8_lossy(&name).into_owned()).collect()
    }

    /// Makes all writes durable.
    pub(super) fn sync(&mut self) -> Result<(), StateError> {
        self.flush()?;
        self.sync_files()
    }

    /// Flushes sled's buffers. This is not durable: sled only calls `sync_file_range`, and ignores
    /// blobs and directories.
    pub(super) fn flush(&self) -> Result<(), StateError> {
        let sled = self.sled()?;
        guarded(|| sled.flush()).map(drop)
    }

    /// Syncs all of sled's files.
    pub(super) fn sync_files(&mut self) -> Result<(), StateError> {
        self.sync_blobs().map_err(|error| io_error("syncing blobs", &error))?;
        self.file.sync_data().map_err(|error| io_error("syncing sled's file", &error))?;
        self.sync_folder().map_err(|error| io_error("syncing the directory", &error))
    }

    fn sled(&self) -> Result<&sled::Db, StateError> {
        self.sled.as_ref().ok_or(StateError::Gone)
    }

    fn sync_blobs(&mut self) -> io::Result<()> {
        let dir = self.dir.join(DIR_BLOBS);
        let mut present = BTreeSet::new();
        for entry in fs::read_dir(&dir)? {
            let name = entry?.file_name();
            if !self.blobs.contains(&name) {
                match File::open(dir.join(&name)) {
                    Ok(file) => file.sync_all()?,
                    // sled has garbage collected it.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    Err(error) => return Err(error),
                }
            }
            present.insert(name);
        }

        if present != self.blobs {
            sync_dir(&dir)?;
            self.blobs = present;
        }

        Ok(())
    }

    /// sled syncs neither its directory nor its `conf` file.
    fn sync_folder(&self) -> io::Result<()> {
        match File::open(self.dir.join("conf")) {
            Ok(file) => file.sync_all()?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        sync_dir(&self.dir)
    }
}

impl Drop for Db {
    /// sled flushes on drop and panics if that fails. Everything important is already synced.
    fn drop(&mut self) {
        let sled = self.sled.take();
        if catch_unwind(AssertUnwindSafe(|| drop(sled))).is_err() {
            tracing::warn!("sled panicked while it was closed");
        }
    }
}

/// Opens sled. The first batch of a process makes sled switch to a global lock, and spin until no other
/// thread is inside it, even through that thread's disk writes. So the first open, which runs alone,
/// causes the switch: it takes the checksum of the default tree, which is empty.
fn open_sled(config: &sled::Config) -> Result<sled::Db, StateError> {
    static FIRST: Once = Once::new();
    let mut first = None;
    FIRST.call_once(|| {
        let switch = |sled: &sled::Db| drop(guarded(|| sled::Tree::checksum(sled)));
        first = Some(open_unlocked(config).inspect(switch));
    });
    first.unwrap_or_else(|| open_unlocked(config))
}

/// Opens sled, retrying while it is locked. We hold the data directory's lock, so the holder can
/// only be a background thread of a dropped instance.
fn open_unlocked(config: &sled::Config) -> Result<sled::Db, StateError> {
    let mut attempt = 0;
    loop {
        attempt += 1;
        match guarded(|| config.open()) {
            Err(StateError::Io { detail, .. })
                if detail.contains("could not acquire lock")
                    && attempt < caps::STATE_OPEN_ATTEMPTS_MAX =>
            {
                std::thread::sleep(caps::STATE_OPEN_RETRY);
            }
            other => return other,
        }
    }
}

/// Runs a sled call, catching the panics that some corruption causes.
pub(super) fn guarded<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, StateError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        // An unreadable sector is corruption, which a restart would not fix.
        Ok(Err(sled::Error::Io(error)))
            if error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()) =>
        {
            Err(StateError::Sled(error.to_string()))
        }
        Ok(Err(sled::Error::Io(error))) => Err(io_error("sled", &error)),
        Ok(Err(error)) => Err(StateError::Sled(error.to_string())),
        Err(_panic) => Err(StateError::Sled("it panicked".to_string())),
    }
}

pub(super) fn io_error(what: &'static str, error: &io::Error) -> StateError {
    if is_out_of_descriptors(error) {
        return StateError::NoDescriptors { what, detail: error.to_string() };
    }
    StateError::Io { what, kind: error.kind(), detail: error.to_string() }
}

pub(super) fn read_header(tree: &sled::Tree) -> Result<Header, SlotError> {
    let value = guarded(|| tree.get(keys::checkpoint_key())).map_err(sled_error)?;
    let value = value.ok_or(SlotError::Empty)?;
    codec::decode(schema::CHECKPOINT, &value).map_err(|error| SlotError::Value {
        kind: keys::KIND_CHECKPOINT,
        id: 0,
        error,
    })
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
pub(super) fn sled_error(error: StateError) -> SlotError {
    SlotError::Sled(error.to_string())
}
