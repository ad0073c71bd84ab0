//! The data directory, its owner and its lock.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::caps;
use crate::file::{FILE_MODE, create_dir_durable, sync_parent, write_atomic};
use crate::group::GroupName;
use crate::keys;

/// The format of a new data directory, which every version opens.
pub const FORMAT: u32 = 1;
/// The newest format that this version opens. See [`DataDir::raise_format`].
pub const FORMAT_MAX: u32 = 7;

/// A node's identity. Written when the node is assigned to a cluster. Only the format changes later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The data directory format, from [`FORMAT`] to [`FORMAT_MAX`].
    pub format: u32,
    /// The cluster's unique id.
    pub cluster_id: String,
    /// The cluster's display name.
    pub cluster_name: String,
    /// The node's id. Never reused within a cluster.
    pub node: u64,
    /// The region the node is in.
    pub region: String,
    /// Distinguishes data directories created for the same node id.
    pub incarnation: u64,
}

/// The content of `identity.json`. It has a checksum because one changed digit would make this
/// another node.
#[derive(Serialize, Deserialize)]
struct IdentityFile {
    identity: Identity,
    crc32c: String,
}

/// The content of `founding.json`. The text is opaque to this crate.
#[derive(Serialize, Deserialize)]
struct FoundingFile {
    founding: String,
    crc32c: String,
}

/// The part of `identity.json` that every format shares.
#[derive(Deserialize)]
struct FormatProbe {
    identity: FormatField,
}

#[derive(Deserialize)]
struct FormatField {
    format: u32,
}

/// An error opening a data directory.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory holds unrelated files.
    #[error(
        "{path} is not a RateQueue data directory: it has no {file} but holds '{entry}'. Use an \
         empty directory or the node's own",
        path = path.display(), file = keys::FILE_IDENTITY
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// One of its entries.
        entry: String,
    },
    /// The directory belongs to another node or cluster.
    #[error(
        "{path} belongs to another node: its {field} is '{found}', expected '{expected}'. Use \
         this node's own directory, or an empty one for a new node",
        path = path.display()
    )]
    OtherOwner {
        /// The directory.
        path: PathBuf,
        /// The identity field that differs.
        field: &'static str,
        /// The stored value.
        found: String,
        /// The expected value.
        expected: String,
    },
    /// Another process has locked the directory.
    #[error("{path} is in use by another process{}. Stop that process first", holder_text(.holder), path = path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The id of that process, if readable.
        holder: Option<u32>,
    },
    /// A newer version wrote the directory.
    #[error("{path} has format {found}, this version of RateQueue reads up to {FORMAT_MAX}. Start the newer version", path = path.display())]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// The format found.
        found: u32,
    },
    /// The identity is corrupt, or missing from a used directory.
    #[error(
        "{path} cannot be trusted: {detail}. This node must not vote any more: replace it with `ratequeue cluster replace-node`",
        path = path.display()
    )]
    Damaged {
        /// The file or directory.
        path: PathBuf,
        /// The problem.
        detail: String,
    },
    /// A file operation failed.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl OpenError {
    /// Returns true if a restart cannot help, which is the case for all but [`OpenError::Io`].
    pub fn needs_operator(&self) -> bool {
        !matches!(self, Self::Io { .. })
    }
}

fn holder_text(holder: &Option<u32>) -> String {
    holder.map_or_else(String::new, |pid| format!(" (process {pid})"))
}

/// An open data directory. It stays locked until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Mutex<Option<Identity>>,
    /// Held for its lock only.
    _lock: File,
}

impl DataDir {
    /// Opens and locks the directory, creating it if necessary.
    ///
    /// # Errors
    /// Any [`OpenError`] except [`OpenError::OtherOwner`]. A rejected directory is left unchanged.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, OpenError> {
        let path = path.as_ref().to_path_buf();
        let io = |source| io_error(&path, source);
        create_dir_durable(&path).map_err(io)?;
        // Check first, so that no lock file is created in a foreign directory.
        reject_foreign(&path)?;
        let lock = lock(&path)?;
        let identity = read_identity(&path)?;
        Ok(Self { path, identity: Mutex::new(identity), _lock: lock })
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the directory's owner, or `None` if it is new.
    pub fn identity(&self) -> Option<Identity> {
        self.identity.lock().clone()
    }

