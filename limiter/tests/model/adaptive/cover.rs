//! An upper bound on the usage of a rate limit. If a request fits on top of that usage, the limit
//! has no reason to delay it.
//!
//! The pace of a limit is enforced in one of two ways. A *short adaptive* limit (one with a window
//! of at most a minute) spaces its grants out. A limit with a longer window can block at its pace,
//! but must still admit one request (a *probe*) per probe interval.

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
    /// The latest time at which all that the pace allows may have been used up, whatever the
    /// charges were, or 0 for never. The causes are provider feedback, a change of the pace or of
    /// the definition, and a grant that had to wait.
    pub pace_exhausted_at: u64,
    /// The start of the current probe interval: the last grant, or the last change of the pace or
    /// of the definition.
    pub probed_at: u64,
}

impl UpperBound {
    pub fn begin_period(&mut self) {
        self.period_from = self.charges.len();
    }

    /// Assumes that a calendar has returned to its first period.
    pub fn count_all_periods(&mut self) {
        self.period_from = 0;
    }

    pub fn charge(&mut self, lane: Option<&str>, units: u64, now: u64) {
        self.charges.push(((now, units.into()), lane.map(str::to_owned)));
    }

    /// Assumes the largest debt that a limit can have.
    pub fn exhaust(&mut self, rule: Rule, now: u64) {
        self.charge(None, rule.capacity() + rule.quota(), now);
    }

    /// Returns true if a cost is certain to fit under `rule`, given the charges of one lane, or of
    /// all lanes if `lane` is `None`.
    fn fits(&self, rule: Rule, lane: Option<&str>, cost: u64, now: u64) -> bool {
        let from = if let Rule::FixedWindow { .. } = rule { self.period_from } else { 0 };
        let is_own =
            |other: &Option<String>| lane.is_none() || other.is_none() || other.as_deref() == lane;
        let charges = self.charges[from..].iter().filter(|(_, other)| is_own(other));
        fits(rule, charges.map(|(units, _)| *units), cost, now, Bias::Strict)
    }

    /// Checks that a limit was right to block a request. One of three reasons must apply:
    /// fast-grant blocks have reserved some of its units, the request may exceed the pace, or it
    /// may exceed the configured rule.
    pub fn check_blocked(&self, limit: &Limit<'_>, lease: &Lease, now: u64) -> Result<(), String> {
        let rule = limit.spec.rule;
        // If lanes reserve a part of the limit, a request is certain to fit only when nothing is in
        // use. `fits` treats a cost of `u64::MAX` in just that way.
        let mut lanes = limit.resource.lanes.values();
        let has_reserves = lanes.any(|lane| lane.reserve.contains_key(limit.name));
        let cost = if has_reserves { u64::MAX } else { lease.load.cost(&limit.spec.cost).max(1) };

        let is_blocked_by_pace = if limit.is_short_adaptive() {
            !self.surely_fits_pace(limit, cost, now)
        } else {
            limit.pace() < rule.quota() && now < self.probed_at + caps::PROBE_INTERVAL_MS * 1000
        };
        let has_reason = limit.usage.is_some_and(|usage| usage.reserved > 0)
            || is_blocked_by_pace
            || !self.fits(rule, None, cost, now);
        ensure(has_reason, || {
            format!("{lease:?} is blocked without a reason at {now} after {self:?}")
        })
    }

    /// Returns true if the pace of a short adaptive limit is certain to admit a cost. A charge or
    /// provider feedback can delay requests for at most two windows. The cost is therefore certain
    /// to fit if the pace was not exhausted in the last two windows, and if the cost plus all
    /// charges of those windows is at most one burst at the current pace.
    fn surely_fits_pace(&self, limit: &Limit<'_>, cost: u64, now: u64) -> bool {
        let (rule, pace) = (limit.spec.rule, limit.pace());
        let burst = match limit.usage.and_then(|usage| usage.pace_cause) {
            // During a slow start, only a single unit is certain to fit.
            Some(PaceCause::Starting) => 1,
            _ => scaled(rule, pace).capacity().min(pace - limit.headroom()),
        };
        // Dividing microseconds by 500 gives twice the window in milliseconds.
        let two_windows = Rule::SlidingWindow { quota: burst, window_ms: window_us(rule) / 500 };
        (self.pace_exhausted_at == 0 || now >= self.pace_exhausted_at + window_us(two_windows))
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
