//! The time series of a resource: 1 s buckets for 15 minutes, and 10 s buckets for 6 hours.

use std::collections::VecDeque;

use ratequeue_limiter::{LimitName, ResourceUsage};

use super::activity::{RECENT_S, Second};

/// Range of the fine buckets, in seconds.
pub const FINE_S: u64 = 15 * 60;
/// Length of a coarse bucket, in seconds.
pub const COARSE_STEP_S: u64 = RECENT_S;
/// Range of the coarse buckets, in seconds.
pub const COARSE_S: u64 = 6 * 3_600;
/// Marks an unknown value.
const NONE: u32 = u32::MAX;

/// The gauges at the end of a bucket and the counts within it. Values saturate at 32 bits.
#[derive(Debug, Clone, Copy)]
pub struct Bucket {
    pub queue_depth: u32,
    pub held: u32,
    pub granted: u32,
    pub released: u32,
    pub rejected: u32,
    pub rejected_as_budget: u32,
    pub expired: u32,
    pub timed_out: u32,
    pub throttled: u32,
    pub usage_warnings: u32,
    pub load_reserved: u32,
    pub load_used: u32,
    wait_p50_ms: u32,
    wait_p99_ms: u32,
}

fn saturate(n: u64) -> u32 {
    u32::try_from(n).unwrap_or(NONE - 1).min(NONE - 1)
}

impl Bucket {
    pub fn wait_p50_ms(&self) -> Option<u32> {
        (self.wait_p50_ms != NONE).then_some(self.wait_p50_ms)
    }

    pub fn wait_p99_ms(&self) -> Option<u32> {
        (self.wait_p99_ms != NONE).then_some(self.wait_p99_ms)
    }

    fn new(usage: &ResourceUsage, Second { counts, waits, .. }: &Second) -> Self {
        let percentile = |percent| waits.percentile(percent).map_or(NONE, saturate);
        Self {
            queue_depth: saturate(usage.queue_depth),
            held: saturate(usage.held),
            granted: saturate(counts.granted),
            released: saturate(counts.released),
            rejected: saturate(counts.failed()),
            rejected_as_budget: saturate(counts.rejected_as_budget),
            expired: saturate(counts.expired),
            timed_out: saturate(counts.timed_out),
            throttled: saturate(counts.throttled),
            usage_warnings: saturate(counts.usage_warnings),
            load_reserved: saturate(counts.load_reserved),
            load_used: saturate(counts.load_used),
            wait_p50_ms: percentile(50),
            wait_p99_ms: percentile(99),
        }
    }
}

/// Buckets of one length, the newest last.
#[derive(Debug, Default)]
pub struct Track {
    pub buckets: VecDeque<Bucket>,
    /// The end of the newest bucket, in seconds since the start.
    pub end: u64,
    /// For each limit, its utilization per bucket. A limit that was added later has
    /// a shorter row.
    pub utilization: Vec<(LimitName, VecDeque<Fill>)>,
}

/// The utilization of a limit, in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fill {
    pub of_capacity: u16,
    pub of_quota: u16,
}

impl Track {
    /// Adds the bucket that ends with this second.
    fn push(&mut self, max: u64, second: u64, bucket: Bucket, usage: &ResourceUsage) {
        self.end = second + 1;
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        if self.buckets.len() >= max {
            self.buckets.pop_front();
        }
        self.buckets.push_back(bucket);

        self.utilization.retain(|(name, _)| usage.limits.iter().any(|limit| limit.name == *name));
        for limit in &usage.limits {
            let known = self.utilization.iter_mut().find(|(name, _)| *name == limit.name);
            let fill = Fill {
                of_capacity: thousandths(limit.used, limit.capacity),
                of_quota: thousandths(limit.quota_used, limit.paced_quota()),
            };
            match known {
                Some((_, row)) => {
                    if row.len() >= max {
                        row.pop_front();
                    }
                    row.push_back(fill);
                }
                None => self.utilization.push((limit.name.clone(), [fill].into())),
            }
        }
    }
}

