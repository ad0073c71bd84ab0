//! A temporary copy of a stopped node's data directory. Opening a log or a sled database writes to
//! it, and sled erases what follows a corrupt record, so a recovery must not open the original.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use crate::file::{DIR_MODE, FILE_MODE};
use crate::identity::OpenError;
use crate::keys;

/// Distinguishes the copies of one process.
static COPIES: AtomicU64 = AtomicU64::new(0);

/// A copy of a data directory, which is deleted when this value is dropped.
#[derive(Debug)]
pub struct DataCopy {
    path: PathBuf,
}

impl DataCopy {
    /// Copies the identity, the logs and the checkpoints of `source` to a new directory in `parent`.
    /// Does not write to `source`, which may be read-only.
    ///
    /// # Errors
    /// [`OpenError::Locked`] if a node uses `source`, or [`OpenError::Io`].
    pub fn new(source: &Path, parent: &Path) -> Result<Self, OpenError> {
        let _lock = lock_shared(source)?;
        let number = COPIES.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!(".ratequeue-copy-{}-{number}", std::process::id()));
        DirBuilder::new().mode(DIR_MODE).create(&path).map_err(at(&path))?;
        let copy = Self { path };
        for name in [keys::FILE_IDENTITY, keys::FILE_RESTORED, keys::DIR_LOG, keys::DIR_STATE] {
            let from = source.join(name);
            if from.try_exists().map_err(at(&from))? {
                copy_all(&from, &copy.path.join(name))?;
            }
        }
        Ok(copy)
    }

    /// Returns the path of the copy.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for DataCopy {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "a temporary copy was not deleted");
        }
    }
}

/// Keeps a node from starting. A directory without a lock file is not in use.
fn lock_shared(dir: &Path) -> Result<Option<File>, OpenError> {
    let path = dir.join(keys::FILE_LOCK);
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(at(&path))?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => {
            let holder = fs::read_to_string(&path).ok().and_then(|id| id.trim().parse().ok());
            Err(OpenError::Locked { path: dir.to_path_buf(), holder })
        }
        Err(TryLockError::Error(error)) => Err(at(&path)(error)),
    }
}

fn copy_all(from: &Path, to: &Path) -> Result<(), OpenError> {
    if from.is_dir() {
        fs::create_dir(to).map_err(at(to))?;
        for entry in fs::read_dir(from).map_err(at(from))? {
            let name = entry.map_err(at(from))?.file_name();
            copy_all(&from.join(&name), &to.join(&name))?;
        }
        return Ok(());
    }
    // `fs::copy` would keep the permissions, but the copy of a read-only file must be writable.
    let mut source = File::open(from).map_err(at(from))?;
    let copy = File::options().write(true).create_new(true).mode(FILE_MODE).open(to);
    io::copy(&mut source, &mut copy.map_err(at(to))?).map(drop).map_err(at(to))
}

fn at(path: &Path) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Io { path: path.to_path_buf(), source }
}
