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
//! If that request may generate 4,000 tokens, it also *earmarks* the 35,000 that they would cost beyond
//! its charge. An earmark is no usage: it only holds back other requests that have one.
//!
//! # Invariants
//!
//! - A grant charges its resource and all enforced budgets, or nothing.
//! - A bill refers to budgets by id, so one that is deleted and created again gets no correction.
//! - Only a held lease has earmarks.
//! - An instance is not evicted while a bill refers to it.

use serde::{Deserialize, Serialize};

use crate::collections::sums::Sums;
use crate::limit::Charge;
use crate::model::ids::ResourceId;
use crate::model::level::{LEVEL_EDITS, LEVEL_ENDINGS};
use crate::model::load::Load;
use crate::model::name::{LaneName, LimitName, ResourceName};
use crate::model::outcome::BillView;
use crate::model::price::Prices;
use crate::model::pricing::Unpriced;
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
    pub earmarks: Vec<Earmark>,
    /// The part of `spend` that the release has left unknown.
    pub estimated_spend: u64,
    /// True if another lease pays for the request, so that `spend` counts only in this one's budgets.
    pub is_paid: bool,
}
stored!(Bill: [prices, budgets, over_budget] spend [floor, unpriced, is_throttled, adoption] {
    1: expiry since LEVEL_ENDINGS,
    2: earmarks since LEVEL_EDITS,
    3: estimated_spend since LEVEL_EDITS,
    4: is_paid since LEVEL_EDITS,
});

/// The amount that a lease may still cost one budget, beyond its charges.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Earmark {
    pub budget: ResourceId,
    /// The nonzero units, by the id of their counter.
    pub units: Box<[(u32, u64)]>,
}

/// The sums over all bills, by budget.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct BillIndex {
    /// The charges that leases can still correct.
    pub charged: Sums<ResourceId>,
    pub earmarked: Sums<ResourceId>,
}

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
    /// The part of `counted` that the cap on debt dropped. The release debits it again if it was used.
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
    /// Adds its charges and earmarks to the index.
    pub fn list(&self, index: &mut BillIndex) {
        self.budgets.iter().for_each(|budget| index.charged.add(budget.id, budget.units()));
        self.earmarks
            .iter()
            .for_each(|it| index.earmarked.add(it.budget, it.units.iter().copied()));
    }

    pub fn end_earmarks(&mut self, index: &mut BillIndex) {
        for Earmark { budget, units } in std::mem::take(&mut self.earmarks) {
            index.earmarked.remove(&budget, units.into_iter());
        }
    }

    /// Drops what only a further report would need, and takes it out of the index.
    pub fn close(&mut self, index: &mut BillIndex) {
        self.end_earmarks(index);
        self.budgets.iter().for_each(|budget| index.charged.remove(&budget.id, budget.units()));
        (self.prices, self.budgets, self.over_budget) = Default::default();
    }

    /// The spend that is invoiced for this lease.
    pub fn own_spend(&self) -> Option<u64> {
        self.spend.map(|spend| if self.is_paid { 0 } else { spend })
    }

    pub fn view(&self) -> BillView {
        BillView {
            spend: self.own_spend(),
            budgets: self.budgets.iter().map(|it| (it.name.clone(), it.charged())).collect(),
            over_budget: self.over_budget.clone(),
            unpriced: self.unpriced.clone(),
        }
    }
}