    /// Durably assigns the directory to `identity`. Idempotent.
    ///
    /// # Errors
    /// [`OpenError::OtherOwner`] if it has another owner, or [`OpenError::Io`].
    pub fn write_identity(&self, identity: &Identity) -> Result<(), OpenError> {
        let mut current = self.identity.lock();
        if let Some(current) = current.as_ref() {
            return compare(&self.path, current, identity);
        }
        self.store(identity)?;
        *current = Some(identity.clone());
        Ok(())
    }

    /// Durably raises the format, so that older versions reject the directory and leave it unchanged.
    /// Does nothing if the format is already that high, or the directory has no owner.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn raise_format(&self, format: u32) -> Result<(), OpenError> {
        if let Some(current) = self.identity.lock().as_mut().filter(|it| it.format < format) {
            self.store(&Identity { format, ..current.clone() })?;
            current.format = format;
        }
        Ok(())
    }

    fn store(&self, identity: &Identity) -> Result<(), OpenError> {
        let path = self.path.join(keys::FILE_IDENTITY);
        let text = identity_text(identity).map_err(|error| io_error(&path, error.into()))?;
        write_atomic(&path, &text).map_err(|source| io_error(&path, source))
    }

    /// Checks that the directory belongs to `expected`.
    ///
    /// # Errors
    /// [`OpenError::OtherOwner`] with the first field that differs, or [`OpenError::Damaged`] if
    /// there is no identity.
    pub fn check(&self, expected: &Identity) -> Result<(), OpenError> {
        match self.identity.lock().as_ref() {
            Some(found) => compare(&self.path, found, expected),
            None => Err(damaged(&self.path, "it has no identity yet")),
        }
    }

    /// Returns the text last written by [`DataDir::write_founding`], if any.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if it is corrupt, or [`OpenError::Io`].
    pub fn founding(&self) -> Result<Option<String>, OpenError> {
        let path = self.path.join(keys::FILE_FOUNDING);
        let Some(bytes) = read_small(&path, caps::FOUNDING_BYTES_MAX)? else { return Ok(None) };

        let unreadable =
            |error: serde_json::Error| damaged(&path, &format!("it cannot be read ({error})"));
        let stored: FoundingFile = serde_json::from_slice(&bytes).map_err(unreadable)?;
        if checksum_text(stored.founding.as_bytes()) != stored.crc32c {
            return Err(damaged(&path, "checksum mismatch"));
        }
        Ok(Some(stored.founding))
    }

    /// Durably stores or removes the node's bootstrap configuration.
    ///
    /// # Errors
    /// [`OpenError::Io`].
    pub fn write_founding(&self, text: Option<&str>) -> Result<(), OpenError> {
        let path = self.path.join(keys::FILE_FOUNDING);
        let io = |source| io_error(&path, source);
        let Some(text) = text else {
            return match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io(error)),
                _ => sync_parent(&path).map_err(io),
            };
        };

        let stored =
            FoundingFile { founding: text.to_owned(), crc32c: checksum_text(text.as_bytes()) };
        let mut bytes = serde_json::to_vec_pretty(&stored).map_err(|error| io(error.into()))?;
        bytes.push(b'\n');
        write_atomic(&path, &bytes).map_err(io)
    }

    /// Returns the directory of a group's log. Write the identity before opening the log, because a
    /// log without an identity counts as corruption.
    pub fn log_dir(&self, group: &GroupName) -> PathBuf {
        self.path.join(keys::DIR_LOG).join(group.as_str())
    }

    /// Returns the directory of the checkpoints.
    pub fn state_dir(&self) -> PathBuf {
        self.path.join(keys::DIR_STATE)
    }

    /// Returns the free bytes on the directory's file system.
    ///
    /// # Errors
    /// If `statvfs` fails.
    pub fn free_bytes(&self) -> io::Result<u64> {
        crate::space::free_bytes(&self.path)
    }
}

fn reject_foreign(path: &Path) -> Result<(), OpenError> {
    let io = |source| io_error(path, source);
    if path.join(keys::FILE_IDENTITY).try_exists().map_err(io)? {
        return Ok(());
    }

    let missing = |name: &str| {
        damaged(path, &format!("'{name}' exists, but {} is missing", keys::FILE_IDENTITY))
    };
    // This is a node's data whatever else is here, so do not suggest an empty directory.
    let is_there = |name| path.join(name).try_exists().map_err(io);
    if is_there(keys::DIR_LOG)? && is_there(keys::DIR_STATE)? {
        return Err(missing(keys::DIR_LOG));
    }

    for entry in fs::read_dir(path).map_err(io)? {
        let name = entry.map_err(io)?.file_name().to_string_lossy().into_owned();
        match name.as_str() {
            // Left by an interrupted first start. Every new ext4 volume has `lost+found`.
            keys::FILE_LOCK
            | keys::FILE_FOUNDING
            | keys::FILE_RESTORED
            | "founding.tmp"
            | "identity.tmp"
            | "lost+found" => {}
            keys::DIR_LOG | keys::DIR_STATE => return Err(missing(&name)),
            // Left by a restore, which may have been interrupted.
            _ if name.starts_with(keys::FILE_RESTORED) || name.starts_with(keys::FILE_REGION) => {}
            // Storage systems add hidden entries such as `.snapshot` to new volumes.
            _ if name.starts_with('.') => {}
            _ => {
                return Err(OpenError::Foreign { path: path.to_path_buf(), entry: name });
            }
        }
    }

    Ok(())
}

