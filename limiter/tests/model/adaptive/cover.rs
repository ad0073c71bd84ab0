//! An upper bound on the usage of a rate limit. If a request fits on top of that usage, the limit
//! has no reason to delay it.

use ratequeue_limiter::{PaceCause, Rule, caps};

use super::bound::{Bias, TimedCharge, fits, scaled, window_us};
use super::{Lease, Limit};
use crate::run::ensure;

#[derive(Debug, Default)]
pub struct UpperBound {
    /// The charges, each with its lane. A charge without a lane counts in every lane.
    charges: Vec<(TimedCharge, Option<String>)>,
    /// The index of the first charge of the current calendar period.
    period_from: usize,
    /// The last time at which provider feedback or a saturated queue may have used up the capacity
    /// that the pace allows, or 0 for never.
    pub disturbed_at: u64,
    /// The start of the current probe interval. A paced limit with a long window must admit at
    /// least one request (a probe) per interval.
    pub probed_at: u64,
}

impl UpperBound {
    pub fn begin_period(&mut self) {
        self.period_from = self.charges.len();
    }

    pub fn charge(&mut self, lane: Option<&str>, units: u64, now: u64) {
        self.charges.push(((now, units.into()), lane.map(str::to_owned)));
    }

    /// Assumes the largest debt that a limit can have.
    pub fn exhaust(&mut self, rule: Rule, now: u64) {
        self.charge(None, rule.capacity() + rule.quota(), now);
    }

    fn fits(&self, rule: Rule, lane: Option<&str>, cost: u64, now: u64) -> bool {
        let from = if let Rule::FixedWindow { .. } = rule { self.period_from } else { 0 };
        let is_own =
            |other: &Option<String>| lane.is_none() || other.is_none() || other.as_deref() == lane;
        let charges = self.charges[from..].iter().filter(|(_, other)| is_own(other));
        fits(rule, charges.map(|(units, _)| *units), cost, now, Bias::Strict)
    }

    /// Checks that a limit has a reason to block a request.
    pub fn check_blocked(&self, limit: &Limit<'_>, lease: &Lease, now: u64) -> Result<(), String> {
        let rule = limit.spec.rule;
        // If lanes reserve a part of the limit, a request is certain to fit only when nothing is in
        // use.
        let mut lanes = limit.resource.lanes.values();
        let has_reserves = lanes.any(|lane| lane.reserve.contains_key(limit.name));
        let cost = if has_reserves { u64::MAX } else { lease.load.cost(&limit.spec.cost).max(1) };

        let is_paced_out = if limit.is_metered() {
            !self.fits_meters(limit, cost, now)
        } else {
            limit.pace() < rule.quota() && now < self.probed_at + caps::PROBE_INTERVAL_MS * 1000
        };
        let has_reason = limit.usage.is_some_and(|usage| usage.reserved > 0)
            || is_paced_out
            || !self.fits(rule, None, cost, now);
        ensure(has_reason, || {
            format!("{lease:?} is blocked without a reason at {now} after {self:?}")
        })
    }

    /// Returns true if a metered limit is certain to admit a cost. Charges and feedback affect such
    /// a limit for at most two windows. The cost must therefore fit one burst together with the
    /// charges of the last two windows, and `disturbed_at` must be at least that long ago.
    fn fits_meters(&self, limit: &Limit<'_>, cost: u64, now: u64) -> bool {
        let (rule, pace) = (limit.spec.rule, limit.pace());
        let burst = match limit.usage.and_then(|usage| usage.pace_cause) {
            Some(PaceCause::Starting) => 1,
            _ => scaled(rule, pace).capacity().min(pace - limit.headroom()),
        };
        // Dividing microseconds by 500 gives twice the window in milliseconds.
        let two_windows = Rule::SlidingWindow { quota: burst, window_ms: window_us(rule) / 500 };
        (self.disturbed_at == 0 || now >= self.disturbed_at + window_us(two_windows))
            && self.fits(two_windows, None, cost, now)
    }

    /// Checks that a lane's ceiling has a reason to block a request. A reduced pace is not a
    /// reason, because ceilings do not depend on the pace.
    pub fn check_ceiling(&self, limit: &Limit<'_>, lease: &Lease, now: u64) -> Result<(), String> {
        let (ceiling, cost) = (limit.ceiling(lease), lease.load.cost(&limit.spec.cost).max(1));
        ensure(ceiling.is_some_and(|rule| !self.fits(rule, Some(&lease.lane), cost, now)), || {
            format!("{lease:?} is wrongly blocked by {ceiling:?} at {now} after {self:?}")
        })
    }
}
