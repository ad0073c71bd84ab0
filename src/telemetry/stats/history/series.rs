//! The time series of one resource, at four resolutions. Times are Unix seconds.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use ratequeue_limiter::{NamePattern, ResourceUsage};

use super::bucket::Bucket;
use super::chunk::{self, Chunk, PAGE_BUCKETS};
use crate::telemetry::stats::activity::Second;
use crate::telemetry::stats::histogram::Histogram;

/// A resolution, and the time for which it is retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tier {
    pub step_s: u64,
    pub retention_s: u64,
}

impl Tier {
    pub const SECONDS: Self = Self { step_s: 1, retention_s: 15 * 60 };
    pub const TEN_SECONDS: Self = Self { step_s: 10, retention_s: 6 * 3_600 };
    pub const FIVE_MINUTES: Self = Self { step_s: 300, retention_s: 86_400 };
    pub const HOURS: Self = Self { step_s: 3_600, retention_s: 30 * 86_400 };
    pub(super) const ALL: [Self; 4] =
        [Self::SECONDS, Self::TEN_SECONDS, Self::FIVE_MINUTES, Self::HOURS];

    /// Returns the finest tier that covers a range.
    pub fn covering(range_s: u64) -> Self {
        Self::ALL.into_iter().find(|tier| range_s <= tier.retention_s).unwrap_or(Self::HOURS)
    }

    /// Returns true for the tiers of a day or more.
    pub fn is_long(self) -> bool {
        self.step_s > Self::TEN_SECONDS.step_s
    }

    pub(super) fn page_of(self, second: u64) -> u64 {
        second / self.step_s / PAGE_BUCKETS
    }

    /// Returns the pages that are retained at a time.
    pub(super) fn pages(self, now_s: u64) -> RangeInclusive<u64> {
        self.page_of(now_s.saturating_sub(self.retention_s))..=self.page_of(now_s)
    }
}

/// The buckets of one tier. A bucket that spans a restart is stored in parts, which readers combine.
#[derive(Debug, Default)]
struct Track {
    /// Oldest first.
    chunks: Vec<Chunk>,
    /// The number of the bucket that is still being summed in `sum` and `waits`.
    open: Option<u64>,
    sum: Bucket,
    waits: Histogram,
}

impl Track {
    fn add(&mut self, number: u64, second: &Bucket, waits: &Histogram) {
        if let Some(complete) = self.open.replace(number).filter(|open| *open != number) {
            self.close(complete);
        }
        self.sum.extend(second);
        self.waits.add(waits);
    }

    fn close(&mut self, number: u64) {
        self.sum.set_waits(&std::mem::take(&mut self.waits));
        chunk::append(&mut self.chunks, number, &self.sum);
        self.sum.values.fill(0);
        self.sum.fills.fill(Default::default());
    }

    fn copy(&self, pages: &RangeInclusive<u64>) -> Vec<Chunk> {
        let chunks = self.chunks.iter().filter(|chunk| pages.contains(&chunk.page));
        let mut chunks = chunks.cloned().collect();
        if let Some(open) = self.open.filter(|open| pages.contains(&(open / PAGE_BUCKETS))) {
            let mut bucket = self.sum.clone();
            bucket.set_waits(&self.waits);
            chunk::append(&mut chunks, open, &bucket);
        }
        chunks
    }
}

/// The series of one resource, or the total of a group.
#[derive(Debug, Default)]
pub(super) struct Series {
    /// In the order of [`Tier::ALL`].
    tracks: [Track; 4],
    /// The last recorded second, without its waits.
    pub newest: Bucket,
    /// The newest number of waiters that also wait for an earlier resource of their pool.
    pub duplicates: u64,
    /// The `match` of the template, for an instance that is not pinned.
    pub template: Option<NamePattern>,
    /// The resource was deleted or evicted, and has not been used since.
    pub is_gone: bool,
}

impl Series {
    /// Adds a finished second, with the usage at its end and the activity within it.
    pub fn add(&mut self, second: u64, usage: &ResourceUsage, happened: Option<&Second>) {
        let quiet = Second::default();
        let Second { counts, waits, .. } = happened.unwrap_or(&quiet);
        self.duplicates = usage.queue_duplicates;
        self.newest.set_second(usage, counts);
        for (tier, track) in Tier::ALL.iter().zip(&mut self.tracks) {
            track.add(second / tier.step_s, &self.newest, waits);
        }
    }

    /// Frees the pages that are no longer retained.
    pub fn expire(&mut self, now_s: u64) {
        for (tier, track) in Tier::ALL.iter().zip(&mut self.tracks) {
            if let Some(complete) = track.open.take_if(|open| *open < now_s / tier.step_s) {
                track.close(complete);
            }
            let first = *tier.pages(now_s).start();
            track.chunks.retain(|chunk| chunk.page >= first);
        }
    }

    /// Returns the encoded size of the long tiers. Equal buckets are stored once, so this measures how
    /// much has happened in the last days, and it survives a restart.
    pub fn weight(&self) -> usize {
        let long = Tier::ALL.iter().zip(&self.tracks).filter(|(tier, _)| tier.is_long());
        long.flat_map(|(_, track)| &track.chunks).map(Chunk::bytes).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.tracks.iter().all(|track| track.chunks.is_empty() && track.open.is_none())
    }

    /// Copies some pages of a tier, including its open bucket.
    pub fn copy(&self, tier: Tier, pages: &RangeInclusive<u64>) -> Vec<Chunk> {
        let track = Tier::ALL.iter().zip(&self.tracks).find(|(of, _)| **of == tier);
        track.map(|(_, track)| track.copy(pages)).unwrap_or_default()
    }

    /// Inserts a page from before `start_s`, the start of this process. Newer pages must come first.
    pub fn restore(&mut self, tier: Tier, mut chunks: Vec<Chunk>, start_s: u64) {
        let page = tier.page_of(start_s);
        if chunks.iter().any(|chunk| chunk.page == page) {
            // Joins the parts that earlier restarts have left. If the clock was set back, it also
            // drops the buckets that this process will record again.
            let numbers = page * PAGE_BUCKETS..start_s / tier.step_s + 1;
            for (bucket, number) in
                buckets(&std::mem::take(&mut chunks), &numbers).iter().zip(numbers)
            {
                bucket.iter().for_each(|bucket| chunk::append(&mut chunks, number, bucket));
            }
        }
        let track = Tier::ALL.iter().zip(&mut self.tracks).find(|(of, _)| **of == tier);
        let Some((_, track)) = track else { return };
        track.chunks.reserve_exact(chunks.len());
        for mut chunk in chunks.into_iter().rev() {
            if let Some(next) = track.chunks.first().filter(|next| next.limits == chunk.limits) {
                chunk.limits = Arc::clone(&next.limits);
            }
            track.chunks.insert(0, chunk);
        }
    }
}

/// Decodes the buckets with these numbers. A gap is `None`.
pub(super) fn buckets(chunks: &[Chunk], numbers: &Range<u64>) -> Vec<Option<Bucket>> {
    let mut buckets: Vec<Option<Bucket>> = numbers.clone().map(|_| None).collect();
    for chunk in chunks {
        chunk.for_each_run(|run, part| {
            for offset in run.filter_map(|number| number.checked_sub(numbers.start)) {
                if let Some(bucket) =
                    usize::try_from(offset).ok().and_then(|at| buckets.get_mut(at))
                {
                    bucket.get_or_insert_default().extend(part);
                }
            }
        });
    }
    buckets
}
