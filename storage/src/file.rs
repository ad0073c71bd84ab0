//! Durable file operations.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Mode of new directories: only the owner may enter them.
pub(crate) const DIR_MODE: u32 = 0o700;
/// Mode of new files in the data directory.
pub(crate) const FILE_MODE: u32 = 0o600;
/// Maximum length of a chain of symbolic links, as in Linux.
const LINKS_MAX: usize = 40;

/// Syncs a directory, making the creation, renaming and removal of its entries durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Syncs the directory that contains `path`.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => sync_dir(Path::new(".")),
    }
}

/// Durably creates a directory and its missing ancestors.
pub(crate) fn create_dir_durable(dir: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    let mut at = dir;
    while !at.as_os_str().is_empty() && !at.try_exists()? {
        missing.push(at);
        let Some(parent) = at.parent() else { break };
        at = parent;
    }
    for path in missing.into_iter().rev() {
        match DirBuilder::new().mode(DIR_MODE).create(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => sync_parent(path)?,
        }
    }
    Ok(())
}

/// Replaces `path` atomically and durably, through a temporary file.
pub(crate) fn write_atomic(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let file =
        File::options().write(true).create(true).truncate(true).mode(FILE_MODE).open(&temporary)?;
    let mut atomic = AtomicFile { file, temporary: Some(temporary), path: path.to_path_buf() };
    atomic.file.write_all(bytes)?;
    atomic.keep()
}

/// Replaces `path` atomically and durably. The file has `mode` from its creation, so it may hold a
/// secret.
///
/// # Errors
/// If it cannot be written. The old file remains, unless only the final directory sync failed.
#[cfg(unix)]
pub fn write_atomic_with_mode(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut atomic = AtomicFile::create(path, mode)?;
    atomic.file.write_all(bytes)?;
    atomic.keep()
}

/// Follows symbolic links to a path that is missing or a regular file. Renaming over anything else
/// would change its type.
fn replaceable(path: &Path) -> io::Result<PathBuf> {
    // The system decides whether the links may be followed, as in a sticky directory.
    path.try_exists()?;
    let mut path = path.to_path_buf();
    for _ in 0..LINKS_MAX {
        let kind = match fs::symlink_metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(path),
            found => found?.file_type(),
        };
        if kind.is_file() {
            return Ok(path);
        }
        if !kind.is_symlink() {
            let what = if kind.is_dir() { "is a directory" } else { "is not a regular file" };
            return Err(io::Error::other(format!("{} {what}", path.display())));
        }
        let target = fs::read_link(&path)?;
        // An absolute target replaces the whole path.
        path.pop();
        path.push(target);
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// A temporary file that atomically replaces another once it is complete. Removed if dropped
/// earlier.
#[derive(Debug)]
pub struct AtomicFile {
    /// The file to write to.
    pub file: File,
    /// The temporary path, until the rename.
    temporary: Option<PathBuf>,
    path: PathBuf,
}

impl AtomicFile {
    /// Creates a temporary file with this mode, to replace `path` or the file that it links to.
    ///
    /// # Errors
    /// If `path` is not a regular file, or no file can be created in that directory.
    #[cfg(unix)]
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        let path = replaceable(path)?;
        // The process id keeps concurrent writers apart. The last rename wins.
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{}.tmp", std::process::id()));
        let temporary = PathBuf::from(temporary);
        // Left over from a killed process with the same id.
        if temporary.try_exists()? {
            fs::remove_file(&temporary)?;
        }
        let file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
        Ok(Self { file, temporary: Some(temporary), path })
    }

    /// Returns the path at which the file can be read before it is kept.
    #[must_use]
    pub fn temporary_path(&self) -> &Path {
        self.temporary.as_ref().unwrap_or(&self.path)
    }

    /// Syncs the file and renames it into place.
    ///
    /// # Errors
    /// As [`write_atomic_with_mode`].
    pub fn keep(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        if let Some(temporary) = &self.temporary {
            fs::rename(temporary, &self.path)?;
        }
        self.temporary = None;
        sync_parent(&self.path)
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            // Best effort: the next writer removes it too.
            let _ = fs::remove_file(temporary);
        }
    }
}
