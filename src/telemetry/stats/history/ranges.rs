//! Queries over the time series.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ratequeue_api::series::ResourceSeries;
use ratequeue_limiter::{NamePattern, ResourceName, caps};

use super::bucket::{Bucket, Column, Fill};
use super::chunk::{Chunk, PAGE_BUCKETS};
use super::series::{Series, Tier, buckets};
use crate::telemetry::stats::Stats;
use crate::telemetry::stats::activity::RECENT_S;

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
    pub tier: Tier,
    /// Number of buckets.
    pub buckets: u64,
}

impl RangeQuery {
    /// Returns the numbers of the buckets, which end before the number `end`.
    fn numbers(&self, end: u64) -> Range<u64> {
        end.saturating_sub(self.buckets)..end
    }

    fn selects(&self, name: &ResourceName, series: &Series) -> bool {
        (self.tier.is_long() || !series.is_gone)
            && (self.names.is_empty() || self.names.contains(name))
            && self.is_readable(name)
    }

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
    fn is_count(self) -> bool {
        matches!(self, Self::Granted | Self::Rejected)
    }

    fn column(self) -> Option<Column> {
        match self {
            Self::QueueDepth => Some(Column::QueueDepth),
            Self::Held => Some(Column::Held),
            Self::Granted => Some(Column::Granted),
            Self::Rejected => Some(Column::Rejected),
            Self::Utilization | Self::Name => None,
        }
    }

    fn value(self, bucket: &Bucket) -> u64 {
        if self == Self::Utilization {
            return bucket.fills.iter().map(|fill| fill.of_capacity).max().map_or(0, u64::from);
        }
        self.column().map_or(0, |column| bucket[column])
    }

    /// Returns the sum of a count, or the peak of a gauge, over some buckets.
    fn over(self, chunks: &[Chunk], numbers: &Range<u64>) -> u64 {
        let (mut sum, mut peak) = (0_u64, 0);
        let mut add = |run: Range<u64>, value: u64| {
            let length = run.end.min(numbers.end).saturating_sub(run.start.max(numbers.start));
            if length > 0 {
                (sum, peak) = (sum.saturating_add(value.saturating_mul(length)), value.max(peak));
            }
        };
        for chunk in chunks {
            match self.column() {
                Some(column) => chunk.for_each_value(column, &mut add),
                None => chunk.for_each_run(|run, bucket| add(run, self.value(bucket))),
            }
        }
        if self.is_count() { sum } else { peak }
    }
}

/// The series of a resource with its rank.
#[derive(Debug)]
pub struct RankedSeries {
    pub rank: Reverse<u64>,
    pub name: ResourceName,
    pub series: ResourceSeries,
}

// Chunks are copied under the lock, one series at a time, and decoded outside it.
impl Stats {
    /// Returns the number after the last bucket of a range. Only a long tier shows its open bucket.
    pub fn range_end(&self, tier: Tier) -> u64 {
        let sampled_s = self.sampled_s();
        if tier.is_long() { sampled_s.div_ceil(tier.step_s) } else { sampled_s / tier.step_s }
    }

    /// Returns the Unix second of the node's start, or of a tier's oldest bucket if that is earlier.
    pub fn since_s(&self, group: &str, tier: Tier) -> u64 {
        let chunks = self.of(group, |group| group.history.total.copy(tier, &(0..=u64::MAX)));
        let mut since_s = self.start_s;
        if let Some(oldest) = chunks.first() {
            oldest.for_each_run(|run, _| since_s = since_s.min(run.start * tier.step_s));
        }
        since_s
    }

    /// Returns a group's matching series in rank order, up to the bucket number `end`.
    pub fn range(&self, group: &str, query: &RangeQuery, end: u64) -> Vec<RankedSeries> {
        let RangeQuery { sort, tier, .. } = *query;
        let mut chosen: Vec<_> = self.of(group, |group| {
            let all =
                group.history.series.iter().filter(|(name, series)| query.selects(name, series));
            all.map(|(name, it)| (Reverse(sort.value(&it.newest)), name.clone(), it.duplicates))
                .collect()
        });
        let chunks = |name: &ResourceName, tier, numbers: &Range<u64>| {
            let copied =
                self.of(group, |group| Some(copy(group.history.series.get(name)?, tier, numbers)));
            copied.unwrap_or_default()
        };

        // A short range ranks by the newest gauge, or by the count of the last 10 s.
        let (numbers, now_s) = (query.numbers(end), self.sampled_s());
        let recent = now_s.saturating_sub(RECENT_S)..now_s;
        for (Reverse(rank), name, _) in &mut chosen {
            if tier.is_long() && sort != SortBy::Name {
                *rank = sort.over(&chunks(name, tier, &numbers), &numbers);
            } else if sort.is_count() {
                *rank = sort.over(&chunks(name, Tier::SECONDS, &recent), &recent);
            }
        }
        chosen.sort_unstable();

        let total = tier
            .is_long()
            .then(|| self.of(group, |group| copy(&group.history.total, tier, &numbers)));
        let total = total.map(|chunks| buckets(&chunks, &numbers)).unwrap_or_default();
        let shown = chosen.into_iter().take(query.max).map(|(rank, name, duplicates)| {
            let mut buckets = buckets(&chunks(&name, tier, &numbers), &numbers);
            fill_absences(&mut buckets, &total);
            let mut series = render(query, &buckets);
            series.group = Some(group.to_owned());
            series.queue_duplicates = duplicates;
            RankedSeries { rank, name, series }
        });
        shown.collect()
    }

