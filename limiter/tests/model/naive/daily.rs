//! The rows of daily usage.

use std::collections::BTreeMap;

use super::Model;
use super::bill::{MAX, Usage};
use crate::steps::{Acquire, DAYS};

const DAY_US: u64 = 86_400_000_000;
const MINUTE_US: u64 = 60_000_000;

/// Rows with their expiry, by resource, lane and day. The day is `None` until a leader reports one.
pub type Rows = BTreeMap<(&'static str, &'static str, Option<i64>), (Row, u64)>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Row {
    pub leases: u64,
    pub estimated: u64,
    pub usage: Usage,
}

impl Row {
    fn add(&mut self, more: Self) {
        self.leases += more.leases;
        self.estimated += more.estimated;
        self.usage = self.usage.zip(more.usage, |sum, more| (sum + more).min(MAX));
    }
}

impl Model {
    /// Counts a lease that has ended. An adopted permit must also have been settled.
    pub(super) fn count_lease(&mut self, lease: usize) {
        let bill = self.bills.get_mut(&lease).unwrap();
        bill.has_ended = true;
        let row = Row { leases: 1, estimated: bill.is_estimated().into(), usage: bill.usage() };
        self.count(lease, row, if row.estimated > 0 { "load counted" } else { "usage counted" });
    }

    pub(super) fn count_excess(&mut self, lease: usize, before: Usage) {
        let usage = self.bills[&lease].usage().zip(before, u64::saturating_sub);
        if usage.used > 0 || usage.dimensions != [0, 0] || usage.spend > Some(0) {
            self.count(lease, Row { usage, ..Row::default() }, "excess counted");
        }
    }

    /// Gives an adopted permit its load and its lane.
    pub fn settle_bill(&mut self, lease: usize, acquire: &Acquire) {
        let Some(bill) = self.bills.get_mut(&lease).filter(|bill| bill.is_unsettled) else {
            return;
        };
        bill.settle(acquire);
        if bill.has_ended {
            self.seen.push("counted at its settle");
            self.count_lease(lease);
        }
    }

    fn count(&mut self, lease: usize, more: Row, kind: &'static str) {
        let (bill, today) = (&self.bills[&lease], self.periods.get(&DAYS));
        let resource = &self.resources[bill.resource];
        let days = resource.spec.billing.usage_days;
        if days == 0 || bill.is_unsettled {
            return;
        }
        let day_ends = today.map_or(self.now + DAY_US, |today| today.ends.max(self.now));
        let key = (resource.name, bill.lane, today.map(|today| today.number / 86_400));
        let (row, expiry) = self.rows.entry(key).or_default();
        row.add(more);
        *expiry = (day_ends + days * DAY_US).next_multiple_of(MINUTE_US);
        self.seen.push(kind);
    }

    /// Returns true if the next entry will give rows their day.
    pub fn has_rows_to_date(&self) -> bool {
        self.periods.contains_key(&DAYS) && self.rows.keys().any(|(_, _, day)| day.is_none())
    }

    /// Dates the rows that have no day, and removes those that have expired.
    pub(super) fn sweep_rows(&mut self) {
        let today = self.periods.get(&DAYS).map(|today| today.number / 86_400);
        let undated = self.rows.keys().filter(|(_, _, day)| day.is_none() && today.is_some());
        for key @ (resource, lane, _) in undated.copied().collect::<Vec<_>>() {
            let (more, expiry) = self.rows.remove(&key).unwrap();
            let row = self.rows.entry((resource, lane, today)).or_default();
            row.0.add(more);
            row.1 = expiry;
            self.seen.push("row dated");
        }
        let before = self.rows.len();
        self.rows.retain(|_, (_, expiry)| *expiry > self.now);
        self.seen.extend((self.rows.len() < before).then_some("row expired"));
    }
}
