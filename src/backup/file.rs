//! The backup file format: a JSON manifest on one line, then frames with a little-endian u32 length
//! prefix, a length of 0, and the SHA-256 of everything before it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::path::Path;

use bytes::{BufMut, Bytes, BytesMut};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use serde::{Deserialize, Serialize};

use crate::config::GLOBAL;

/// The file format that this version writes.
const FORMAT: u32 = 1;
/// Maximum size of the manifest in bytes.
const MANIFEST_BYTES_MAX: u64 = 64 * 1024;
/// Maximum size of a frame in bytes. Snapshot frames are far smaller.
const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The first line of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The file format.
    pub ratequeue_backup: u32,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's id.
    pub cluster_id: String,
    /// The start of the backup, in Unix milliseconds.
    pub began_ms: u64,
    /// The groups in the file, in order.
    pub groups: Vec<String>,
    /// The regions that were left out of a partial backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_regions: Vec<String>,
}

impl Manifest {
    /// Creates the manifest for a backup of these groups.
    pub fn new(cluster: &str, cluster_id: &str, began_ms: u64, groups: Vec<String>) -> Self {
        let (cluster, cluster_id) = (cluster.to_owned(), cluster_id.to_owned());
        let missing_regions = Vec::new();
        Self { ratequeue_backup: FORMAT, cluster, cluster_id, began_ms, groups, missing_regions }
    }

    /// Returns the UTC day on which the backup began, counted from 1970-01-01.
    pub fn day(&self) -> i32 {
        i32::try_from(self.began_ms / (24 * 60 * 60 * 1000)).unwrap_or(i32::MAX)
    }

    /// Returns the regions in the file.
    pub fn regions(&self) -> impl Iterator<Item = &str> {
        self.groups.iter().map(String::as_str).filter(|group| *group != GLOBAL)
    }
}

/// An error reading a backup file.
#[derive(Debug, thiserror::Error)]
pub enum Damaged {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("not a backup: the first line is not a manifest")]
    Foreign,
    #[error(
        "the backup has format {0}, but this version reads format {FORMAT}: use a newer version"
    )]
    Newer(u32),
    #[error("checksum mismatch: the file was modified or truncated")]
    Checksum,
}

/// A backup that is being written or read.
#[derive(Debug)]
pub struct BackupFile<F> {
    file: F,
    digest: Digest,
    bytes: u64,
}

/// The digest of all bytes so far.
#[derive(Clone)]
struct Digest(Context);

impl std::fmt::Debug for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Digest")
    }
}

/// A position in a backup being written, to which it can be rewound.
#[derive(Debug)]
pub struct Mark {
    digest: Digest,
    bytes: u64,
}

impl<F> BackupFile<F> {
    fn new(file: F) -> Self {
        Self { file, digest: Digest(Context::new(&SHA256)), bytes: 0 }
    }

    /// Returns the number of bytes written or read.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl<F: Write + Seek> BackupFile<F> {
    /// Starts a file by writing its manifest.
    ///
    /// # Errors
    /// On write errors.
    pub fn create(file: F, manifest: &Manifest) -> io::Result<Self> {
        let mut backup = Self::new(file);
        let mut line = serde_json::to_vec(manifest)?;
        line.push(b'\n');
        backup.write(&line)?;
        Ok(backup)
    }

    /// Returns the current position.
    pub fn mark(&self) -> Mark {
        Mark { digest: self.digest.clone(), bytes: self.bytes }
    }

    /// Rewinds to a mark, discarding everything after it.
    ///
    /// # Errors
    /// If the file cannot seek.
    pub fn rewind(&mut self, to: Mark) -> io::Result<()> {
        self.file.seek(io::SeekFrom::Start(to.bytes))?;
        (self.digest, self.bytes) = (to.digest, to.bytes);
        Ok(())
    }

