//! A concurrent histogram of whole numbers.

use std::time::Instant;

use prometheus::core::Metric;
use prometheus::{Histogram, HistogramOpts};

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
    values: Histogram,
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

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the library counts in floating point, which is exact up to 2^53"
)]
impl AtomicHistogram {
    /// Creates a histogram with these bounds and an overflow bucket.
    ///
    /// # Panics
    /// The bounds do not ascend.
    #[must_use]
    #[expect(clippy::expect_used, reason = "all bounds are constants")]
    pub fn new(bounds: &'static [u64]) -> Self {
        let buckets = bounds.iter().map(|bound| *bound as f64).collect();
        let options = HistogramOpts::new("values", "Never exported by this name").buckets(buckets);
        Self { bounds, values: Histogram::with_opts(options).expect("the bounds ascend") }
    }

    /// Records a value.
    pub fn record(&self, value: u64) {
        self.values.observe(value as f64);
    }

    /// Records the microseconds between two instants.
    pub fn record_time(&self, since: Instant, until: Instant) {
        let took = until.saturating_duration_since(since);
        self.record(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns a snapshot.
    #[must_use]
    pub fn counts(&self) -> HistogramCounts {
        let metric = self.values.metric();
        let values = metric.get_histogram();
        let counts = values.get_bucket().iter().map(|bucket| bucket.cumulative_count());
        HistogramCounts {
            up_to: self.bounds.iter().copied().zip(counts).collect(),
            count: values.get_sample_count(),
            sum: values.get_sample_sum() as u64,
        }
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
