//! A file that has no name while it is written, so that an interrupted command leaves nothing behind.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ratequeue_storage::AtomicFile;

use crate::cli::output::PRIVATE;

/// The contents of a new private file. Use it where writing waits for the network: a signal ends the
/// process without the cleanup of an [`AtomicFile`].
pub struct Spool<'a> {
    pub file: File,
    path: &'a Path,
}

impl<'a> Spool<'a> {
    /// Fails if `path` exists, or cannot be created.
    pub fn create(path: &'a Path) -> io::Result<Self> {
        let file =
            File::options().read(true).write(true).create_new(true).mode(PRIVATE).open(path)?;
        fs::remove_file(path)?;
        Ok(Self { file, path })
    }

    /// Durably stores the contents at the path.
    pub fn keep(mut self) -> io::Result<()> {
        self.file.rewind()?;
        let mut output = AtomicFile::create(self.path, PRIVATE)?;
        io::copy(&mut self.file, &mut output.file)?;
        output.keep()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_directory_is_empty_until_the_file_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let (path, entries) = (dir.path().join("rows"), || dir.path().read_dir().unwrap().count());
        let mut spool = Spool::create(&path).unwrap();
        spool.file.write_all(b"row").unwrap();
        assert_eq!(entries(), 0);

        spool.keep().unwrap();
        assert_eq!(entries(), 1);
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, PRIVATE);
        assert_eq!(Spool::create(&path).err().unwrap().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"row");
    }
}
