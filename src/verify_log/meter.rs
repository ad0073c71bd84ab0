//! Recounts the last window of a *metered* limit: an adaptive one with a window of at most a minute.
//!
//! ```text
//!   admitted   the grants in the window, less what they did not use     at most the quota
//!   accepted   the same without the requests that were rejected         at most the pace
//! ```
//!
//! A cost above the bound fits an empty window. The headroom is not checked: evenly spaced grants keep
//! it free on average, and not in every window. From feature level 6, a limit without a number may follow
//! the provider's bucket, which admits up to twice its `limit` in a window.
//!
//! Both sums are lower bounds. They omit debts, because the log shows how much of a debt the limit
//! took, but not how much its window did. The accepted sum starts again at a lower `limit`.

use std::collections::VecDeque;

use ratequeue_limiter::{
    Cost, FeedbackSpec, LEVEL_NOISE, LeaseId, LimitSpec, LimitUsage, Load, LogTime, PaceCause,
    TrueUp, caps,
};

use super::accounts::dimension;
use super::limit::{Check, Peak};

/// The most by which a gradual rise can be ahead of the last `paced` event, in percent.
const UNANNOUNCED_RISE_PERCENT: u64 = 7;

/// The recount of one metered limit.
#[derive(Debug)]
pub struct Meter {
    pub limit: LimitSpec,
    /// The highest pace that can be in force; `None` until the end of an entry that may have
    /// changed it without an event.
    pace: Option<u64>,
    /// True if that pace is a provider's `limit`.
    is_reported: bool,
    /// The charges that may lie in the window, oldest first.
    charges: VecDeque<Charge>,
    admitted: u64,
    accepted: u64,
    /// Earlier charges are not counted, because a lease from before the recount can refund them.
    counts_from: LogTime,
    /// Earlier charges do not count as accepted.
    accepts_from: LogTime,
    most: Peak,
}

#[derive(Debug)]
struct Charge {
    at: LogTime,
    lease: LeaseId,
    units: u64,
    is_accepted: bool,
}

impl Meter {
    /// Starts a recount if the limit is metered.
    pub fn new(limit: &LimitSpec, feedback: FeedbackSpec) -> Option<Self> {
        let is_short = limit.rule.window_ms()? <= caps::PACED_WINDOW_MS_MAX;
        (feedback.adaptive && is_short).then(|| Self {
            limit: limit.clone(),
            pace: None,
            charges: VecDeque::new(),
            admitted: 0,
            accepted: 0,
            counts_from: LogTime(0),
            accepts_from: LogTime(0),
            is_reported: false,
            most: Peak { bound: limit.rule.quota(), ..Peak::default() },
        })
    }

    /// Continues the recount of an earlier spec. Its charges carry over if they are known and mean
    /// the same.
    pub fn succeed(&mut self, old: Self, is_known: bool) {
        self.most = Peak { bound: self.most.bound.max(old.most.bound), ..old.most };
        if is_known && old.window_us() == self.window_us() && old.limit.cost == self.limit.cost {
            (self.charges, self.counts_from) = (old.charges, old.counts_from);
            (self.admitted, self.accepted) = (old.admitted, old.accepted);
            self.accepts_from = old.accepts_from;
        }
    }

    /// Ignores the charges that share a segment of the window with those of unknown leases.
    pub fn start_after(&mut self, at: LogTime) {
        if self.charges.is_empty() {
            self.counts_from = self.next_segment(at);
        }
    }

    /// Starts the recount again, after the usage has been set.
    pub fn restart(&mut self, at: LogTime) {
        self.charges.clear();
        (self.admitted, self.accepted) = (0, 0);
        self.start_after(at);
    }

    /// A time that lies in a later segment of the limiter's window than `at`.
    fn next_segment(&self, at: LogTime) -> LogTime {
        at.after_us(self.window_us().div_ceil(caps::SEGMENTS_PER_WINDOW))
    }

    pub fn most(&self) -> Peak {
        self.most
    }

    pub fn limit(&self) -> &LimitSpec {
        &self.limit
    }

    fn window_us(&self) -> u64 {
        self.limit.rule.window_ms().unwrap_or_default().saturating_mul(1_000)
    }

    /// Follows a `paced` event. `is_reported` marks a provider's `limit`.
    pub fn announce(&mut self, pace: Option<u64>, is_reported: bool, at: LogTime) {
        let has_risen = self.is_reported && self.pace.is_some_and(|old| Some(old) <= pace);
        if is_reported && !has_risen {
            // The limiter may scale the last window down to a lower `limit`.
            self.charges.iter_mut().for_each(|charge| charge.is_accepted = false);
            (self.accepted, self.accepts_from) = (0, self.next_segment(at));
        }
        self.set_pace(pace, is_reported);
    }

    /// Only the quota and a provider's `limit` are exact.
    fn set_pace(&mut self, pace: Option<u64>, is_reported: bool) {
        let quota = self.limit.rule.quota();
        let rise = |pace: u64| if is_reported { 0 } else { pace * UNANNOUNCED_RISE_PERCENT / 100 };
        self.pace = Some(pace.map_or(quota, |pace| quota.min(pace + rise(pace))));
        self.is_reported = is_reported;
    }

