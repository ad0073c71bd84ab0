//! The rows of daily and monthly usage.
//!
//! Days are counted from 1970-01-01. The number of a daily period is its start in Unix seconds, so
//! `number / 86_400` is its day.

use std::collections::BTreeMap;

use super::Model;
use super::bill::{MAX, Usage};
use super::pricing::Items;
use crate::steps::{Acquire, Billing, DAYS};

const DAY_US: u64 = 86_400_000_000;
const MINUTE_US: u64 = 60_000_000;

/// Rows with their expiry, by resource, lane and day. The day is `None` until a leader reports one.
pub type Rows = BTreeMap<Key, (Row, u64)>;
pub type Key = (&'static str, &'static str, Option<i64>);

/// The sums of one resource's lane for a day or a month.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row {
    pub leases: u64,
    /// The count of the leases whose usage is an estimate.
    pub estimated: u64,
    pub estimated_spend: u64,
    pub usage: Usage,
    pub items: Items,
}

impl Row {
    fn add(&mut self, more: &Self) {
        self.leases += more.leases;
        self.estimated += more.estimated;
        self.estimated_spend = (self.estimated_spend + more.estimated_spend).min(MAX);
        self.usage = self.usage.zip(more.usage, |sum, more| (sum + more).min(MAX));
        for (name, units) in &more.items.billed {
            let sum = self.items.billed.entry(name.clone()).or_default();
            *sum = (*sum + units).min(MAX);
        }
        self.items.unpriced.extend(more.items.unpriced.iter().cloned());
    }
}

/// Returns the first and the last day of a day's month. Works from 1969-01-01 on, which is day
/// -365.
fn month(day: i64) -> (i64, i64) {
    let lengths = (1969..).flat_map(|year| {
        let is_leap = year % 400 == 0 || (year % 4 == 0 && year % 100 != 0);
        [31, 28 + i64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31]
    });
    let mut months = lengths.scan(-365, |next, length| {
        *next += length;
        Some((*next - length, *next - 1))
    });
    months.find(|(_, last)| day <= *last).unwrap()
}

impl Model {
    /// Adds an ended lease to the usage rows. An adopted permit is added only once it has also been
    /// settled.
    pub(super) fn count_lease(&mut self, lease: usize) {
        let bill = self.bills.get_mut(&lease).unwrap();
        bill.has_ended = true;
        let row = self.row_of(lease);
        self.count(lease, &row, if row.estimated > 0 { "load counted" } else { "usage counted" });
    }

    /// Returns a lease's contribution to the usage rows.
    fn row_of(&self, lease: usize) -> Row {
        let bill = &self.bills[&lease];
        let (estimated, usage) = (u64::from(bill.is_estimated(self.level)), bill.usage());
        Row {
            leases: 1,
            estimated,
            estimated_spend: bill.estimated_spend(),
            usage,
            items: bill.items(),
        }
    }

    /// Replaces an expired lease's contribution to its usage rows after a late release. If
    /// `is_free`, only removes the contribution.
    pub(super) fn recount(&mut self, lease: usize, is_free: bool) {
        let new = if is_free { Row::default() } else { self.row_of(lease) };
        let bill = self.bills.get_mut(&lease).unwrap();
        bill.has_ended = !is_free;
        let Some(((resource, lane, day), old, is_daily, is_monthly)) = bill.posted.clone() else {
            return;
        };
        let today = self.periods.get(&DAYS).map(|today| today.number / 86_400);
        // A row that had no date when the lease was counted may have been dated since then.
        let days = [day, day.or(self.first_date).or(today)];
        // The first spend of a daily row adds all of the row to its month.
        let mut keys = days.map(|day| (resource, lane, day)).into_iter();
        if let Some((key, (row, _))) =
            keys.find_map(|key| Some((key, self.rows.get(&key)?.clone())))
            && is_daily
            && row.usage.spend.is_none()
            && new.usage.spend.is_some()
        {
            self.add_to_month(key, &row);
        }
        // Replaces `old` with `new` in the first of these days that has a row. Returns the row's
        // spend.
        let amend = |rows: &mut Rows, days: [Option<i64>; 2]| {
            let key = days
                .map(|day| (resource, lane, day))
                .into_iter()
                .find(|it| rows.contains_key(it))?;
            let row = &mut rows.get_mut(&key)?.0;
            row.leases = row.leases.saturating_sub(old.leases);
            row.estimated = row.estimated.saturating_sub(old.estimated);
            row.estimated_spend = row.estimated_spend.saturating_sub(old.estimated_spend);
            row.usage = row.usage.zip(old.usage, u64::saturating_sub);
            row.add(&new);
            let spend = row.usage.spend;
            if row.leases == 0 && row.usage.used == 0 && spend.unwrap_or(0) == 0 {
                rows.remove(&key);
            }
            spend
        };
        if (is_daily && amend(&mut self.rows, days).is_some()) || is_monthly {
            amend(&mut self.months, days.map(|day| day.map(|day| month(day).0)));
        }
        self.covered_cases.push("row amended");
    }

    /// Adds the usage beyond `before` that a late release reports, without counting the lease
    /// again.
    pub(super) fn count_excess(&mut self, lease: usize, before: Usage) {
        let usage = self.bills[&lease].usage().zip(before, u64::saturating_sub);
        if usage.used > 0 || usage.dimensions != [0, 0] || usage.spend > Some(0) {
            self.count(lease, &Row { usage, ..Row::default() }, "excess counted");
        }
    }