    /// Appends a frame.
    ///
    /// # Errors
    /// On write errors.
    pub fn push(&mut self, frame: &[u8]) -> io::Result<()> {
        self.write(&framed(frame))
    }

    /// Writes the trailer, and returns the file and its checksum. Readers ignore any bytes after
    /// it.
    ///
    /// # Errors
    /// On write errors.
    pub fn finish(mut self) -> io::Result<(F, String)> {
        self.write(&0_u32.to_le_bytes())?;
        let digest = self.digest.0.finish();
        self.file.write_all(digest.as_ref())?;
        Ok((self.file, checksum(digest.as_ref())))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.count(bytes);
        Ok(())
    }
}

impl<F: BufRead> BackupFile<F> {
    /// Reads a file's manifest.
    ///
    /// # Errors
    /// If the file is not a backup in this format.
    pub fn open(file: F) -> Result<(Self, Manifest), Damaged> {
        let mut backup = Self::new(file);
        let (manifest, _) = backup.manifest()?;
        Ok((backup, manifest))
    }

    /// Reads the manifest, and returns it with its line.
    fn manifest(&mut self) -> Result<(Manifest, Vec<u8>), Damaged> {
        let mut line = Vec::new();
        (&mut self.file).take(MANIFEST_BYTES_MAX).read_until(b'\n', &mut line)?;
        self.count(&line);
        let manifest: Manifest = serde_json::from_slice(&line).map_err(|_| Damaged::Foreign)?;
        if manifest.ratequeue_backup != FORMAT {
            return Err(Damaged::Newer(manifest.ratequeue_backup));
        }
        Ok((manifest, line))
    }

    /// Returns the next frame, which is empty at the end.
    ///
    /// # Errors
    /// If the file is truncated.
    pub fn frame(&mut self) -> io::Result<Bytes> {
        let length = self.read(4)?;
        let length = <[u8; 4]>::try_from(&*length).map_or(0, u32::from_le_bytes);
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > FRAME_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame is too long"));
        }
        self.read(length)
    }

    /// Reads to the end, and verifies and returns the checksum.
    ///
    /// # Errors
    /// [`Damaged::Checksum`].
    pub fn verify(mut self) -> Result<String, Damaged> {
        while !self.frame()?.is_empty() {}
        let mut stored = [0; SHA256_OUTPUT_LEN];
        self.file.read_exact(&mut stored)?;
        let digest = self.digest.0.finish();
        if digest.as_ref() == stored { Ok(checksum(&stored)) } else { Err(Damaged::Checksum) }
    }

    fn read(&mut self, length: usize) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        let limit = u64::try_from(length).unwrap_or(u64::MAX);
        (&mut self.file).take(limit).read_to_end(&mut bytes)?;
        if bytes.len() < length {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file is truncated"));
        }
        self.count(&bytes);
        Ok(bytes.into())
    }
}

impl<F> BackupFile<F> {
    fn count(&mut self, bytes: &[u8]) {
        self.digest.0.update(bytes);
        self.bytes = self.bytes.saturating_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
    }
}

/// An error copying a backup.
#[derive(Debug)]
pub enum CopyError {
    /// The source is unreadable or is not a backup.
    Read(Damaged),
    /// The copy cannot be written.
    Write(io::Error),
}

/// Copies a backup up to its trailer, without verifying its contents. Other data is rejected after
/// its first line, however long it is.
///
/// # Errors
/// [`CopyError`].
pub fn copy(from: impl BufRead, mut to: impl Write) -> Result<(), CopyError> {
    let unreadable = |error: io::Error| CopyError::Read(error.into());
    let mut backup = BackupFile::new(from);
    let (_, line) = backup.manifest().map_err(CopyError::Read)?;
    to.write_all(&line).map_err(CopyError::Write)?;
    loop {
        let frame = backup.frame().map_err(unreadable)?;
        to.write_all(&framed(&frame)).map_err(CopyError::Write)?;
        if frame.is_empty() {
            let digest = backup.read(SHA256_OUTPUT_LEN).map_err(unreadable)?;
            return to.write_all(&digest).map_err(CopyError::Write);
        }
    }
}

