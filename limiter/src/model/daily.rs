//! The rows of daily and monthly usage, as they are read.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::level::LEVEL_EDITS;
use crate::model::name::{LaneName, Placement, RowName};
use crate::model::stored::stored;

/// The identity of a row. Rows are listed in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageKey {
    /// The resource, or [`RowName::OTHER`].
    pub resource: RowName,
    /// The lane, or [`RowName::OTHER`].
    pub lane: RowName,
    /// The UTC day, counted from 1970-01-01. A monthly row has the first day of its month.
    pub day: i32,
}

/// The period of a row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RowKind {
    /// A day that no monthly row includes.
    #[default]
    Day,
    /// A day that a monthly row includes.
    DayInMonth,
    /// A month.
    Month,
}

/// The usage of the leases that ended in one lane of one resource in one period. Sums stop at 2^53.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageRow {
    /// The resource, lane and day.
    pub key: UsageKey,
    /// The released and expired leases.
    pub leases: u64,
    /// Their reported usage, or else their load.
    pub used: u64,
    /// The usage by dimension, for the first 16 dimensions.
    pub dimensions: BTreeMap<String, u64>,
    /// Their spend; `None` if none had prices.
    pub spend: Option<u64>,
    /// The leases whose usage or spend is at least partly an estimate.
    pub estimated: u64,
    /// The part of `spend` that is an estimate; `None` without prices, or if the row has spend from before level 6.
    pub estimated_spend: Option<u64>,
    /// The period.
    pub kind: RowKind,
    /// The units that were reported for the bill and not guessed, by the key of their price.
    pub billed: BTreeMap<String, u64>,
    /// The dimensions that were billed although their own price was missing.
    pub unpriced: BTreeSet<String>,
}
stored!(UsageRow: [key] leases [used, dimensions, spend, estimated, estimated_spend, kind] {
    1: billed since LEVEL_EDITS,
    2: unpriced since LEVEL_EDITS,
});

/// A filter for rows of usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageFilter {
    /// The start of the resource names.
    pub prefix: String,
    /// The only lane to list.
    pub lane: Option<LaneName>,
    /// The first day, counted from 1970-01-01.
    pub from: i32,
    /// The last day.
    pub to: i32,
}

/// The rows that a query reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsagePeriod {
    /// Daily rows.
    Day,
    /// The rows of all months that have one of the days.
    Month,
    /// The rows of whole months, and the daily rows that those do not include.
    Auto,
}

/// Deletes the daily rows that pass a filter, and the rows of the months that it covers whole. One
/// command takes a bounded step. It changes no limit and no budget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteUsage {
    /// The rows to delete.
    pub filter: UsageFilter,
    /// The position to continue from.
    pub from: UsageCursor,
}

/// A position in the rows to delete: after a key of a table, or at its start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsageCursor {
    /// In the monthly rows, which come first.
    Months(Option<UsageKey>),
    /// In the daily rows.
    Days(Option<UsageKey>),
}

/// The result of one step of a deletion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedUsage {
    /// The number of daily rows.
    pub daily_rows: u64,
    /// The number of monthly rows.
    pub monthly_rows: u64,
    /// Their spend. A day that a deleted month includes does not count again.
    pub spend: u64,
    /// The position of the next step; `None` after the last.
    pub next: Option<UsageCursor>,
}

/// A reason why rows may lack usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GapCause {
    /// Daily rows have expired.
    DaysExpired,
    /// The daily table was full.
    DaysFull,
    /// A resource had prices, but no `usage_days`.
    DaysNotKept,
    /// Monthly rows have expired.
    MonthsExpired,
    /// The monthly table was full.
    MonthsFull,
    /// Usage from before level 6 had no daily row when the level was raised.
    BeforeMonths,
    /// The group is below level 6, or is still adding its daily rows to their months.
    MonthsPending,
}

/// The days of a query for which its rows may lack usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageGap {
    /// The reason.
    pub cause: GapCause,
    /// The first day.
    pub from: i32,
    /// The last day.
    pub to: i32,
}

/// A region that has left the cluster with its rows of usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionRemoval {
    /// The region.
    pub region: Placement,
    /// The UTC day of its removal, counted from 1970-01-01.
    pub day: i32,
}

/// The first and the last day of a day's month. All are counted from 1970-01-01.
#[must_use]
pub fn month_of(day: i32) -> (i32, i32) {
    // Counted from 2000-03-01, every leap day is the last day of its year and of its cycles.
    let of_400_years = (day.rem_euclid(146_097) - 11_017).rem_euclid(146_097);
    let of_century = of_400_years - (of_400_years / 36_524).min(3) * 36_524;
    let of_4_years = of_century % 1_461;
    let year = (of_4_years / 365).min(3);
    let is_leap = year == 3 && (of_century / 1_461 < 24 || of_400_years >= 3 * 36_524);

    let (mut into, mut length) = (of_4_years - year * 365, 28 + i32::from(is_leap));
    for days in [31, 30, 31, 30, 31, 31, 30, 31, 30, 31, 31] {
        if into < days {
            length = days;
            break;
        }
        into -= days;
    }
    (day.saturating_sub(into), day.saturating_add(length - into - 1))
}
