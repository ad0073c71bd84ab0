//! Writes a backup's frames, shows the progress, and summarizes the result.

use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::destination::{Destination, write_error};
use crate::backup::{BackupFile, Manifest, Mark};
use crate::exit::Failed;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// A backup that is being written.
#[derive(Debug)]
pub struct Writer {
    file: BackupFile<Destination>,
    path: PathBuf,
    can_rewind: bool,
    manifest: Manifest,
    records: u64,
    progress: Progress,
}

/// A position in the backup.
#[derive(Debug)]
pub struct Position {
    mark: Mark,
    bytes: u64,
    records: u64,
}

/// The summary of a finished backup.
#[derive(Debug, Serialize)]
pub struct Summary {
    file: PathBuf,
    cluster: String,
    groups: Vec<String>,
    missing_regions: Vec<String>,
    records: u64,
    bytes: u64,
    checksum: String,
}

impl Writer {
    /// Starts a backup by writing its manifest.
    pub fn create(destination: Destination, manifest: Manifest) -> Result<Self, Failed> {
        let (path, can_rewind) = (destination.path().to_owned(), destination.can_rewind());
        let file = BackupFile::create(destination, &manifest);
        let file = file.map_err(|error| write_error(&path, &error))?;
        Ok(Self { file, path, can_rewind, manifest, records: 0, progress: Progress::default() })
    }

    /// Appends a frame of `group` that holds this many records.
    pub fn push(&mut self, group: &str, frame: &[u8], records: usize) -> Result<(), Failed> {
        self.file.push(frame).map_err(|error| write_error(&self.path, &error))?;
        self.records = self.records.saturating_add(u64::try_from(records).unwrap_or(u64::MAX));
        self.progress.show(group, self.records, self.file.bytes());
        Ok(())
    }

    pub fn position(&self) -> Position {
        Position { mark: self.file.mark(), bytes: self.file.bytes(), records: self.records }
    }

    /// Discards everything after a position. Returns false if it has already gone to a stream.
    pub fn rewind(&mut self, to: Position) -> Result<bool, Failed> {
        if to.bytes == self.file.bytes() {
            return Ok(true);
        }
        if self.can_rewind {
            self.file.rewind(to.mark).map_err(|error| write_error(&self.path, &error))?;
            self.records = to.records;
        }
        Ok(self.can_rewind)
    }

    /// Writes the trailer and completes the output.
    pub fn finish(self) -> Result<Summary, Failed> {
        let Self { file, path, manifest, records, .. } = self;
        let bytes = file.bytes();
        let finished = file
            .finish()
            .and_then(|(destination, checksum)| destination.finish().map(|()| checksum));
        let checksum = finished.map_err(|error| write_error(&path, &error))?;
        let Manifest { cluster, groups, missing_regions, .. } = manifest;
        Ok(Summary { file: path, cluster, groups, missing_regions, records, bytes, checksum })
    }
}

impl Summary {
    pub fn line(&self) -> String {
        let missing = match self.missing_regions.as_slice() {
            [] => String::new(),
            regions => format!(" (without {})", regions.join(" ")),
        };
        format!(
            "{}: cluster {}, groups {}{missing}, {} records, {}, checksum {}\n",
            self.file.display(),
            self.cluster,
            self.groups.join(" "),
            self.records,
            megabytes(self.bytes),
            self.checksum
        )
    }
}

fn megabytes(bytes: u64) -> String {
    let tenths = bytes.div_ceil(100_000);
    format!("{}.{} MB", tenths / 10, tenths % 10)
}

/// A progress line, shown only on a terminal and erased when dropped.
#[derive(Debug, Default)]
struct Progress {
    shown: Option<Instant>,
}

impl Progress {
    fn show(&mut self, group: &str, records: u64, bytes: u64) {
        let is_due = self.shown.is_none_or(|shown| shown.elapsed() > PROGRESS_INTERVAL);
        if is_due && std::io::stderr().is_terminal() {
            self.shown = Some(Instant::now());
            let size = megabytes(bytes);
            let _ = write!(std::io::stderr(), "\r\x1b[K{group}: {records} records, {size}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
