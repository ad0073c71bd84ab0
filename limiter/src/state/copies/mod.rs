//! Regional copies of global budgets.
//!
//! A *copy* is a resource that only bills can reach: it is in no list and no index of names. Grants
//! charge it like any budget. The region *reports* those charges to the global group in the
//! background, and learns the charges of other regions from *views* of the global budget.
//!
//! Each limit has the region's `used`, and the part of it that is `reported`. For example:
//!
//! | Step | `used` | `reported` | `sent` | Global |
//! |---|--:|--:|--:|--:|
//! | A view creates the copy | 40 | 40 | 0 | 40 |
//! | A grant charges 10 | 50 | 40 | 0 | 40 |
//! | A report opens | 50 | 50 | 10 | 40 |
//! | A grant charges 3. The global group adds the report, and 5 from another region | 53 | 50 | 10 | 55 |
//! | The report is confirmed, with a view | 58 | 55 | 0 | 55 |
//!
//! # Invariants
//!
//! - A copy counts every charge of its own region exactly once. So it ignores the usage in a view
//!   while it has an amount in the open report, which that view may or may not include, and it
//!   ignores a view from before its last confirmation.
//! - A new copy needs a view that includes the reports of all evicted ones: see [`Reports::floor`].
//! - A region has at most one open report, and the global group adds each number once.
//! - Copies follow the periods in views, and not the calendars of their region. A replica that is
//!   partitioned predicts them, and [`prediction`] undoes a wrong prediction.

pub(crate) mod follow;
mod lookup;
mod prediction;
pub(crate) mod read;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::ids::ResourceId;
use crate::model::name::{Placement, ResourceName};
use crate::model::time::LogTime;

/// The part of a resource's record that makes it a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BudgetCopy {
    /// The global index of its last view or confirmation.
    pub index: u64,
    /// True if the budget no longer exists, or allows no copies. Its amounts are still reported.
    pub is_gone: bool,
    /// The end of the pause in its last view, in the global group's log time.
    pub paused_until: LogTime,
    /// One for each limit of the spec, in its order.
    pub tallies: Box<[Tally]>,
    /// The rejections that no report contains yet.
    pub rejected: u64,
    /// While it is in the open report: the rejections that the report contains.
    pub in_report: Option<u64>,
    /// While it has changes to report: the entry of the first.
    pub changed: Option<u64>,
    /// The time of its last view or report, from which it expires.
    pub renewed: LogTime,
}

/// The reporting state of one limit of a copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// The number of the period that it counts, if that is known.
    pub period: Option<i64>,
    /// True until a view shows that the period has begun. Its amounts are held back until then.
    pub is_predicted: bool,
    /// The counter's usage, less the amount that no report contains yet.
    pub reported: u64,
    /// Its amount in the open report.
    pub sent: i128,
}

/// A region's side of its reports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reports {
    /// The number of the last report.
    pub number: u64,
    /// While that is unconfirmed: the time at which it was opened.
    pub opened: Option<LogTime>,
    /// The highest index of an evicted copy.
    pub floor: u64,
}

/// In the global group: the number and the time of each region's last report.
pub(crate) type Receipts = BTreeMap<Placement, (u64, LogTime)>;

/// The indexes of a region's copies.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyIndex {
    pub names: BTreeMap<ResourceName, ResourceId>,
    /// The copies with changes to report, longest waiting first.
    pub changed: BTreeSet<(u64, ResourceId)>,
    pub in_report: BTreeSet<ResourceId>,
    /// The other copies, in the order in which they expire.
    pub idle: BTreeSet<(LogTime, ResourceId)>,
}

impl CopyIndex {
    /// Lists a copy by its stage.
    pub fn list(&mut self, id: ResourceId, copy: &BudgetCopy) {
        self.changed.extend(copy.changed.map(|since| (since, id)));
        self.in_report.extend(copy.in_report.map(|_| id));
        if copy.changed.is_none() && copy.in_report.is_none() {
            self.idle.insert((copy.renewed, id));
        }
    }

    pub fn unlist(&mut self, id: ResourceId, copy: &BudgetCopy) {
        copy.changed.map(|since| self.changed.remove(&(since, id)));
        self.in_report.remove(&id);
        self.idle.remove(&(copy.renewed, id));
    }
}
