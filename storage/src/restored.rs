//! A pending restore. While the backup file is in the data directory, any logs and checkpoints
//! there are incomplete and must be discarded.
//!
//! The backup of one region is renamed once it is applied, and stays until the region may serve.

use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::file::{sync_dir, write_atomic};
use crate::identity::DataDir;
use crate::keys;

/// The UTC days from a backup to its restore, counted from 1970-01-01.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostDays {
    /// The day of the backup.
    pub from: i32,
    /// The day of the restore.
    pub to: i32,
}

impl DataDir {
    /// Reads the days that a restore has lost, unless the cluster has recorded them.
    ///
    /// # Errors
    /// On I/O errors, and if the file is corrupt.
    pub fn lost_days(&self) -> io::Result<Option<LostDays>> {
        match fs::read(self.path().join(keys::FILE_LOST_DAYS)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        }
    }

    /// Durably stores the days that a restore has lost.
    ///
    /// # Errors
    /// On I/O errors.
    pub fn write_lost_days(&self, days: LostDays) -> io::Result<()> {
        write_atomic(&self.path().join(keys::FILE_LOST_DAYS), &serde_json::to_vec(&days)?)
    }

    /// Removes those days, once the cluster has recorded them.
    ///
    /// # Errors
    /// On I/O errors.
    pub fn remove_lost_days(&self) -> io::Result<()> {
        fs::remove_file(self.path().join(keys::FILE_LOST_DAYS))
    }

    /// Returns the path of the pending backup, which may not exist.
    #[must_use]
    pub fn restored(&self) -> PathBuf {
        self.path().join(keys::FILE_RESTORED)
    }

    /// Returns the path of a region's pending backup, which may not exist.
    #[must_use]
    pub fn pending_region(&self) -> PathBuf {
        self.path().join(keys::FILE_REGION)
    }

    /// Returns the path of a region's applied backup, which may not exist.
    #[must_use]
    pub fn applied_region(&self) -> PathBuf {
        self.path().join(keys::FILE_REGION_APPLIED)
    }

    /// Durably marks a region's backup as applied.
    ///
    /// # Errors
    /// On I/O errors.
    pub fn mark_region_applied(&self) -> io::Result<()> {
        fs::rename(self.pending_region(), self.applied_region())?;
        sync_dir(self.path())
    }

    /// Durably removes the backups that a restore has left here, if any.
    ///
    /// # Errors
    /// On I/O errors.
    pub fn remove_backups(&self) -> io::Result<()> {
        for path in [self.restored(), self.pending_region(), self.applied_region()] {
            match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        sync_dir(self.path())
    }

    /// Removes the partial copies of backups that a killed `restore` has left here.
    ///
    /// # Errors
    /// On I/O errors.
    pub fn remove_partial_backups(&self) -> io::Result<()> {
        for entry in fs::read_dir(self.path())? {
            let (path, backups) = (entry?.path(), [keys::FILE_RESTORED, keys::FILE_REGION]);
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_backup = backups.iter().any(|backup| name.starts_with(backup));
            if is_backup && path.extension().is_some_and(|extension| extension == "tmp") {
                fs::remove_file(&path)?;
            }
        }
        Ok(())
    }

    /// Durably removes all logs and checkpoints, which an interrupted restore may have left.
    ///
    /// # Errors
    /// On I/O errors.
    pub fn remove_partial_restore(&self) -> io::Result<()> {
        for dir in [keys::DIR_LOG, keys::DIR_STATE] {
            match fs::remove_dir_all(self.path().join(dir)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        sync_dir(self.path())
    }

    /// Syncs the directory's entries.
    ///
    /// # Errors
    /// On I/O errors.
    pub fn settle(&self) -> io::Result<()> {
        sync_dir(self.path())
    }

    /// Completes a restore by durably removing the backup.
    ///
    /// # Errors
    /// On I/O errors.
    pub fn finish_restore(&self) -> io::Result<()> {
        fs::remove_file(self.restored())?;
        sync_dir(self.path())
    }
}
