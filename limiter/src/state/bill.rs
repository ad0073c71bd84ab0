//! The bill of a lease: its spend, and its charges to budgets.
//!
//! A *budget* is an ordinary resource that is charged together with the grants of another. Suppose
//! that `gpt` has the budget `tenant:{lane}`, and prices of 2.50 for input and 10 for output. A load
//! of 1,000 input and 500 output in the lane `acme` then charges 1,500 to the token limit of `gpt`,
//! and a spend of 7,500 to `tenant:acme`. A release that reports 100 output refunds 4,000 of that.
//!
//! The lease belongs to `gpt` alone. It is in no queue and has no timer at a budget, so a budget
//! costs a grant only its counters. `lease/budgets.rs` checks and charges them, and
//! `lease/billing.rs` corrects them.
//!
//! # Invariants
//!
//! - A grant charges its resource and all enforced budgets, or nothing.
//! - A bill refers to budgets by id, so one that is deleted and created again gets no correction.
//! - An instance is not evicted while a bill refers to it.

use serde::{Deserialize, Serialize};

use crate::collections::sums::Sums;
use crate::limit::Charge;
use crate::model::budget::Unpriced;
use crate::model::ids::ResourceId;
use crate::model::level::LEVEL_ENDINGS;
use crate::model::load::Load;
use crate::model::name::{LaneName, LimitName, ResourceName};
use crate::model::outcome::BillView;
use crate::model::price::Prices;
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::daily::row::Posting;

/// The part of a lease's record that only budgets, prices and daily usage need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bill {
    /// The prices at the grant, while the lease can still report.
    pub prices: Prices,
    /// The budgets that it can still correct.
    pub budgets: Vec<BudgetCharges>,
    /// The shadow budgets that would have rejected it.
    pub over_budget: Vec<String>,
    /// `None` without prices.
    pub spend: Option<u64>,
    /// The price of the running totals, below which no release takes the spend.
    pub floor: u64,
    pub unpriced: Option<Unpriced>,
    /// True after a `throttled` report, until a report of success.
    pub is_throttled: bool,
    pub adoption: Option<Box<Adoption>>,
    pub expiry: Option<Box<Expiry>>,
}
stored!(Bill: [prices, budgets, over_budget] spend [floor, unpriced, is_throttled, adoption] {
    1: expiry since LEVEL_ENDINGS
});

/// The data that a late report needs to amend the bill of an expired lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Expiry {
    pub granted: LogTime,
    /// The usage rows that count the lease, if any.
    pub posting: Option<Posting>,
    /// True once the usual retention is over, and the lease has lost its idempotency key.
    pub is_archived: bool,
}

/// The charges of one lease to one budget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BudgetCharges {
    pub id: ResourceId,
    pub name: ResourceName,
    pub limits: Box<[BudgetCharge]>,
}

/// The charge of one lease under one limit of a budget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BudgetCharge {
    pub charge: Charge,
    /// The highest usage that was charged or debited for, so that a retry debits nothing.
    pub counted: u64,
    /// The part of that which the cap on debt dropped. The release debits it again if it was used.
    pub dropped: u64,
}

/// The progress of a permit that became a lease before its load and its lane were known. It counts
/// in daily usage once it has both ended and been settled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Adoption {
    Unsettled,
    Settled {
        load: Load,
        lane: LaneName,
    },
    Ended {
        reported: Option<Load>,
    },
    /// Ended with a report that is an estimate.
    Estimated {
        reported: Load,
    },
}

impl BudgetCharges {
    /// The charged units by the id of their counter.
    pub fn units(&self) -> impl Iterator<Item = (u32, u64)> {
        self.limits.iter().map(|own| (own.charge.id, own.charge.amount))
    }

    /// The nonzero charges by name.
    pub fn charged(&self) -> Vec<(LimitName, u64)> {
        let charges = self.limits.iter().map(|own| &own.charge).filter(|charge| charge.amount > 0);
        charges.map(|charge| (charge.limit.clone(), charge.amount)).collect()
    }
}

impl Bill {
    /// Adds its charges to the index of charged budgets.
    pub fn list(&self, charged: &mut Sums<ResourceId>) {
        self.budgets.iter().for_each(|budget| charged.add(budget.id, budget.units()));
    }

    /// Drops what only a further report would need, and takes the charges out of that index.
    pub fn close(&mut self, charged: &mut Sums<ResourceId>) {
        self.budgets.iter().for_each(|budget| charged.remove(&budget.id, budget.units()));
        (self.prices, self.budgets, self.over_budget) = Default::default();
    }

    pub fn view(&self) -> BillView {
        BillView {
            spend: self.spend,
            budgets: self.budgets.iter().map(|it| (it.name.clone(), it.charged())).collect(),
            over_budget: self.over_budget.clone(),
            unpriced: self.unpriced.clone(),
        }
    }
}
