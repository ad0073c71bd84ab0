//! Series as they are asked for: of which resources, over which time.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ratequeue_api::series::ResourceSeries;
use ratequeue_limiter::{NamePattern, ResourceName};

use super::Stats;
use super::series::{Bucket, COARSE_STEP_S, Series, Track};

/// Which series are asked for.
#[derive(Debug, Clone)]
pub struct RangeQuery {
    /// Of these resources; the first ones in the order of `sort` when empty.
    pub names: BTreeSet<ResourceName>,
    /// Only names that one of these covers, and no total; all when absent.
    pub readable: Option<Vec<NamePattern>>,
    pub sort: SortBy,
    /// Resources at most.
    pub max: usize,
    /// Coarse buckets instead of fine ones.
    pub coarse: bool,
    /// Buckets at most.
    pub buckets: usize,
}

impl RangeQuery {
    /// Whether whoever asks may see a resource.
    pub fn is_readable(&self, name: &ResourceName) -> bool {
        let covers = |pattern: &NamePattern| pattern.covers(name.as_str());
        self.readable.as_ref().is_none_or(|patterns| patterns.iter().any(covers))
    }
}

/// What comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SortBy {
    QueueDepth,
    Held,
    Granted,
    Rejected,
    Utilization,
    Name,
}

impl SortBy {
    /// How high a resource stands, by what it did in the last coarse bucket and how it is.
    fn rank(self, series: &Series) -> u64 {
        let last = series.fine.buckets.iter().rev();
        let mut last = last.take(usize::try_from(COARSE_STEP_S).unwrap_or(usize::MAX));
        let newest = series.fine.buckets.back();
        let utilization = series.fine.utilization.iter().filter_map(|(_, row)| row.back());
        match self {
            Self::QueueDepth => newest.map_or(0, |bucket| u64::from(bucket.queue_depth)),
            Self::Held => newest.map_or(0, |bucket| u64::from(bucket.held)),
            Self::Granted => last.by_ref().map(|bucket| u64::from(bucket.granted)).sum(),
            Self::Rejected => last.by_ref().map(|bucket| u64::from(bucket.rejected)).sum(),
            Self::Utilization => utilization.copied().max().map_or(0, u64::from),
            Self::Name => 0,
        }
    }
}

/// The series of a resource, and where it stands in the order that is asked for.
#[derive(Debug)]
pub struct RankedSeries {
    pub rank: Reverse<u64>,
    pub name: ResourceName,
    pub series: ResourceSeries,
}

impl Stats {
    /// When the last bucket ended that a range may have, in seconds since the start.
    pub fn range_end(&self, coarse: bool) -> u64 {
        let sampled = self.sampled.load(std::sync::atomic::Ordering::Relaxed);
        if coarse { sampled / COARSE_STEP_S * COARSE_STEP_S } else { sampled }
    }

    /// When a second began, in milliseconds since 1970.
    pub fn second_ms(&self, second: u64) -> u64 {
        self.start_ms.saturating_add(second.saturating_mul(1_000))
    }

    /// The series of a group that are asked for, up to the second `end` and in their order, and
    /// those of all of its resources together.
    pub fn range(
        &self,
        group: &str,
        query: &RangeQuery,
        end: u64,
    ) -> (Vec<RankedSeries>, ResourceSeries) {
        self.of(group, |activities| {
            let all = activities.series.iter().filter(|(name, _)| query.is_readable(name));
            let mut chosen: Vec<(Reverse<u64>, &ResourceName, &Series)> = all
                .filter(|(name, _)| query.names.is_empty() || query.names.contains(*name))
                .map(|(name, series)| (Reverse(query.sort.rank(series)), name, series))
                .collect();
            chosen.sort_unstable_by_key(|(rank, name, _)| (*rank, *name));
            chosen.truncate(query.max);

            let shown = chosen.into_iter().map(|(rank, name, series)| {
                let series =
                    ResourceSeries { group: Some(group.to_owned()), ..show(query, series, end) };
                RankedSeries { rank, name: name.clone(), series }
            });
            let unknown = Series::default();
            let total = if query.readable.is_none() { &activities.total_series } else { &unknown };
            (shown.collect(), show(query, total, end))
        })
    }
}

/// Series up to the second `end`: those of a group may be a bucket further than those of the other.
fn show(query: &RangeQuery, series: &Series, end: u64) -> ResourceSeries {
    let (track, step_s): (&Track, u64) =
        if query.coarse { (&series.coarse, COARSE_STEP_S) } else { (&series.fine, 1) };
    let newer = usize::try_from(track.end.saturating_sub(end) / step_s).unwrap_or(usize::MAX);
    let column = |of: fn(&Bucket) -> Option<u32>| -> Vec<Option<u32>> {
        last(query.buckets, newer, track.buckets.iter().map(of))
    };
    let rows = track.utilization.iter().map(|(limit, row)| {
        let parts = row.iter().map(|permille| Some(f64::from(*permille) / 1_000.0));
        (limit.to_string(), last(query.buckets, newer, parts))
    });

    ResourceSeries {
        group: None,
        queue_depth: column(|bucket| Some(bucket.queue_depth)),
        held: column(|bucket| Some(bucket.held)),
        granted: column(|bucket| Some(bucket.granted)),
        released: column(|bucket| Some(bucket.released)),
        rejected: column(|bucket| Some(bucket.rejected)),
        expired: column(|bucket| Some(bucket.expired)),
        wait_p50_ms: column(Bucket::wait_p50_ms),
        wait_p99_ms: column(Bucket::wait_p99_ms),
        utilization: rows.collect(),
    }
}

/// The last `len` values before the `newer` newest, after as many that are not known as are missing.
fn last<T>(
    len: usize,
    newer: usize,
    values: impl DoubleEndedIterator<Item = Option<T>> + ExactSizeIterator,
) -> Vec<Option<T>> {
    let (have, mut row) = (values.len().saturating_sub(newer), Vec::with_capacity(len));
    row.extend((have..len).map(|_| None));
    row.extend(values.take(have).skip(have.saturating_sub(len)));
    row
}

#[cfg(test)]
mod tests {
    use ratequeue_limiter::ResourceUsage;

    use super::*;

    #[test]
    fn what_is_not_known_is_in_front() {
        let row = |len, values: &[u32]| last(len, 0, values.iter().map(|value| Some(*value)));
        assert_eq!(row(3, &[1]), [None, None, Some(1)]);
        assert_eq!(row(2, &[1, 2, 3]), [Some(2), Some(3)]);
        assert_eq!(row(0, &[1]), []);
    }

    #[test]
    fn a_bucket_that_comes_while_they_are_read_is_left_out() {
        let usage = |held| ResourceUsage {
            queue_depth: 0,
            queue_load: 0,
            oldest_wait_ms: 0,
            held,
            limits: Vec::new(),
        };
        let mut series = Series::default();
        (0..20).for_each(|second| series.add(second, &usage(second), None));

        let query = |coarse| RangeQuery {
            names: BTreeSet::new(),
            readable: None,
            sort: SortBy::Name,
            max: 1,
            coarse,
            buckets: 2,
        };

        let held = |coarse, end| show(&query(coarse), &series, end).held;
        assert_eq!(held(false, 20), [Some(18), Some(19)]);
        assert_eq!(held(false, 19), [Some(17), Some(18)]);
        assert_eq!(held(true, 20), [Some(9), Some(19)]);
        assert_eq!(held(true, 10), [None, Some(9)]);
    }
}
