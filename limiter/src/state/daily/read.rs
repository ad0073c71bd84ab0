//! Reads the rows of usage, and the gaps in them.

use std::ops::Bound;

use crate::model::daily::{
    GapCause, RowKind, UsageFilter, UsageGap, UsageKey, UsagePeriod, UsageRow, month_of,
};
use crate::model::name::RowName;
use crate::state::State;
use crate::state::daily::row::UNDATED;
use crate::state::daily::table::overflow_key;

/// The number of consecutive unwanted keys after which a search is quicker than a scan.
const MISSES_SCANNED_MAX: usize = 8;
/// An empty range of days.
const NO_DAYS: (i32, i32) = (i32::MAX, i32::MIN);

/// The position after which a filter can match again, given a key that it does not match.
fn skip(filter: &UsageFilter, key: &UsageKey) -> UsageKey {
    let before = filter.from.saturating_sub(1);
    let (lane, day) = match filter.lane.as_ref().map(RowName::of_lane) {
        Some(lane) if lane > key.lane => (lane, before),
        Some(lane) if lane < key.lane => (RowName::LAST, i32::MAX),
        _ => (key.lane.clone(), if key.day <= before { before } else { i32::MAX }),
    };
    UsageKey { resource: key.resource.clone(), lane, day }
}

impl State {
    /// Examines up to `max` rows of daily usage after the key `after`. Returns those that pass the
    /// filter, and the key to continue after, if there may be more. It skips other lanes and days
    /// without examining them all. O(`max` log n).
    #[must_use]
    pub fn daily_usage(
        &self,
        filter: &UsageFilter,
        after: Option<&UsageKey>,
        max: usize,
    ) -> (Vec<UsageRow>, Option<UsageKey>) {
        self.read_rows(RowKind::Day, filter, after, max)
    }

    /// Like [`State::daily_usage`], for the months whose first day passes the filter.
    #[must_use]
    pub fn monthly_usage(
        &self,
        filter: &UsageFilter,
        after: Option<&UsageKey>,
        max: usize,
    ) -> (Vec<UsageRow>, Option<UsageKey>) {
        self.read_rows(RowKind::Month, filter, after, max)
    }

    fn read_rows(
        &self,
        kind: RowKind,
        filter: &UsageFilter,
        after: Option<&UsageKey>,
        max: usize,
    ) -> (Vec<UsageRow>, Option<UsageKey>) {
        let (mut rows, mut last, mut misses) = (Vec::new(), None, 0);
        let days = filter.from.max(UNDATED + 1)..=filter.to;
        let Some(resource) = RowName::new(&filter.prefix).ok().filter(|_| !days.is_empty()) else {
            return (rows, None);
        };
        let table = self.indexes.usage.keys(kind);
        let keys_after = |key: &UsageKey| table.range((Bound::Excluded(key), Bound::Unbounded));
        let start = UsageKey { resource, lane: RowName::EMPTY, day: UNDATED };
        let mut keys = keys_after(after.map_or(&start, |after| after.max(&start)));
        for _ in 0..max {
            let next =
                keys.next().filter(|(key, _)| key.resource.as_str().starts_with(&filter.prefix));
            let Some((key, id)) = next else { return (rows, None) };
            (last, misses) = (Some(key), misses + 1);
            if days.contains(&key.day)
                && filter.lane.as_ref().is_none_or(|lane| lane.as_str() == key.lane.as_str())
            {
                rows.extend(self.records.usage.get(*id).map(|row| row.view()));
                misses = 0;
            } else if misses == MISSES_SCANNED_MAX {
                (keys, misses) = (keys_after(&skip(filter, key)), 0);
            }
        }
        (rows, last.cloned())
    }

    /// The first and the last day that a query reads from monthly rows; the first is later if there
    /// is none. The current month is whole if the query reaches today.
    #[must_use]
    pub fn monthly_days(&self, period: UsagePeriod, filter: &UsageFilter) -> (i32, i32) {
        let (first, last) = (month_of(filter.from), month_of(filter.to));
        match period {
            UsagePeriod::Month => (first.0, last.1),
            UsagePeriod::Auto if self.has_months() => {
                let today = self.today().map_or(i32::MAX, |(day, _)| day);
                let from = if filter.from == first.0 { first.0 } else { first.1.saturating_add(1) };
                let to =
                    if filter.to >= last.1.min(today) { last.1 } else { last.0.saturating_sub(1) };
                if from <= to { (from, to) } else { NO_DAYS }
            }
            UsagePeriod::Day | UsagePeriod::Auto => NO_DAYS,
        }
    }

    /// Returns true once monthly rows include all daily rows that have spend.
    #[must_use]
    pub fn has_months(&self) -> bool {
        self.level().keeps_months() && self.indexes.usage.to_roll_up.first().is_none()
    }

    /// The days for which the rows of a query may lack usage. O(log n).
    #[must_use]
    pub fn usage_gaps(&self, period: UsagePeriod, filter: &UsageFilter) -> Vec<UsageGap> {
        let months = self.monthly_days(period, filter);
        let days = if period == UsagePeriod::Month { NO_DAYS } else { (filter.from, filter.to) };
        let read = [
            (RowKind::Month, months),
            (RowKind::Day, days),
            (RowKind::DayInMonth, (days.0, days.1.min(months.0.saturating_sub(1)))),
            (RowKind::DayInMonth, (days.0.max(months.1.saturating_add(1)), days.1)),
        ];

        let mut gaps = Vec::new();
        for (kind, (from, to)) in read.into_iter().filter(|(_, (from, to))| from <= to) {
            for (&(cause, missing), span) in &self.records.meta.usage_gaps {
                if missing == kind && span.concerns(&filter.prefix) {
                    gaps.push(UsageGap { cause, from: from.max(span.from), to: to.min(span.to) });
                }
            }
            gaps.extend(self.overflow_gap(kind, from, to));
            if kind == RowKind::Month && !self.has_months() {
                gaps.push(UsageGap { cause: GapCause::MonthsPending, from, to });
            }
        }
        gaps.retain(|gap| gap.from <= gap.to);
        gaps.sort_unstable();
        gaps.dedup();
        gaps
    }

    /// The days of the overflow rows in a range. An overflow without prices has a recorded gap.
    fn overflow_gap(&self, kind: RowKind, from: i32, to: i32) -> Option<UsageGap> {
        let rows = self.indexes.usage.keys(kind).range(overflow_key(from)..=overflow_key(to));
        let mut days = rows.map(|(key, _)| key.day);
        let from = days.next()?;
        let to = days.next_back().unwrap_or(from);
        match kind {
            RowKind::Day => None,
            RowKind::DayInMonth => Some(UsageGap { cause: GapCause::DaysFull, from, to }),
            RowKind::Month => {
                Some(UsageGap { cause: GapCause::MonthsFull, from, to: month_of(to).1 })
            }
        }
    }

    /// The number of rows of daily usage.
    #[must_use]
    pub fn usage_rows(&self) -> usize {
        self.indexes.usage.days.len()
    }

    /// The number of rows of monthly usage.
    #[must_use]
    pub fn monthly_rows(&self) -> usize {
        self.indexes.usage.months.len()
    }

    /// The number of times that usage went to a daily overflow row, because the table was full.
    #[must_use]
    pub fn usage_overflow(&self) -> u64 {
        self.records.meta.usage_overflow
    }
}
