//! The state that lanes have from feature level 5: a lane's standing, and what they all share.
//!
//! Shares count reported usage, but a turn is taken before the report. A turn therefore costs the
//! *predicted* usage: a lane that has lately used 300 of every 4,000 that it asked for pays 300. A
//! report above that is debited at once. One below it becomes credit, which pays for up to half of
//! each later turn. So no refund moves a lane behind the clock, where it would shut out new lanes.

use serde::{Deserialize, Serialize};

use crate::collections::lane_order::Listing;
use crate::limit::part::Part;
use crate::model::ids::{LaneId, LeaseSeq};
use crate::model::time::LogTime;
use crate::state::lanes::binding::Binding;

/// The part of an estimate that is expected to be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsageRatio(u32);

impl UsageRatio {
    pub const FULL: Self = Self(1 << 20);
    /// The latest report counts as one in this many.
    const MEMORY: u32 = 4;

    /// The predicted price for an estimated one.
    pub fn of(self, price: u128) -> u128 {
        price * u128::from(self.0) / u128::from(Self::FULL.0)
    }

    /// Updates a moving average with the prices of a lease's usage and of its load.
    pub fn learn(average: &mut Option<Self>, used: u128, estimated: u128) {
        let ratio = used.min(estimated) * u128::from(Self::FULL.0) / estimated.max(1);
        let latest = u32::try_from(ratio).unwrap_or(Self::FULL.0).max(1);
        let earlier = average.map_or(latest, |average| average.0);
        *average = Some(Self((earlier * (Self::MEMORY - 1) + latest).div_ceil(Self::MEMORY)));
    }
}

/// The state that the lanes of a resource share, besides their virtual clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fairness {
    pub binding: Binding,
    /// The average over all lanes, with which a new lane starts.
    pub ratio: Option<UsageRatio>,
    /// The virtual time of the last turn that advanced the clock.
    pub last_turn: u128,
    /// `Some` while lanes have yet to follow a change or a reset.
    pub sweep: Option<LaneSweep>,
}

/// A pass over all lanes of a resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LaneSweep {
    pub next: LaneId,
    /// True if another change came meanwhile, so that the lanes before `next` need a second pass.
    pub again: bool,
    /// True while lanes may still have the form of level 4.
    pub upgrades: bool,
}

/// The first waiter of a lane. It keeps its price when another limit starts to bind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(Rust, packed(8))]
pub(crate) struct PricedHead {
    pub seq: LeaseSeq,
    pub price: u128,
    pub ratio: UsageRatio,
}

/// The state of one lane. It makes sense without the spec, so that a lane can follow a change later.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The epoch of the resource's clock that the lane has caught up with.
    pub epoch: u32,
    pub listing: Listing,
    pub head: Option<PricedHead>,
    pub ratio: Option<UsageRatio>,
    /// The price that the lane has paid for and not used.
    pub credit: u128,
    pub parts: Vec<Part>,
    /// The time up to which the parts have banked their refill.
    pub banked_at: LogTime,
}

impl Standing {
    pub fn ratio(&self, fairness: &Fairness) -> UsageRatio {
        self.ratio.or(fairness.ratio).unwrap_or(UsageRatio::FULL)
    }

    /// Pays as much of an amount as the credit allows. Returns that part.
    pub fn spend_credit(&mut self, amount: u128) -> u128 {
        let paid = self.credit.min(amount);
        self.credit -= paid;
        paid
    }
}
