//! A sparse log-linear histogram of wait times.
//!
//! Values below 16 ms have their own bucket; above that, each doubling has 8. A percentile is the
//! upper bound of its bucket, so it is never too low and at most an eighth too high. Only used
//! buckets take memory, 8 bytes each. Library histograms allocate several KiB up front, and a node
//! may hold 100,000 of these.

/// log2 of the number of buckets per doubling.
const STEPS_LOG2: u32 = 3;
/// Values below this are exact.
const EXACT_BELOW: u32 = 1 << (STEPS_LOG2 + 1);

/// Counts by bucket.
#[derive(Debug, Default)]
pub(super) struct Histogram {
    /// Sorted by bucket. A 32-bit value needs at most 240.
    buckets: Vec<(u8, u32)>,
}

/// Returns the bucket of a value, saturating at 49 days.
fn bucket(ms: u64) -> u8 {
    let ms = u32::try_from(ms).unwrap_or(u32::MAX);
    let doublings = ms.checked_ilog2().unwrap_or_default().saturating_sub(STEPS_LOG2);
    let bucket = (doublings << STEPS_LOG2) + (ms >> doublings);
    u8::try_from(bucket).unwrap_or(u8::MAX)
}

/// Returns the upper bound of a bucket.
fn highest(bucket: u8) -> u64 {
    let bucket = u32::from(bucket);
    if bucket < EXACT_BELOW {
        return u64::from(bucket);
    }
    let doublings = (bucket >> STEPS_LOG2) - 1;
    let step = bucket - (doublings << STEPS_LOG2);
    (u64::from(step + 1) << doublings) - 1
}

impl Histogram {
    pub(super) fn record(&mut self, ms: u64) {
        self.count(bucket(ms), 1);
    }

    pub(super) fn add(&mut self, other: &Self) {
        other.buckets.iter().for_each(|(bucket, n)| self.count(*bucket, *n));
    }

    fn count(&mut self, bucket: u8, n: u32) {
        match self.buckets.binary_search_by_key(&bucket, |(bucket, _)| *bucket) {
            Ok(at) => {
                if let Some((_, count)) = self.buckets.get_mut(at) {
                    *count = count.saturating_add(n);
                }
            }
            Err(at) => self.buckets.insert(at, (bucket, n)),
        }
        debug_assert!(self.buckets.is_sorted(), "buckets are found by a binary search");
    }

    /// Returns a percentile, or `None` if the histogram is empty.
    pub(super) fn percentile(&self, percent: u64) -> Option<u64> {
        let total: u64 = self.buckets.iter().map(|(_, n)| u64::from(*n)).sum();
        let rank = (total * percent).div_ceil(100).max(1);
        let mut below = 0;
        let found = self.buckets.iter().find(|(_, n)| {
            below += u64::from(*n);
            below >= rank
        });
        found.map(|(bucket, _)| highest(*bucket))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_follow_one_another_without_a_gap() {
        let mut last = None;
        for value in 0..100_000_u64 {
            let now = bucket(value);
            assert!(last.is_none_or(|last| now == last || now == last + 1), "{value}");
            assert!(
                highest(now) >= value && highest(now) - value <= value / 8,
                "{value}: {}",
                highest(now)
            );
            last = Some(now);
        }
        assert_eq!(bucket(u64::MAX), 239);
        assert_eq!(highest(239), u64::from(u32::MAX));
    }

    #[test]
    fn percentiles_are_at_most_an_eighth_too_high() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(50), None);
        histogram.record(7);
        assert_eq!(histogram.percentile(99), Some(7));
        (1..=1_000).for_each(|ms| histogram.record(ms));
        assert_eq!(
            [50, 90, 99].map(|percent| histogram.percentile(percent)),
            [Some(511), Some(959), Some(1_023)]
        );
    }

    #[test]
    fn memory_is_bounded_for_any_values() {
        let mut histogram = Histogram::default();
        (0..10_000).for_each(|n| histogram.record(n * n * n));
        assert!(histogram.buckets.len() <= 240, "{}", histogram.buckets.len());
        assert_eq!(size_of::<(u8, u32)>(), 8);
    }
}
