//! The values of one resource in one interval, and the rules for combining intervals.

use std::ops::Index;
use std::sync::Arc;

use ratequeue_limiter::{LimitName, LimitUsage, ResourceUsage};
use serde::{Deserialize, Serialize};

use crate::telemetry::stats::activity::Counts;
use crate::telemetry::stats::histogram::Histogram;

/// The values of a bucket, in their stored order.
#[derive(Debug, Clone, Copy)]
pub(super) enum Column {
    QueueDepth,
    Held,
    /// A wait in milliseconds plus one, or 0 without grants.
    WaitP50,
    WaitP99,
    /// The number of recorded seconds. This and all later columns are sums, and the others peaks.
    Recorded,
    Granted,
    Released,
    Rejected,
    RejectedAsBudget,
    Expired,
    TimedOut,
    Throttled,
    UsageWarnings,
    LoadReserved,
    LoadUsed,
}

const COLUMNS: usize = Column::LoadUsed as usize + 1;

/// The usage of a limit.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fill {
    /// In thousandths, like `of_quota`.
    pub of_capacity: u32,
    pub of_quota: u32,
    pub units: u64,
}

impl Fill {
    pub const FIELDS: usize = 3;

    fn new(limit: &LimitUsage) -> Self {
        Self {
            of_capacity: thousandths(limit.used, limit.capacity),
            of_quota: thousandths(limit.quota_used, limit.paced_quota()),
            units: limit.quota_used,
        }
    }

    fn raise(&mut self, other: Self) {
        self.of_capacity = self.of_capacity.max(other.of_capacity);
        self.of_quota = self.of_quota.max(other.of_quota);
        self.units = self.units.max(other.units);
    }
}

/// Divides in thousandths, rounding up.
fn thousandths(part: u64, whole: u64) -> u32 {
    let quotient = (u128::from(part) * 1_000).div_ceil(u128::from(whole.max(1)));
    u32::try_from(quotient).unwrap_or(u32::MAX)
}

/// The counts within an interval, and the peaks of its gauges.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Bucket {
    pub values: [u64; COLUMNS],
    pub limits: Arc<[LimitName]>,
    /// In the order of `limits`.
    pub fills: Vec<Fill>,
}

impl Index<Column> for Bucket {
    type Output = u64;
    fn index(&self, column: Column) -> &u64 {
        self.values.get(column as usize).unwrap_or(&0)
    }
}

impl Bucket {
    pub fn set(&mut self, column: Column, to: u64) {
        if let Some(value) = self.values.get_mut(column as usize) {
            *value = to;
        }
    }

    /// Overwrites the bucket with one second: the usage at its end, and the counts within it.
    pub fn set_second(&mut self, usage: &ResourceUsage, counts: &Counts) {
        self.set(Column::QueueDepth, usage.queue_depth);
        self.set(Column::Held, usage.held);
        self.set(Column::Recorded, 1);
        self.set(Column::Granted, counts.granted);
        self.set(Column::Released, counts.released);
        self.set(Column::Rejected, counts.failed());
        self.set(Column::RejectedAsBudget, counts.rejected_as_budget);
        self.set(Column::Expired, counts.expired);
        self.set(Column::TimedOut, counts.timed_out);
        self.set(Column::Throttled, counts.throttled);
        self.set(Column::UsageWarnings, counts.usage_warnings);
        self.set(Column::LoadReserved, counts.load_reserved);
        self.set(Column::LoadUsed, counts.load_used);

        let names = usage.limits.iter().map(|limit| &limit.name);
        if self.limits.iter().ne(names.clone()) {
            self.limits = names.cloned().collect();
        }
        self.fills.clear();
        self.fills.extend(usage.limits.iter().map(Fill::new));
    }

    pub fn set_waits(&mut self, waits: &Histogram) {
        for (column, percent) in [(Column::WaitP50, 50), (Column::WaitP99, 99)] {
            self.set(column, waits.percentile(percent).map_or(0, |ms| ms + 1));
        }
    }

    pub fn fill(&self, limit: &LimitName) -> Option<Fill> {
        self.fills.get(self.limits.iter().position(|name| name == limit)?).copied()
    }

    /// Adds a later part of the interval, and drops the limits that it no longer has.
    pub fn extend(&mut self, later: &Self) {
        self.combine_values(later);
        if self.limits != later.limits {
            let kept = later.limits.iter().map(|limit| self.fill(limit).unwrap_or_default());
            (self.fills, self.limits) = (kept.collect(), Arc::clone(&later.limits));
        }
        self.fills.iter_mut().zip(&later.fills).for_each(|(fill, later)| fill.raise(*later));
    }

    /// Adds another group's total for the same interval.
    pub fn add_group(&mut self, other: &Self) {
        let sum = |column| (column, self[column].saturating_add(other[column]));
        let recorded = (Column::Recorded, self[Column::Recorded]);
        let exceptions = [sum(Column::QueueDepth), sum(Column::Held), recorded];
        self.combine_values(other);
        exceptions.into_iter().for_each(|(column, value)| self.set(column, value));
    }

    fn combine_values(&mut self, other: &Self) {
        for (column, (value, other)) in self.values.iter_mut().zip(other.values).enumerate() {
            let is_peak = column < Column::Recorded as usize;
            *value = if is_peak { other.max(*value) } else { other.saturating_add(*value) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utilization_rounds_up_and_saturates() {
        assert_eq!([thousandths(1, 3), thousandths(u64::MAX, 1)], [334, u32::MAX]);
    }
}