    /// Sets the load and the lane in the bill of an adopted permit, which are unknown until the
    /// permit is settled.
    pub fn settle_bill(&mut self, lease: usize, acquire: &Acquire) {
        let Some(bill) = self.bills.get_mut(&lease).filter(|bill| bill.is_unsettled) else {
            return;
        };
        bill.settle(acquire);
        if bill.has_ended {
            let is_reported = bill.is_reported();
            self.covered_cases.push("counted at its settle");
            // Until then the permit has kept no items, so a stated spend is an estimate as a whole.
            let mut row = Row { items: Items::default(), ..self.row_of(lease) };
            if row.estimated > 0 || !is_reported {
                (row.estimated, row.estimated_spend) = (1, row.usage.spend.unwrap_or(0));
            }
            self.count(
                lease,
                &row,
                if row.estimated > 0 { "load counted" } else { "usage counted" },
            );
        }
    }

    /// Adds `more` to the current daily and monthly rows of a lease's lane. `case` is the label for
    /// the coverage tally.
    fn count(&mut self, lease: usize, more: &Row, case: &'static str) {
        let (bill, today) = (&self.bills[&lease], self.periods.get(&DAYS));
        let resource = &self.resources[bill.resource];
        let billing = &resource.spec.billing;
        if !self.keeps_usage(billing) || bill.is_unsettled {
            return;
        }
        let key = (resource.name, bill.lane, today.map(|today| today.number / 86_400));
        let is_daily = billing.usage_days > 0;
        let for_month = match billing.usage_days {
            0 => more.usage.spend.and(Some(more.clone())),
            days => self.add_to_day(key, more, self.expiry(days)).map(|mut unpriced| {
                unpriced.add(more);
                unpriced
            }),
        };
        for_month.iter().for_each(|more| self.add_to_month(key, more));
        self.bills.get_mut(&lease).unwrap().posted =
            Some((key, more.clone(), is_daily, for_month.is_some()));
        self.covered_cases.push(case);
        let is_split = more.estimated_spend > 0 && Some(more.estimated_spend) < more.usage.spend;
        self.covered_cases.extend(is_split.then_some("spend partly estimated"));
        self.covered_cases.extend(more.items.billed.contains_key("one").then_some("fee itemized"));
        self.covered_cases.extend(more.items.unpriced.first().map(|_| "missing price listed"));
    }

    /// Returns true if a resource keeps usage rows. From level 6 on, prices suffice for monthly
    /// rows.
    pub(super) fn keeps_usage(&self, billing: &Billing) -> bool {
        billing.usage_days > 0 || (self.level > 5 && !billing.prices.is_empty())
    }

    /// Returns the time `days` days after the end of today, rounded up to a minute.
    fn expiry(&self, days: u64) -> u64 {
        let today = self.periods.get(&DAYS);
        let day_ends = today.map_or(self.now + DAY_US, |today| today.ends.max(self.now));
        (day_ends + days * DAY_US).next_multiple_of(MINUTE_US)
    }

    /// Adds to a daily row. From level 6 on, a row with spend also counts in its monthly row. For
    /// such a row, returns the earlier sums that were left out of the month because they had no
    /// spend.
    fn add_to_day(&mut self, key: Key, more: &Row, until: u64) -> Option<Row> {
        let (row, expiry) = self.rows.entry(key).or_default();
        let unpriced = if row.usage.spend.is_none() { row.clone() } else { Row::default() };
        row.add(more);
        *expiry = if self.level > 5 { until.max(*expiry) } else { until };
        (self.level > 5 && row.usage.spend.is_some()).then_some(unpriced)
    }

    fn add_to_month(&mut self, (resource, lane, day): Key, more: &Row) {
        // A row outlasts its month by 397 days, the longest 13 months. Without a date, assume that
        // 30 days of the month remain.
        let until = self.expiry(397 + day.map_or(30, |day| month(day).1.abs_diff(day)));
        let key = (resource, lane, day.map(|day| month(day).0));
        let (row, expiry) = self.months.entry(key).or_default();
        row.add(more);
        *expiry = until.max(*expiry);
    }

    /// Returns true if the next entry will assign today's date to rows that have no date yet.
    pub fn has_rows_to_date(&self) -> bool {
        let mut keys = self.rows.keys().chain(self.months.keys());
        self.periods.contains_key(&DAYS) && keys.any(|(_, _, day)| day.is_none())
    }

    /// Dates the rows that have no day, and removes those that have expired.
    pub(super) fn sweep_rows(&mut self) {
        let today = self.periods.get(&DAYS).map(|today| today.number / 86_400);
        if self.level > 6 && self.has_rows_to_date() {
            self.first_date = today;
        }
        let undated = |rows: &mut Rows| {
            let taken: Rows;
            (taken, *rows) = std::mem::take(rows)
                .into_iter()
                .partition(|((_, _, day), _)| day.is_none() && today.is_some());
            taken
        };
        for ((resource, lane, _), (more, until)) in undated(&mut self.rows) {
            let key = (resource, lane, today);
            let unpriced = self.add_to_day(key, &more, until);
            let unpriced = unpriced.map(|row| if more.usage.spend.is_none() { more } else { row });
            if let Some(unpriced) = unpriced.filter(|row| *row != Row::default()) {
                self.add_to_month(key, &unpriced);
            }
            self.covered_cases.push("row dated");
        }
        for ((resource, lane, _), (more, until)) in undated(&mut self.months) {
            let key = (resource, lane, today.map(|day| month(day).0));
            let (row, expiry) = self.months.entry(key).or_default();
            row.add(&more);
            *expiry = until.max(*expiry);
        }
        let before = self.rows.len();
        self.rows.retain(|_, (_, expiry)| *expiry > self.now);
        self.months.retain(|_, (_, expiry)| *expiry > self.now);
        self.covered_cases.extend((self.rows.len() < before).then_some("row expired"));
    }
}