    /// Returns the queue depths and the grants of a resource's last seconds, if it has a series.
    pub fn trend(&self, group: &str, name: &ResourceName, seconds: u64) -> [Vec<Option<u64>>; 2] {
        let end = self.sampled_s();
        let numbers = end.saturating_sub(seconds)..end;
        let chunks = self.of(group, |group| {
            Some(copy(group.history.series.get(name)?, Tier::SECONDS, &numbers))
        });
        let Some(chunks) = chunks else { return Default::default() };
        [Column::QueueDepth, Column::Granted].map(|column| {
            let mut values: Vec<_> = numbers.clone().map(|_| None).collect();
            for chunk in &chunks {
                chunk.for_each_value(column, |run, value| {
                    let offsets = run.filter_map(|number| number.checked_sub(numbers.start));
                    for at in offsets.filter_map(|offset| usize::try_from(offset).ok()) {
                        values.get_mut(at).into_iter().for_each(|slot| *slot = Some(value));
                    }
                });
            }
            values
        })
    }

    /// Returns the total of these groups. It has the gaps of the first group that is in use, so that
    /// the zeros of an unused group do not fill them.
    pub fn total(&self, groups: &[&str], query: &RangeQuery, end: u64) -> ResourceSeries {
        let numbers = query.numbers(end);
        let readable = groups.iter().filter(|_| query.readable.is_none());
        let copies = readable.map(|group| {
            self.of(group, |group| {
                (group.history.series.is_empty(), copy(&group.history.total, query.tier, &numbers))
            })
        });
        let mut copies: Vec<_> = copies.collect();
        copies.sort_by_key(|(is_unused, _)| *is_unused);

        let mut totals = copies.iter().map(|(_, chunks)| buckets(chunks, &numbers));
        let mut sums = totals.next().unwrap_or_else(|| buckets(&[], &numbers));
        for total in totals {
            let pairs =
                sums.iter_mut().zip(total).filter_map(|(sum, other)| sum.as_mut().zip(other));
            pairs.for_each(|(sum, other)| sum.add_group(&other));
        }
        render(query, &sums)
    }
}

fn copy(series: &Series, tier: Tier, numbers: &Range<u64>) -> Vec<Chunk> {
    series.copy(tier, &(numbers.start / PAGE_BUCKETS..=numbers.end / PAGE_BUCKETS))
}

/// Counts the time in which a resource was evicted or deleted as idle, if its group was recorded then.
fn fill_absences(buckets: &mut [Option<Bucket>], total: &[Option<Bucket>]) {
    for (bucket, total) in buckets.iter_mut().zip(total).skip_while(|(bucket, _)| bucket.is_none())
    {
        if let Some(total) = total {
            bucket.get_or_insert_default().set(Column::Recorded, total[Column::Recorded]);
        }
    }
}

fn render(query: &RangeQuery, buckets: &[Option<Bucket>]) -> ResourceSeries {
    let wide = |column: Column| buckets.iter().map(move |bucket| Some(bucket.as_ref()?[column]));
    let narrow = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
    let column = |column| wide(column).map(|value| value.map(narrow)).collect();
    let wait = |column| wide(column).map(|value| value?.checked_sub(1).map(narrow)).collect();

    let mut detail = ResourceSeries::default();
    detail.queue_depth = column(Column::QueueDepth);
    detail.held = column(Column::Held);
    detail.granted = column(Column::Granted);
    detail.released = column(Column::Released);
    detail.rejected = column(Column::Rejected);
    detail.expired = column(Column::Expired);
    detail.wait_p50_ms = wait(Column::WaitP50);
    detail.wait_p99_ms = wait(Column::WaitP99);
    detail.utilization =
        by_limit(query.tier, buckets, |fill| f64::from(fill.of_capacity) / 1_000.0);
    detail.quota_utilization =
        by_limit(query.tier, buckets, |fill| f64::from(fill.of_quota) / 1_000.0);
    detail.timed_out = column(Column::TimedOut);
    detail.rejected_as_budget = column(Column::RejectedAsBudget);
    detail.throttled = column(Column::Throttled);
    detail.usage_warnings = column(Column::UsageWarnings);
    detail.load_reserved = wide(Column::LoadReserved).collect();
    detail.load_used = wide(Column::LoadUsed).collect();
    if !query.names.is_empty() {
        detail.quota_used = by_limit(query.tier, buckets, |fill| fill.units);
    }
    if query.tier != Tier::SECONDS {
        // After a quick restart, two processes have each recorded a part of the same second.
        let seconds = wide(Column::Recorded).map(|it| Some(narrow(it?.min(query.tier.step_s))));
        detail.recorded_s = seconds.collect();
    }
    detail
}

/// Returns a row for each limit of the newest bucket. A long tier adds limits that were removed.
fn by_limit<T>(
    tier: Tier,
    buckets: &[Option<Bucket>],
    of: fn(Fill) -> T,
) -> BTreeMap<String, Vec<Option<T>>> {
    let mut limits = BTreeSet::new();
    for bucket in buckets.iter().flatten().rev() {
        limits.extend(bucket.limits.iter());
        if !tier.is_long() || limits.len() >= caps::LIMITS_PER_RESOURCE_MAX {
            break;
        }
    }
    let row = |limit| buckets.iter().map(|bucket| bucket.as_ref()?.fill(limit).map(of)).collect();
    limits.into_iter().map(|limit| (limit.to_string(), row(limit))).collect()
}
