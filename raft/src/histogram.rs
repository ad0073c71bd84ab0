//! A concurrent histogram. Recording takes two atomic additions, so it is cheap enough for every
//! command.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Bucket bounds for latencies, in microseconds.
pub(crate) const TIMES_US: &[u64] = &[
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000,
];

/// Counts values by bucket.
#[derive(Debug)]
pub struct AtomicHistogram {
    /// The inclusive upper bound of each bucket except the last, which is unbounded.
    bounds: &'static [u64],
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
}

/// A snapshot of a histogram.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistogramCounts {
    /// Each bound with the number of values at or below it.
    pub up_to: Vec<(u64, u64)>,
    /// The number of values.
    pub count: u64,
    /// Their sum.
    pub sum: u64,
}

impl AtomicHistogram {
    /// Creates a histogram with these ascending bounds and an overflow bucket.
    #[must_use]
    pub fn new(bounds: &'static [u64]) -> Self {
        debug_assert!(bounds.is_sorted(), "bounds must be sorted for binary search");
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds, counts, sum: AtomicU64::new(0) }
    }

    /// Records a value.
    pub fn record(&self, value: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        if let Some(count) = self.counts.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Records the microseconds between two instants.
    pub fn record_time(&self, since: Instant, until: Instant) {
        let took = until.saturating_duration_since(since);
        self.record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns a snapshot. A concurrently recorded value may be missing from the sum.
    #[must_use]
    pub fn counts(&self) -> HistogramCounts {
        let mut count = 0;
        let mut below = self.counts.iter().map(|n| {
            count += n.load(Ordering::Relaxed);
            count
        });

        let up_to = self.bounds.iter().copied().zip(below.by_ref()).collect();
        below.for_each(drop);
        HistogramCounts { up_to, count, sum: self.sum.load(Ordering::Relaxed) }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn bucket_counts_are_cumulative_and_include_their_bound() {
        let histogram = AtomicHistogram::new(&[1, 10, 100]);
        for value in [0, 1, 2, 10, 11, 100, 101, 5_000] {
            histogram.record(value);
        }
        let counts = histogram.counts();
        assert_eq!(counts.up_to, [(1, 2), (10, 4), (100, 6)]);
        assert_eq!((counts.count, counts.sum), (8, 5_225));
    }

    #[test]
    fn a_negative_duration_is_recorded_as_zero() {
        let histogram = AtomicHistogram::new(TIMES_US);
        let now = Instant::now();
        histogram.record_time(now + Duration::from_secs(1), now);
        histogram.record_time(now, now + Duration::from_millis(3));
        assert_eq!((histogram.counts().count, histogram.counts().sum), (2, 3_000));
    }
}
