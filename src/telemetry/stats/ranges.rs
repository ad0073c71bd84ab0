//! Queries over the time series.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ratequeue_api::detail::ResourceSeriesDetail;
use ratequeue_api::series::ResourceSeries;
use ratequeue_limiter::{NamePattern, ResourceName};

use super::Stats;
use super::series::{Bucket, COARSE_STEP_S, Fill, Series, Track};

/// Selects resources and a time range.
#[derive(Debug, Clone)]
pub struct RangeQuery {
    /// Empty means the first resources in `sort` order.
    pub names: BTreeSet<ResourceName>,
    /// If set, only names that match one of these patterns, and no total.
    pub readable: Option<Vec<NamePattern>>,
    pub sort: SortBy,
    /// Maximum number of resources.
    pub max: usize,
    /// Use coarse buckets.
    pub coarse: bool,
    /// Number of buckets.
    pub buckets: usize,
}

impl RangeQuery {
    /// Returns true if the client may read a resource.
    pub fn is_readable(&self, name: &ResourceName) -> bool {
        let covers = |pattern: &NamePattern| pattern.covers(name.as_str());
        self.readable.as_ref().is_none_or(|patterns| patterns.iter().any(covers))
    }
}

/// The sort order of resources.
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
    /// Ranks a resource by its latest gauge or its last 10 s.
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
            Self::Utilization => {
                utilization.map(|fill| fill.of_capacity).max().map_or(0, u64::from)
            }
            Self::Name => 0,
        }
    }
}

/// The series of a resource with its rank.
#[derive(Debug)]
pub struct RankedSeries {
    pub rank: Reverse<u64>,
    pub name: ResourceName,
    pub series: ResourceSeriesDetail,
}

impl Stats {
    /// Returns the end of the last complete bucket, in seconds since the start.
    pub fn range_end(&self, coarse: bool) -> u64 {
        let sampled = self.sampled.load(std::sync::atomic::Ordering::Relaxed);
        if coarse { sampled / COARSE_STEP_S * COARSE_STEP_S } else { sampled }
    }

    /// Converts seconds since the start to Unix milliseconds.
    pub fn second_ms(&self, second: u64) -> u64 {
        self.start_ms.saturating_add(second.saturating_mul(1_000))
    }

    /// Returns a group's matching series in rank order, and its total, up to the second `end`.
    pub fn range(
        &self,
        group: &str,
        query: &RangeQuery,
        end: u64,
    ) -> (Vec<RankedSeries>, ResourceSeriesDetail) {
        self.of(group, |activities| {
            let all = activities.series.iter().filter(|(name, _)| query.is_readable(name));
            let mut chosen: Vec<(Reverse<u64>, &ResourceName, &Series)> = all
                .filter(|(name, _)| query.names.is_empty() || query.names.contains(*name))
                .map(|(name, series)| (Reverse(query.sort.rank(series)), name, series))
                .collect();
            chosen.sort_unstable_by_key(|(rank, name, _)| (*rank, *name));
            chosen.truncate(query.max);

            let shown = chosen.into_iter().map(|(rank, name, series)| {
                let mut series = render(query, series, end);
                series.group = Some(group.to_owned());
                RankedSeries { rank, name: name.clone(), series }
            });
            let unknown = Series::default();
            let total = if query.readable.is_none() { &activities.total_series } else { &unknown };
            (shown.collect(), render(query, total, end))
        })
    }
}

/// Renders a series up to the second `end`. One group may be sampled a bucket ahead of the other.
fn render(query: &RangeQuery, series: &Series, end: u64) -> ResourceSeriesDetail {
    let (track, step_s): (&Track, u64) =
        if query.coarse { (&series.coarse, COARSE_STEP_S) } else { (&series.fine, 1) };
    let newer = usize::try_from(track.end.saturating_sub(end) / step_s).unwrap_or(usize::MAX);
    let column = |of: fn(&Bucket) -> Option<u32>| -> Vec<Option<u32>> {
        last(query.buckets, newer, track.buckets.iter().map(of))
    };
    let rows = |of: fn(&Fill) -> u16| {
        track.utilization.iter().map(move |(limit, row)| {
            let parts = row.iter().map(|fill| Some(f64::from(of(fill)) / 1_000.0));
            (limit.to_string(), last(query.buckets, newer, parts))
        })
    };

    let mut detail = ResourceSeriesDetail::from(ResourceSeries {
        group: None,
        queue_depth: column(|bucket| Some(bucket.queue_depth)),
        held: column(|bucket| Some(bucket.held)),
        granted: column(|bucket| Some(bucket.granted)),
        released: column(|bucket| Some(bucket.released)),
        rejected: column(|bucket| Some(bucket.rejected)),
        expired: column(|bucket| Some(bucket.expired)),
        wait_p50_ms: column(Bucket::wait_p50_ms),
        wait_p99_ms: column(Bucket::wait_p99_ms),
        utilization: rows(|fill| fill.of_capacity).collect(),
    });
    let widened = |row: Vec<Option<u32>>| row.into_iter().map(|n| n.map(u64::from)).collect();
    detail.quota_utilization = rows(|fill| fill.of_quota).collect();
    detail.queue_duplicates = series.duplicates;
    detail.timed_out = column(|bucket| Some(bucket.timed_out));
    detail.rejected_as_budget = column(|bucket| Some(bucket.rejected_as_budget));
    detail.throttled = column(|bucket| Some(bucket.throttled));
    detail.usage_warnings = column(|bucket| Some(bucket.usage_warnings));
    detail.load_reserved = widened(column(|bucket| Some(bucket.load_reserved)));
    detail.load_used = widened(column(|bucket| Some(bucket.load_used)));
    detail
}

/// Skips the `newer` newest values and returns the last `len` of the rest, padded at the front with
/// `None`.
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
    fn a_short_series_is_padded_at_the_front() {
        let row = |len, values: &[u32]| last(len, 0, values.iter().map(|value| Some(*value)));
        assert_eq!(row(3, &[1]), [None, None, Some(1)]);
        assert_eq!(row(2, &[1, 2, 3]), [Some(2), Some(3)]);
        assert_eq!(row(0, &[1]), []);
    }

    #[test]
    fn buckets_after_the_end_of_the_range_are_omitted() {
        let usage = |held| ResourceUsage { held, ..Default::default() };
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

        let held = |coarse, end| render(&query(coarse), &series, end).base.held;
        assert_eq!(held(false, 20), [Some(18), Some(19)]);
        assert_eq!(held(false, 19), [Some(17), Some(18)]);
        assert_eq!(held(true, 20), [Some(9), Some(19)]);
        assert_eq!(held(true, 10), [None, Some(9)]);
    }
}
