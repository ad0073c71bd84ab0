//! The messages between a global budget and its regional copies. `state/copies/mod.rs` explains them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::calendar::Calendar;
use crate::model::name::{LimitName, Placement, ResourceName};
use crate::model::numbers::OutOfBounds;
use crate::model::spec::{Cost, LimitSpec, ResourceSpec};
use crate::model::time::LogTime;

/// A global budget, as a node has read it from its replica of the global group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetView {
    /// The budget.
    pub name: ResourceName,
    /// The last entry that the replica had applied.
    pub index: u64,
    /// The replica's log time, to which the other times of the view are relative.
    pub at: LogTime,
    /// `None` if the budget does not exist, or allows no copies.
    pub spec: Option<Arc<ResourceSpec>>,
    /// The end of its pause; 0 if it is not paused.
    pub paused_until: LogTime,
    /// One for each limit of the spec, in its order.
    pub limits: Vec<LimitView>,
}

/// The period and the usage of one limit in a [`BudgetView`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitView {
    /// The number of the period; `None` until the global leader first reports one.
    pub period: Option<i64>,
    /// True if the replica has not seen this period begin, although the one before is over.
    pub is_predicted: bool,
    /// The estimated end of the period.
    pub ends_at: LogTime,
    /// The units in use.
    pub used: u64,
}

/// In a region: closes the open report if the global group has applied it, loads views, and then
/// opens the next report if none is open and a copy has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncBudgets {
    /// The number of the region's last report in the global group; `None` only loads the views.
    pub receipt: Option<Receipt>,
    /// The views, in any order.
    pub views: Vec<BudgetView>,
}

/// The progress of a region's reports, as a replica of the global group shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The last report that the replica has applied, or 0.
    pub number: u64,
    /// The last entry that it has applied.
    pub index: u64,
}

/// In the global group: adds a region's report to the budgets, unless it has been added before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChargeBudgets {
    /// The region.
    pub region: Placement,
    /// The number of the report.
    pub number: u64,
    /// The changes of the region's copies since their last report.
    pub budgets: Vec<BudgetReport>,
}

/// One budget's part of a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BudgetReport {
    /// The budget.
    pub name: ResourceName,
    /// The nonzero amounts.
    pub amounts: Vec<Amount>,
    /// The requests that the copy has rejected. They count only in statistics.
    pub rejected: u64,
}

/// A change in the usage of one limit. It applies only to the same cost, calendar and period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    /// The limit.
    pub limit: LimitName,
    /// Its cost.
    pub cost: Cost,
    /// Its calendar.
    pub calendar: Calendar,
    /// The number of the period, if the copy knows it.
    pub period: Option<i64>,
    /// The charges, less the refunds.
    pub units: i128,
}

impl Amount {
    /// Returns true if the limit has the amount's cost and calendar.
    pub(crate) fn counts_in(&self, limit: &LimitSpec) -> bool {
        limit.cost == self.cost && limit.calendar().as_ref() == Some(&self.calendar)
    }
}

/// Checks the number of views, and that each has a spec that can be copied.
pub(crate) fn validate_views(views: &[BudgetView]) -> Result<(), OutOfBounds> {
    let is_valid = |view: &BudgetView| {
        view.spec.as_ref().is_none_or(|spec| {
            spec.regional_copies
                && spec.limits.len() == view.limits.len()
                && spec.validate().is_ok()
        })
    };
    check_count(views.len())?;
    let invalid = views.iter().find(|view| view.name.is_template() || !is_valid(view));
    invalid.map_or(Ok(()), |view| Err(OutOfBounds(format!("the view of {} is invalid", view.name))))
}

impl ChargeBudgets {
    pub(crate) fn validate(&self) -> Result<(), OutOfBounds> {
        if self.budgets.iter().any(|budget| budget.name.is_template()) {
            return Err(OutOfBounds("a report names a template".to_owned()));
        }
        check_count(self.budgets.len())
    }
}

fn check_count(budgets: usize) -> Result<(), OutOfBounds> {
    let max = caps::SYNC_BUDGETS_MAX;
    if budgets > max {
        return Err(OutOfBounds(format!("a command may concern at most {max} budgets")));
    }
    Ok(())
}
