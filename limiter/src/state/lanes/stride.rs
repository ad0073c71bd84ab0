//! The stride of a request: the virtual time that it takes at weight 1.
//!
//! Lanes share the limit that binds, so the stride is the time that this limit needs for the request.
//! With 500 requests and 90,000 tokens a minute, a load of 3,000 costs 0.12 s while `rpm` binds, and
//! 2 s while `tpm` does. Until a limit has held a waiter back, the highest of these strides applies, as
//! in dominant resource fairness (A. Ghodsi et al., 2011).
//!
//! Slots have no stride until a hold is measured, so they take no part in that comparison. Instead they
//! count as binding if all are taken, or if the resource has no other limit.

use crate::caps;
use crate::limit::{Fit, Limit};
use crate::model::load::Load;
use crate::model::name::LaneName;
use crate::model::spec::{Cost, LimitSpec, TrueUp};
use crate::state::lanes::binding::horizon_ms;
use crate::state::lanes::standing::Measure;
use crate::state::resource::Resource;

/// Virtual time per unit of load at weight 1. The usual weights divide it, so their ties are exact.
const TIME_PER_UNIT: u128 = 18_018_000;
/// Units per millisecond of a limit's time.
const UNITS_PER_MS: u64 = 1 << 20;

/// The virtual time that some units take. 0 counts as 1.
pub(crate) fn virtual_cost(units: u64, weight: u64) -> u128 {
    u128::from(units.max(1)) * TIME_PER_UNIT / u128::from(weight.max(1))
}

/// Returns true for a limit on the number of leases held.
fn counts_leases(limit: &LimitSpec) -> bool {
    !limit.rule.is_rate() && limit.cost == Cost::One
}

impl Resource {
    fn has_only_slots(&self) -> bool {
        self.spec.limits.values().all(counts_leases)
    }

    fn learns_holds(&self) -> bool {
        self.lane_clock().is_some_and(|clock| clock.learns_holds)
    }

    /// Returns true if lanes share the load, which users may have chosen to stand for a slot's time.
    /// A load with dimensions ends that, because the clients estimate such loads automatically.
    pub(crate) fn shares_load(&self) -> bool {
        self.has_only_slots() && !self.lane_clock().is_some_and(|clock| clock.has_dimensions)
    }

    /// Returns true if lanes share the time of slots whenever those bind.
    pub(crate) fn measures_holds(&self) -> bool {
        self.spec.limits.values().any(counts_leases) && !self.shares_load()
    }

    /// The quantity that the lanes share in the limit that binds.
    pub(crate) fn measure(&self) -> Measure {
        if self.measures_holds() && self.slots_bind() { Measure::Hold } else { Measure::Report }
    }

    fn slots_bind(&self) -> bool {
        let is_full =
            |limit: Limit<'_>| counts_leases(limit.spec) && limit.fit(1) == Fit::OnRelease;
        match self.binding_limit() {
            Some(limit) => counts_leases(limit.spec),
            None => self.learns_holds() && (self.has_only_slots() || self.limits().any(is_full)),
        }
    }

    /// The limit that binds. `None` until one of several limits has held a waiter back.
    fn binding_limit(&self) -> Option<Limit<'_>> {
        let binding = self.fairness()?.binding.limit?;
        self.limits().find(|limit| limit.counter.id == binding)
    }

    /// Returns true if rate limits count a cost, and keep its units even if they are not used.
    pub(crate) fn keeps_unused(&self, cost: &Cost) -> bool {
        let rates = self.spec.limits.values().filter(|it| it.rule.is_rate() && it.cost == *cost);
        rates.map(|limit| limit.true_up != TrueUp::Both).min().unwrap_or(false)
    }

    pub(crate) fn stride_of(&self, load: &Load) -> u128 {
        self.stride(|cost| load.cost(cost))
    }

    /// The stride of a usage, given its units under each cost. At most that of a whole quota.
    pub(crate) fn stride(&self, units: impl Fn(&Cost) -> u64) -> u128 {
        if self.shares_load() {
            return virtual_cost(units(&Cost::Load), 1);
        }
        let stride = |limit: Limit<'_>| {
            let pace = limit.pace();
            let per_unit = (horizon_ms(&limit) * UNITS_PER_MS / pace).max(1);
            virtual_cost(units(&limit.spec.cost).min(pace), 1) * u128::from(per_unit)
        };
        if let Some(limit) = self.binding_limit() {
            return stride(limit);
        }
        // This decides like `slots_bind`, in one pass over the limits.
        let (mut of_slots, mut of_others, mut is_full) = (0, None, false);
        for limit in self.limits() {
            if counts_leases(limit.spec) {
                is_full |= limit.fit(1) == Fit::OnRelease;
                of_slots = of_slots.max(stride(limit));
            } else {
                of_others = of_others.max(Some(stride(limit)));
            }
        }
        match of_others {
            Some(of_others) if !self.learns_holds() => of_others.max(of_slots),
            Some(of_others) if !is_full => of_others,
            Some(_) | None => of_slots,
        }
    }

    /// The most that a lane may stay behind the clock while a ceiling blocks it: a part of its smallest
    /// ceiling, and the last turn, by which a lane with a lower weight may have moved the clock.
    pub(crate) fn lag_max(&self, lane: &LaneName, request: u128) -> u128 {
        let (settings, whole) = (self.spec.lane(lane), self.stride(|_| u64::MAX));
        let ceilings = self.limits().filter_map(|limit| {
            let ceiling = limit.pace().min(*settings.max.get(limit.name)?);
            Some(whole / u128::from(limit.pace()) * u128::from(ceiling))
        });
        let slack = ceilings.min().unwrap_or(0) / u128::from(caps::LANE_SLACK_DIVISOR);
        let slack = if self.shares_load() { request } else { slack };
        let last_turn = self.fairness().map_or(0, |fairness| fairness.last_turn);
        (slack / u128::from(settings.weight.max(1))).saturating_add(last_turn)
    }

    /// The most that a lane can owe: the stride of a whole quota. Without one, it is a multiple of the
    /// stride of a request.
    pub(crate) fn debt_max(&self, request: u128) -> u128 {
        match self.shares_load() {
            true => request.saturating_mul(caps::LANE_DEBT_REQUESTS.into()),
            false => self.stride(|_| u64::MAX),
        }
    }
}
