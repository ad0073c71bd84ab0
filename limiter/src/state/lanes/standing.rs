//! The state that lanes have from feature level 5: a lane's standing, and what they all share.
//!
//! Shares count reported usage, but a turn is taken before the report. A turn therefore costs the
//! *predicted* usage: a lane that has lately used 300 of every 4,000 that it asked for pays 300. A
//! report above that is debited at once. One below it becomes credit, which pays for up to half of
//! each later turn. So no refund moves a lane behind the clock, where it would shut out new lanes.
//!
//! While slots bind, the usage is the time for which a lease holds its slot. A prediction that is
//! too short is corrected at the release, but one that is too long keeps the lane from the grant that
//! would correct it. So from level 6 the average starts at almost nothing, and falls quickly.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::collections::lanes::order::Listing;
use crate::limit::part::Part;
use crate::model::ids::{LaneId, LeaseSeq};
use crate::model::time::{LogTime, us};
use crate::state::lanes::binding::Binding;

/// The stride of a usage, as a multiple of the stride that was estimated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsageRatio(u32);

impl UsageRatio {
    pub const FULL: Self = Self(1 << 20);
    /// The latest report counts as one in this many.
    const MEMORY: u64 = 4;
    /// Small reports never make a turn cheaper than this, because the next requests may use more.
    const LEAST: Self = Self(Self::FULL.0 / 64);

    fn new(part: u128, whole: u128) -> Self {
        let ratio = part * u128::from(Self::FULL.0) / whole.max(1);
        Self(u32::try_from(ratio).unwrap_or(u32::MAX).max(1))
    }

    /// The ratio of a report, given the strides of the usage and of the load.
    pub fn of_report(used: u128, estimated: u128) -> Self {
        Self(Self::new(used, estimated).0.clamp(Self::LEAST.0, Self::FULL.0))
    }

    /// The ratio of a lease that held its slot for this long.
    pub fn of_hold(held_us: u64) -> Self {
        Self::new(held_us.into(), us(caps::LANE_SLOT_MS).into())
    }

    /// The predicted stride for an estimated one.
    pub fn of(self, stride: u128) -> u128 {
        stride * u128::from(self.0) / u128::from(Self::FULL.0)
    }

    /// This moving average after one more lease.
    fn after(self, latest: Self) -> Self {
        let sum = u64::from(self.0) * (Self::MEMORY - 1) + u64::from(latest.0);
        Self(u32::try_from(sum.div_ceil(Self::MEMORY)).unwrap_or(u32::MAX))
    }
}

/// The quantity that the stride of a turn predicts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Measure {
    /// The reported usage.
    #[default]
    Report,
    /// The time for which a slot is held.
    Hold,
}

/// The moving average of the ratios in each measure. `None` until a lease has ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Averages {
    report: Option<UsageRatio>,
    hold: Option<UsageRatio>,
}

impl Averages {
    /// The average in a measure. Until there is one, that of `others` stands in for it.
    pub fn get(self, measure: Measure, others: Self) -> UsageRatio {
        let average = match measure {
            Measure::Report => self.report.or(others.report),
            Measure::Hold => self.hold.or(others.hold),
        };
        average.unwrap_or(UsageRatio::FULL)
    }

    /// Predicts almost no time for a hold, unless one has been measured.
    pub fn assume_brief_holds(&mut self) {
        self.hold.get_or_insert(UsageRatio::of_hold(0));
    }

    /// Lowers the predicted hold to at most twice the latest one.
    pub fn cap_hold(&mut self, latest: UsageRatio) {
        self.hold = self.hold.map(|average| UsageRatio(average.0.min(latest.0.saturating_mul(2))));
    }

    pub fn learn(&mut self, measure: Measure, latest: UsageRatio, others: Self) {
        let average = Some(self.get(measure, others).after(latest));
        match measure {
            Measure::Report => self.report = average,
            Measure::Hold => self.hold = average,
        }
    }
}

/// The state that the lanes of a resource share, besides their virtual clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fairness {
    pub binding: Binding,
    /// The averages over all lanes, with which a new lane starts.
    pub averages: Averages,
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

/// The first waiter of a lane. It keeps its stride when another limit starts to bind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(Rust, packed(8))]
pub(crate) struct HeadStride {
    pub seq: LeaseSeq,
    pub stride: u128,
    pub measure: Measure,
    pub ratio: UsageRatio,
}

/// The state of one lane. It makes sense without the spec, so that a lane can follow a change later.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The epoch of the resource's clock that the lane has caught up with.
    pub epoch: u32,
    pub listing: Listing,
    pub head: Option<HeadStride>,
    pub averages: Averages,
    /// The stride that the lane has paid for and not used.
    pub credit: u128,
    pub parts: Vec<Part>,
    /// The time up to which the parts have banked their refill.
    pub banked_at: LogTime,
}

impl Standing {
    pub fn ratio(&self, measure: Measure, fairness: &Fairness) -> UsageRatio {
        self.averages.get(measure, fairness.averages)
    }

    /// Pays as much of an amount as the credit allows. Returns that part.
    pub fn spend_credit(&mut self, amount: u128) -> u128 {
        let paid = self.credit.min(amount);
        self.credit -= paid;
        paid
    }
}
