//! The output of a backup: a file that is replaced atomically, or a stream.

use std::fs::{self, File, Metadata};
use std::io::{self, IsTerminal, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use ratequeue_storage::AtomicFile;

use crate::cli::output::{PRIVATE, printable};
use crate::exit::{Exit, Failed};

/// An open output. The type of an existing path never changes.
#[derive(Debug)]
pub struct Destination {
    path: PathBuf,
    kind: Kind,
}

#[derive(Debug)]
enum Kind {
    File(AtomicFile),
    /// A named pipe or a character device.
    Stream(File),
    Stdout(File),
}

impl Destination {
    /// Opens `path`, where `-` means standard output. Blocks until a named pipe has a reader.
    pub fn open(path: &Path) -> Result<Self, Failed> {
        let kind = Kind::open(path).map_err(|error| write_error(path, &error))?;
        if kind.file().is_terminal() {
            let text = "a backup is binary and cannot be written to a terminal: redirect the \
                        output, or pass a file to --to";
            return Err(Failed::new(Exit::Usage, text));
        }
        Ok(Self { path: path.to_owned(), kind })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a directory for temporary files: that of the output if it is a file.
    pub fn temporary_dir(&self) -> PathBuf {
        let beside = match &self.kind {
            Kind::File(atomic) => atomic.temporary_path().parent(),
            Kind::Stream(_) | Kind::Stdout(_) => None,
        };
        beside.map_or_else(std::env::temp_dir, Path::to_path_buf)
    }

    /// Returns true if the backup goes to standard output, so that nothing else may.
    pub fn is_stdout(&self) -> bool {
        matches!(self.kind, Kind::Stdout(_))
    }

    /// Returns true if bytes that were written can be replaced.
    pub fn can_rewind(&self) -> bool {
        matches!(self.kind, Kind::File(_))
    }

    /// Makes the output durable, and moves a file into place.
    pub fn finish(self) -> io::Result<()> {
        match self.kind {
            Kind::File(mut atomic) => {
                // A failed attempt may have written beyond the end.
                let end = atomic.file.stream_position()?;
                atomic.file.set_len(end)?;
                atomic.keep()
            }
            Kind::Stdout(file) if file.metadata()?.is_file() => file.sync_all(),
            Kind::Stdout(_) | Kind::Stream(_) => Ok(()),
        }
    }
}

impl Kind {
    fn open(path: &Path) -> io::Result<Self> {
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if path == Path::new("-") {
            return Ok(Self::Stdout(stdout));
        }
        let is_stream =
            |found: &Metadata| found.file_type().is_fifo() || found.file_type().is_char_device();
        let own = stdout.metadata()?;
        match fs::metadata(path) {
            // Such as /dev/stdout.
            Ok(found) if (found.dev(), found.ino()) == (own.dev(), own.ino()) => {
                Ok(Self::Stdout(stdout))
            }
            Ok(found) if is_stream(&found) => {
                File::options().write(true).open(path).map(Self::Stream)
            }
            Ok(_) | Err(_) => AtomicFile::create(path, PRIVATE).map(Self::File),
        }
    }

    fn file(&self) -> &File {
        match self {
            Self::File(atomic) => &atomic.file,
            Self::Stream(file) | Self::Stdout(file) => file,
        }
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.kind.file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.kind.file().flush()
    }
}

impl Seek for Destination {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.kind.file().seek(to)
    }
}

/// Describes a failure to write the backup to `path`.
pub fn write_error(path: &Path, error: &io::Error) -> Failed {
    let path = if path == Path::new("-") {
        "standard output".to_owned()
    } else {
        printable(&path.display().to_string())
    };
    Failed::new(Exit::Failed, format!("cannot write the backup to {path}: {error}"))
}
