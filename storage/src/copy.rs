//! A temporary copy of a stopped node's data directory. Opening a log or a sled database writes to
//! it, and sled erases what follows a corrupt record, so a recovery must not open the original.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::file::{DIR_MODE, FILE_MODE};
use crate::identity::OpenError;
use crate::keys;

/// The unit in which the kernel reads a file, and so the least that a bad sector takes away.
const PAGE_BYTES: usize = 4096;

/// The reaction to data that the disk cannot read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnBadSector {
    /// The copy fails.
    Fail,
    /// The copy has zeros there, which fail their checksum like any other corruption.
    FillWithZeros,
}

/// A copy of a data directory, which is deleted when this value is dropped.
#[derive(Debug)]
pub struct DataCopy {
    path: PathBuf,
    on_bad_sector: OnBadSector,
    unreadable: BTreeMap<PathBuf, usize>,
}

impl DataCopy {
    /// Copies the identity, the logs and the checkpoints of `source` to a new directory in `parent`.
    /// Does not write to `source`, which may be read-only.
    ///
    /// # Errors
    /// [`OpenError::Locked`] if a node uses `source`, or [`OpenError::Io`].
    pub fn new(
        source: &Path,
        parent: &Path,
        on_bad_sector: OnBadSector,
    ) -> Result<Self, OpenError> {
        let _lock = lock_shared(source)?;
        // A killed process leaves its copy behind, and in a container the next one has the same id.
        let path = parent.join(format!(".ratequeue-copy-{:016x}", RandomState::new().hash_one(())));
        DirBuilder::new().mode(DIR_MODE).create(&path).map_err(at(&path))?;
        let mut copy = Self { path, on_bad_sector, unreadable: BTreeMap::new() };
        for name in [keys::FILE_IDENTITY, keys::FILE_RESTORED, keys::DIR_LOG, keys::DIR_STATE] {
            let from = source.join(name);
            if from.try_exists().map_err(at(&from))? {
                copy.copy_all(&from, &copy.path.join(name))?;
            }
        }
        Ok(copy)
    }

    /// Returns the path of the copy.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of bytes that were replaced with zeros, by original file.
    pub fn unreadable(&self) -> &BTreeMap<PathBuf, usize> {
        &self.unreadable
    }

    fn copy_all(&mut self, from: &Path, to: &Path) -> Result<(), OpenError> {
        if !from.is_dir() {
            return self.copy_file(from, to);
        }
        fs::create_dir(to).map_err(at(to))?;
        for entry in fs::read_dir(from).map_err(at(from))? {
            let name = entry.map_err(at(from))?.file_name();
            self.copy_all(&from.join(&name), &to.join(&name))?;
        }
        Ok(())
    }

    /// Copies page by page, so that a bad sector does not take its neighbors with it.
    fn copy_file(&mut self, from: &Path, to: &Path) -> Result<(), OpenError> {
        let source = File::open(from).map_err(at(from))?;
        let length = source.metadata().map_err(at(from))?.len();
        let copy = File::options().write(true).create_new(true).mode(FILE_MODE).open(to);
        let mut copy = BufWriter::new(copy.map_err(at(to))?);

        let mut page = vec![0; PAGE_BYTES];
        for offset in (0..length).step_by(PAGE_BYTES) {
            page.truncate(usize::try_from(length - offset).unwrap_or(PAGE_BYTES));
            if let Err(error) = source.read_exact_at(&mut page, offset) {
                if self.on_bad_sector == OnBadSector::Fail || !is_bad_sector(&error) {
                    return Err(at(from)(error));
                }
                page.fill(0);
                *self.unreadable.entry(from.to_owned()).or_default() += page.len();
            }
            copy.write_all(&page).map_err(at(to))?;
        }
        copy.flush().map_err(at(to))
    }
}

/// Returns true for the error with which a disk reports unreadable data.
pub fn is_bad_sector(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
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

fn at(path: &Path) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Io { path: path.to_path_buf(), source }
}