/// Divides in thousandths, rounding up and saturating at about 65.
fn thousandths(part: u64, whole: u64) -> u16 {
    let quotient = (u128::from(part) * 1_000).div_ceil(u128::from(whole.max(1)));
    u16::try_from(quotient).unwrap_or(u16::MAX)
}

/// The series of one resource.
#[derive(Debug, Default)]
pub struct Series {
    pub fine: Track,
    pub coarse: Track,
    /// The newest number of waiters that also wait for an earlier resource of their pool.
    pub duplicates: u64,
    /// The activity since the last coarse bucket.
    since_coarse: Second,
}

impl Series {
    /// Adds a finished second, with the usage at its end and the activity within it.
    pub(super) fn add(&mut self, second: u64, usage: &ResourceUsage, happened: Option<&Second>) {
        self.duplicates = usage.queue_duplicates;
        let quiet = Second::default();
        let happened = happened.unwrap_or(&quiet);
        self.fine.push(FINE_S, second, Bucket::new(usage, happened), usage);
        self.since_coarse.add(happened);

        if (second + 1).is_multiple_of(COARSE_STEP_S) {
            let happened = std::mem::take(&mut self.since_coarse);
            let bucket = Bucket::new(usage, &happened);
            self.coarse.push(COARSE_S / COARSE_STEP_S, second, bucket, usage);
        }
    }
}

#[cfg(test)]
mod tests {
    use ratequeue_limiter::{Cost, LimitUsage};

    use super::*;

    fn usage(depth: u64, used: u64) -> ResourceUsage {
        let name = LimitName::new("tpm").unwrap();
        let limit = LimitUsage {
            pace: None,
            pace_cause: None,
            provider_limit: None,
            debited: 0,
            name,
            quota: 10,
            capacity: 10,
            window_ms: None,
            used,
            quota_used: 2 * used,
            reserved: 0,
            remaining: 10 - used,
            next_in_ms: None,
            resets_in_ms: None,
            cost: Cost::Load,
        };
        ResourceUsage { queue_depth: depth, held: 1, limits: vec![limit], ..Default::default() }
    }

    #[test]
    fn seconds_roll_up_into_coarse_buckets_and_old_ones_expire() {
        let mut series = Series::default();
        for second in 0..COARSE_S + 100 {
            let mut happened = Second::default();
            happened.counts.granted = 2;
            happened.waits.record(second % 10);
            series.add(second, &usage(second, 4), Some(&happened));
        }
        assert_eq!(series.fine.buckets.len() as u64, FINE_S);
        assert_eq!(series.coarse.buckets.len() as u64, COARSE_S / COARSE_STEP_S);
        let (fine, coarse) =
            (series.fine.buckets.back().unwrap(), series.coarse.buckets.back().unwrap());
        assert_eq!((fine.granted, coarse.granted), (2, 20));
        assert_eq!((fine.queue_depth, coarse.queue_depth), (21_699, 21_699));
        assert_eq!((fine.wait_p50_ms(), coarse.wait_p50_ms()), (Some(9), Some(4)));
        assert_eq!(
            series.fine.utilization[0].1.back(),
            Some(&Fill { of_capacity: 400, of_quota: 800 })
        );
        assert_eq!(series.fine.utilization[0].1.len() as u64, FINE_S);
    }

    #[test]
    fn a_removed_limit_loses_its_series_and_unknown_values_are_none() {
        let mut series = Series::default();
        series.add(0, &usage(0, 1), None);
        assert_eq!(series.fine.buckets[0].wait_p99_ms(), None);
        let bare = ResourceUsage { limits: Vec::new(), ..usage(0, 1) };
        series.add(1, &bare, None);
        assert!(series.fine.utilization.is_empty());
        assert_eq!(thousandths(1, 3), 334);
        assert_eq!(thousandths(u64::MAX, 1), u16::MAX);
        assert_eq!(size_of::<Bucket>(), 56);
    }
}