/// Returns the manifest of a file, without verifying the rest.
///
/// # Errors
/// If the file is not a backup in this format.
pub fn manifest_of(path: &Path) -> Result<Manifest, Damaged> {
    BackupFile::open(BufReader::new(File::open(path)?)).map(|(_, manifest)| manifest)
}

/// Adds the length prefix to a frame.
pub fn framed(frame: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(frame.len() + 4);
    // Frames are far below 4 GiB.
    bytes.put_u32_le(u32::try_from(frame.len()).unwrap_or(u32::MAX));
    bytes.put_slice(frame);
    bytes.freeze()
}

/// Returns the checksum stored at the end of a file, without verifying it.
///
/// # Errors
/// On read errors.
pub fn checksum_of(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut stored = [0; SHA256_OUTPUT_LEN];
    let length = file.metadata()?.len();
    file.seek(io::SeekFrom::Start(length.saturating_sub(SHA256_OUTPUT_LEN as u64)))?;
    file.read_exact(&mut stored)?;
    Ok(checksum(&stored))
}

/// Formats a prefix of the digest that is long enough to distinguish backups.
fn checksum(digest: &[u8]) -> String {
    digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// Splits a byte stream into frames.
#[derive(Debug, Default)]
pub struct Splitter(BytesMut);

impl Splitter {
    /// Appends bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Returns the next complete frame.
    pub fn pop(&mut self) -> Option<Bytes> {
        let length = self.0.first_chunk::<4>().map(|length| u32::from_le_bytes(*length))?;
        let end = usize::try_from(length).ok()?.checked_add(4)?;
        if self.0.len() < end {
            return None;
        }
        let mut frame = self.0.split_to(end).freeze();
        Some(frame.split_off(4))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn manifest() -> Manifest {
        Manifest::new("demo", "00", 7, vec!["eu".to_owned(), "global".to_owned()])
    }

    fn written() -> (Vec<u8>, String) {
        let mut backup = BackupFile::create(Cursor::new(Vec::new()), &manifest()).unwrap();
        backup.push(b"one").unwrap();
        let mark = backup.mark();
        backup.push(b"discarded, and longer than the next").unwrap();
        backup.rewind(mark).unwrap();
        backup.push(b"two").unwrap();
        let (file, checksum) = backup.finish().unwrap();
        (file.into_inner(), checksum)
    }

    #[test]
    fn reads_back_the_frames_that_were_kept() {
        let (bytes, checksum) = written();
        let (mut backup, read) = BackupFile::open(&*bytes).unwrap();
        assert_eq!(read, manifest());
        assert_eq!(backup.frame().unwrap(), &b"one"[..]);
        assert_eq!(backup.frame().unwrap(), &b"two"[..]);
        assert_eq!(backup.verify().unwrap(), checksum);

        let mut splitter = Splitter::default();
        let mut frames = Vec::new();
        for byte in [framed(b"one"), framed(b"two")].concat() {
            splitter.push(&[byte]);
            frames.extend(splitter.pop());
        }
        assert_eq!(frames, [&b"one"[..], &b"two"[..]]);
    }

    #[test]
    fn detects_any_changed_byte_and_truncation() {
        let (bytes, _) = written();
        // Rewinding leaves bytes after the trailer.
        let end = bytes.len();
        let verify = |bytes: &[u8]| BackupFile::open(bytes).and_then(|(backup, _)| backup.verify());
        let intact = (1..=end).find(|end| verify(&bytes[..*end]).is_ok()).unwrap();
        assert!(verify(&bytes[..intact - 1]).is_err());
        for at in 0..intact {
            let mut changed = bytes[..intact].to_vec();
            changed[at] ^= 1;
            assert!(verify(&changed).is_err(), "byte {at}");
        }
    }
}