    pub fn lacks_pace(&self) -> bool {
        self.pace.is_none()
    }

    /// Takes the pace from the state, for a change that has no event.
    pub fn adopt_pace(&mut self, usage: &LimitUsage) {
        self.set_pace(usage.pace, usage.pace_cause == Some(PaceCause::ProviderLimit));
    }

    /// Forgets the pace if nothing is in use, since an idle instance is evicted without an event.
    pub fn forget_pace_if_idle(&mut self, now: LogTime) {
        self.pass(now);
        self.pace = self.pace.filter(|_| self.admitted > 0);
    }

    /// Checks that a grant or a block of `units` fits beside the `reserved` units of other blocks.
    pub fn check(&mut self, units: u64, reserved: u64, level: u32, at: LogTime) -> Check {
        if let breach @ Check::Breach(_) = self.check_quota(units, reserved, at) {
            return breach;
        }
        let quota = self.limit.rule.quota();
        let pace = self.pace.unwrap_or(quota);
        let may_refill = self.is_reported && quota >= caps::OPEN_QUOTA && level >= LEVEL_NOISE;
        let bound = if may_refill { 2 * pace } else { pace };
        let accepted = self.accepted.saturating_add(reserved);
        if units == 0 || accepted.saturating_add(units.min(pace)) <= bound {
            return Check::Ok;
        }
        self.breach(format!(
            "{units} units were admitted after {accepted} at a pace of at most {pace}"
        ))
    }

    /// Checks a charge against the configured quota, without the pace.
    pub fn check_quota(&mut self, units: u64, reserved: u64, at: LogTime) -> Check {
        self.pass(at);
        let (quota, admitted) = (self.limit.rule.quota(), self.admitted.saturating_add(reserved));
        if units == 0 || admitted.saturating_add(units.min(quota)) <= quota {
            return Check::Ok;
        }
        self.breach(format!("{units} units were admitted after {admitted} in a window of {quota}"))
    }

    fn breach(&mut self, detail: String) -> Check {
        self.most.breaches += 1;
        Check::Breach(detail)
    }

    /// Adds the charge of a lease.
    pub fn charge(&mut self, lease: LeaseId, load: &Load, index: u64, at: LogTime) {
        self.pass(at);
        let units = load.cost(&self.limit.cost);
        if units == 0 || at < self.counts_from {
            return;
        }
        let charge = Charge { at, lease, units, is_accepted: at >= self.accepts_from };
        self.admitted = self.admitted.saturating_add(units);
        self.accepted = self.accepted.saturating_add(charge.accepted());
        self.charges.push_back(charge);
        if self.admitted > self.most.units {
            (self.most.units, self.most.index) = (self.admitted, index);
        }
    }

    /// Takes the request of a lease out of the accepted units.
    pub fn reject(&mut self, lease: LeaseId, granted: LogTime) {
        self.edit(lease, granted, |charge| charge.is_accepted = false);
    }

    /// Refunds the whole charge of a lease that was not delivered.
    pub fn cancel(&mut self, lease: LeaseId, granted: LogTime) {
        self.edit(lease, granted, |charge| charge.units = 0);
    }

    /// Lowers the charge of a released lease to its usage. The refund in the log is not enough,
    /// because a bucket refunds only what has not drained.
    pub fn true_up(&mut self, lease: LeaseId, granted: LogTime, used: &Load) {
        let used = match (&self.limit.cost, used) {
            (Cost::One, _) | (Cost::Dimension(_), Load::Scalar(_)) => None,
            (Cost::Load, _) => Some(used.total()),
            (Cost::Dimension(name), Load::Map(_)) => dimension(used, name.as_str()),
        };
        if let (Some(used), TrueUp::Both) = (used, self.limit.true_up) {
            self.edit(lease, granted, |charge| charge.units = charge.units.min(used));
        }
    }

    /// Lowers the latest charge of a lease, if it is still in the window.
    fn edit(&mut self, lease: LeaseId, granted: LogTime, lower: impl FnOnce(&mut Charge)) {
        let from = self.charges.partition_point(|charge| charge.at < granted);
        let to = self.charges.partition_point(|charge| charge.at <= granted);
        let mut charges = self.charges.range_mut(from..to);
        let Some(charge) = charges.rfind(|charge| charge.lease == lease) else { return };
        let (admitted, accepted) = (charge.units, charge.accepted());
        lower(charge);
        self.admitted = self.admitted.saturating_sub(admitted - charge.units);
        self.accepted = self.accepted.saturating_sub(accepted - charge.accepted());
    }

    /// Drops the charges that have left the window.
    fn pass(&mut self, now: LogTime) {
        while let Some(oldest) = self.charges.front()
            && oldest.at.after_us(self.window_us()) <= now
        {
            self.admitted = self.admitted.saturating_sub(oldest.units);
            self.accepted = self.accepted.saturating_sub(oldest.accepted());
            self.charges.pop_front();
        }
    }
}

impl Charge {
    fn accepted(&self) -> u64 {
        if self.is_accepted { self.units } else { 0 }
    }
}
