//! A pending restore. While the backup file is in the data directory, any logs and checkpoints
//! there are incomplete and must be discarded.

use std::fs;
use std::io;
use std::path::PathBuf;

use crate::file::sync_dir;
use crate::identity::DataDir;
use crate::keys;

impl DataDir {
    /// Returns the path of the pending backup, which may not exist.
    #[must_use]
    pub fn restored(&self) -> PathBuf {
        self.path().join(keys::FILE_RESTORED)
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
