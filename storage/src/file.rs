//! The few file operations that must reach the disk, done the same way everywhere.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Mode of new directories: only the owner may enter them.
const DIR_MODE: u32 = 0o700;
/// Mode of new files in the data directory.
pub(crate) const FILE_MODE: u32 = 0o600;

/// Makes the names in a folder durable: a file that was made, renamed or removed in it.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Makes the name of `path` itself durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => sync_dir(Path::new(".")),
    }
}

/// Makes the folder and all above it that are missing, each of them durable in its parent.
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

/// Replaces `path` by a file with these bytes, whole or not at all: a temporary file beside it is
/// written, synced and renamed over it, and the folder is synced.
pub(crate) fn write_whole(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let file =
        File::options().write(true).create(true).truncate(true).mode(FILE_MODE).open(&temporary)?;
    let mut whole = WholeFile { file, temporary: Some(temporary), path: path.to_path_buf() };
    whole.file.write_all(bytes)?;
    whole.keep()
}

/// The same, by a file that has this mode from its first byte on, as a secret must.
///
/// # Errors
/// When it cannot be written. What was at `path` is still there then, unless only the sync of the
/// folder failed.
#[cfg(unix)]
pub fn write_whole_as(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut whole = WholeFile::create(path, mode)?;
    whole.file.write_all(bytes)?;
    whole.keep()
}

/// A file that takes the place of another only once it is whole. Dropped before, it is removed.
#[derive(Debug)]
pub struct WholeFile {
    /// To be written.
    pub file: File,
    /// Where it is until then.
    temporary: Option<PathBuf>,
    path: PathBuf,
}

impl WholeFile {
    /// Begins to write what will be at `path`, with this mode.
    ///
    /// # Errors
    /// When no file can be made beside it.
    #[cfg(unix)]
    pub fn create(path: &Path, mode: u32) -> io::Result<Self> {
        // Of this process alone: another may write the same file, and the last one counts.
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{}.tmp", std::process::id()));
        let temporary = PathBuf::from(temporary);
        // What was left when an earlier process of this number was killed.
        if temporary.try_exists()? {
            fs::remove_file(&temporary)?;
        }
        let file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
        Ok(Self { file, temporary: Some(temporary), path: path.to_path_buf() })
    }

    /// Puts it in its place, durably.
    ///
    /// # Errors
    /// As [`write_whole_as`].
    pub fn keep(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        if let Some(temporary) = &self.temporary {
            fs::rename(temporary, &self.path)?;
        }
        self.temporary = None;
        sync_parent(&self.path)
    }
}

impl Drop for WholeFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            // The next one removes it.
            let _ = fs::remove_file(temporary);
        }
    }
}