fn lock(dir: &Path) -> Result<File, OpenError> {
    let path = dir.join(keys::FILE_LOCK);
    let io = |source| io_error(&path, source);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(FILE_MODE)
        .open(&path)
        .map_err(io)?;

    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            // Best effort: it is only for the message.
            let _ = (&file).take(32).read_to_string(&mut holder);
            return Err(OpenError::Locked {
                path: dir.to_path_buf(),
                holder: holder.trim().parse().ok(),
            });
        }
        Err(TryLockError::Error(source)) => return Err(io(source)),
    }

    file.set_len(0).map_err(io)?;
    writeln!(file, "{}", std::process::id()).map_err(io)?;
    Ok(file)
}

/// Reads up to `limit` bytes of a file, or returns `None` if it does not exist.
fn read_small(path: &Path, limit: u64) -> Result<Option<Vec<u8>>, OpenError> {
    let io = |source| io_error(path, source);
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io(error)),
    };
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes).map_err(io)?;
    Ok(Some(bytes))
}

fn read_identity(dir: &Path) -> Result<Option<Identity>, OpenError> {
    let path = dir.join(keys::FILE_IDENTITY);
    let Some(bytes) = read_small(&path, caps::IDENTITY_BYTES_MAX)? else { return Ok(None) };

    // Check the format first, because a newer one may have changed the other fields.
    let unreadable =
        |error: serde_json::Error| damaged(&path, &format!("it cannot be read ({error})"));
    let probe: FormatProbe = serde_json::from_slice(&bytes).map_err(unreadable)?;

    if probe.identity.format > FORMAT_MAX {
        return Err(OpenError::NewerFormat {
            path: dir.to_path_buf(),
            found: probe.identity.format,
        });
    }

    let stored: IdentityFile = serde_json::from_slice(&bytes).map_err(unreadable)?;
    let checksum = checksum(&stored.identity).map_err(unreadable)?;
    if checksum != stored.crc32c {
        return Err(damaged(&path, "checksum mismatch"));
    }

    Ok(Some(stored.identity))
}

fn identity_text(identity: &Identity) -> Result<Vec<u8>, serde_json::Error> {
    let mut text = serde_json::to_vec_pretty(&IdentityFile {
        identity: identity.clone(),
        crc32c: checksum(identity)?,
    })?;
    text.push(b'\n');
    Ok(text)
}

/// Checksums the identity's compact JSON, so that whitespace in the file does not matter.
fn checksum(identity: &Identity) -> Result<String, serde_json::Error> {
    Ok(checksum_text(&serde_json::to_vec(identity)?))
}

fn checksum_text(bytes: &[u8]) -> String {
    format!("{:08x}", crc32c::crc32c(bytes))
}

fn compare(path: &Path, found: &Identity, expected: &Identity) -> Result<(), OpenError> {
    let fields = [
        ("cluster id", found.cluster_id.clone(), expected.cluster_id.clone()),
        ("cluster name", found.cluster_name.clone(), expected.cluster_name.clone()),
        ("node id", found.node.to_string(), expected.node.to_string()),
        ("region", found.region.clone(), expected.region.clone()),
        ("incarnation", found.incarnation.to_string(), expected.incarnation.to_string()),
    ];
    match fields.into_iter().find(|(_, found, expected)| found != expected) {
        None => Ok(()),
        Some((field, found, expected)) => {
            Err(OpenError::OtherOwner { path: path.to_path_buf(), field, found, expected })
        }
    }
}

fn damaged(path: &Path, detail: &str) -> OpenError {
    OpenError::Damaged { path: path.to_path_buf(), detail: detail.to_string() }
}

fn io_error(path: &Path, source: io::Error) -> OpenError {
    OpenError::Io { path: path.to_path_buf(), source }
}
