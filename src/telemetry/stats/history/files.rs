//! The files of the history: one for each group, tier and page. All functions block on the disk.
//!
//! ```text
//!  <group>.<step in seconds>.<page>:  | "RQH1" | crc32c of the entries | entries, in postcard |
//! ```

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::PathBuf;

use super::series::Tier;
use super::table::PageEntry;
use crate::telemetry::stats::Stats;

const MAGIC: &[u8] = b"RQH1";
/// Maximum size of a file. 2,000 resources with 16 limits and the highest values need less.
const FILE_BYTES_MAX: u64 = 128 << 20;
/// The free space that a write leaves above the disk reserve. A node that was full accepts work again
/// at half of it.
const MARGIN_BYTES: u64 = 32 << 20;
/// Maximum number of files of future pages that are kept: all those of a node's two groups.
const LATER_FILES_MAX: usize = 2 * 39;
const TEMPORARY: &str = "next.tmp";

/// The file of one page.
struct PageFile<'a> {
    name: OsString,
    group: &'a str,
    tier: Tier,
    page: u64,
}

/// Lists the files that are retained at a time, with the finest tier and the newest page first.
fn retained(groups: &[String], now_s: u64) -> Vec<PageFile<'_>> {
    let mut files = Vec::new();
    for tier in Tier::ALL {
        for page in tier.pages(now_s).rev() {
            files.extend(groups.iter().map(|group| {
                let name = format!("{group}.{}.{page}", tier.step_s).into();
                PageFile { name, group, tier, page }
            }));
        }
    }
    files
}

/// Returns true if a file has a page that begins after this time.
fn is_later(name: &OsStr, now_s: u64) -> bool {
    let mut numbers =
        name.to_str().unwrap_or_default().rsplit('.').map(|it| it.parse::<u64>().ok());
    let (page, step_s) = (numbers.next().flatten(), numbers.next().flatten());
    Tier::ALL.iter().any(|tier| Some(tier.step_s) == step_s && page > Some(tier.page_of(now_s)))
}

/// The directory of a node's history.
#[derive(Debug)]
pub(super) struct Files {
    dir: PathBuf,
    /// The Unix second before which everything is saved, or `None` until the files are loaded.
    saved_s: Option<u64>,
}

impl Files {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, saved_s: None }
    }

    /// Loads the files on the first call, and returns the Unix second before which all is saved.
    pub fn load(&mut self, stats: &Stats, groups: &[String]) -> io::Result<u64> {
        if let Some(saved_s) = self.saved_s {
            return Ok(saved_s);
        }
        let (present, start_s) = (self.list()?, stats.start_s);
        if present.is_empty() {
            tracing::info!(dir = %self.dir.display(), "no history files: the time series start now");
        }
        for file in retained(groups, start_s).iter().filter(|file| present.contains(&file.name)) {
            let entries = self.read(file).unwrap_or_else(|error| {
                let path = self.dir.join(&file.name);
                tracing::warn!(path = %path.display(), %error, "discarded a history file");
                // An error of the system may pass. A file that stays is overwritten or expires.
                if error.raw_os_error().is_none() {
                    let _ = fs::remove_file(path);
                }
                Vec::new()
            });
            for entry in entries {
                stats.of(file.group, |group| group.history.restore(file.tier, entry, start_s));
            }
        }
        Ok(*self.saved_s.insert(start_s))
    }

    /// Writes the pages that have changed or lack a file, and deletes expired files. Deletes all files
    /// if the free space is below the reserve.
    pub fn save(&mut self, stats: &Stats, groups: &[String], reserve_bytes: u64) -> io::Result<()> {
        let (saved_s, now_s) = (self.load(stats, groups)?, stats.sampled_s());
        let (present, files) = (self.list()?, retained(groups, now_s));
        let is_full = self.free_bytes()? < reserve_bytes;
        // This clock may be behind. Their number is bounded, because another may have been ahead.
        let later = present.iter().filter(|name| is_later(name, now_s)).take(LATER_FILES_MAX);
        let kept: BTreeSet<_> = later.chain(files.iter().map(|file| &file.name)).collect();
        for name in &present {
            if is_full || !kept.contains(name) {
                // The next save tries again.
                let _ = fs::remove_file(self.dir.join(name));
            }
        }

        // The long tiers come first, in case a shutdown does not wait for the rest.
        for file @ PageFile { name, group, tier, page } in files.iter().rev() {
            if *page >= tier.page_of(saved_s) || !present.contains(name) {
                let entries = stats.of(group, |group| group.history.page(*tier, *page));
                if !entries.is_empty() {
                    self.write(file, &entries, reserve_bytes)?;
                }
            }
        }
        self.saved_s = Some(now_s);
        Ok(())
    }

    fn free_bytes(&self) -> io::Result<u64> {
        ratequeue_storage::free_bytes(self.dir.parent().unwrap_or(&self.dir))
    }

    fn list(&self) -> io::Result<BTreeSet<OsString>> {
        let mut names = BTreeSet::new();
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(names),
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                names.insert(entry.file_name());
            }
        }
        Ok(names)
    }

    fn read(&self, file: &PageFile<'_>) -> io::Result<Vec<PageEntry>> {
        let mut bytes = Vec::new();
        File::open(self.dir.join(&file.name))?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        let parts = bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk);
        let (checksum, payload) = parts.ok_or_else(|| io::Error::other("unknown format"))?;
        if crc32c::crc32c(payload) != u32::from_le_bytes(*checksum) {
            return Err(io::Error::other("checksum mismatch"));
        }
        let entries: Vec<PageEntry> = postcard::from_bytes(payload).map_err(io::Error::other)?;
        if entries.iter().flat_map(|entry| &entry.chunks).any(|chunk| chunk.page != file.page) {
            return Err(io::Error::other("the content belongs to another file name"));
        }
        Ok(entries)
    }

    fn write(
        &self,
        file: &PageFile<'_>,
        entries: &[PageEntry],
        reserve_bytes: u64,
    ) -> io::Result<()> {
        let payload = postcard::to_stdvec(entries).map_err(io::Error::other)?;
        if self.free_bytes()?.saturating_sub(reserve_bytes) < payload.len() as u64 + MARGIN_BYTES {
            return Err(io::Error::new(ErrorKind::StorageFull, "the disk is nearly full"));
        }
        if !self.dir.try_exists()? {
            fs::create_dir(&self.dir)?;
        }
        let temporary = self.dir.join(TEMPORARY);
        let mut output = File::create(&temporary)?;
        output.write_all(&[MAGIC, &crc32c::crc32c(&payload).to_le_bytes()].concat())?;
        output.write_all(&payload)?;
        // A power cut may cost the minutes in a short page, but not the days in a long one.
        if file.tier.is_long() {
            output.sync_data()?;
        }
        fs::rename(temporary, self.dir.join(&file.name))
    }
}
