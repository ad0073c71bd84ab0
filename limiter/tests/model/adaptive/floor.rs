//! A lower bound on the usage of a rate limit. If a grant does not fit on top of that usage, the
//! limiter has admitted too much.
//!
//! A *short adaptive* limit is an adaptive limit with a window of at most a minute. Whatever its
//! algorithm, the limiter also counts its usage in sliding windows: all requests against the quota,
//! and the requests that the provider accepted against the pace.

use ratequeue_limiter::{LeaseId, Load, Rule, caps};

use super::bound::{
    Bias, TimedCharge, fits, scaled, sliding, with_ceiling_slack, with_overdraft_burst,
};
use super::{Lease, Limit};
use crate::run::ensure;

#[derive(Debug)]
struct Charge {
    at: u64,
    lease: LeaseId,
    lane: String,
    priority: u8,
    /// The units that the client may have used.
    units: u64,
    /// True if the charge was refunded because its grant was delivered late.
    is_deferred: bool,
    /// True if the client has used the late grant nevertheless.
    is_used: bool,
    /// True if the provider rejected the request.
    is_rejected: bool,
}

/// The charges of one limit. Each `*_from` field is the index of the first charge that a bound
/// counts. After a change that leaves it unspecified how much the existing charges still count, the
/// index moves past them all.
#[derive(Debug, Default)]
pub struct LowerBound {
    charges: Vec<Charge>,
    /// The first charge that counts against the configured rule and the ceilings.
    rule_from: usize,
    /// The first charge that counts against the quota of a short adaptive limit.
    window_from: usize,
    /// The first charge that counts against a short adaptive limit's pace, unless `window_from` is
    /// later.
    accepted_from: usize,
    /// The first charge that counts against the pace of a limit with a longer window. The charge
    /// must also be later than the time `pace_after`.
    pace_from: usize,
    pace_after: u64,
    /// True once the limiter may be spacing grants evenly. It then keeps the headroom free only on
    /// average, so the headroom is not checked for each grant.
    pub may_be_spaced: bool,
}

impl LowerBound {
    /// Ends a log entry. If `report_usage` suspended counting, it resumes with the next charge.
    pub fn end_entry(&mut self) {
        self.rule_from = self.rule_from.min(self.charges.len());
    }

    /// Stops counting earlier charges after a change of the definition or a new calendar period. If
    /// `keeps_window`, they still count against a short adaptive limit's quota and pace.
    pub fn restart(&mut self, keeps_window: bool) {
        (self.rule_from, self.pace_from) = (self.charges.len(), self.charges.len());
        if !keeps_window {
            self.window_from = self.charges.len();
        }
    }

    /// Notes that the provider has changed its limit. Earlier charges counted against the old
    /// limit, so they do not count against the new pace.
    pub fn restart_accepted(&mut self) {
        self.accepted_from = self.charges.len();
    }

    /// Notes feedback that may restore the provider's quota at some time up to `until`.
    pub fn restart_pace(&mut self, until: u64) {
        (self.pace_from, self.pace_after) = (self.charges.len(), self.pace_after.max(until));
    }

    /// Changes the latest charge of a lease, and restarts the bounds that this makes uncertain.
    fn correct(&mut self, lease: LeaseId, change: impl FnOnce(&mut Charge)) {
        self.restart_pace(0);
        let found = self.charges.iter().rposition(|charge| charge.lease == lease);
        if found < Some(self.accepted_from) {
            self.restart_accepted();
        }
        match found {
            Some(nth) if nth >= self.window_from => change(&mut self.charges[nth]),
            // The charge predates `window_from`. The limiter's sliding windows have only an
            // estimate of it, and may refund more than it was charged, so restart the count.
            _ => {
                found.into_iter().for_each(|nth| self.charges[nth].units = 0);
                self.window_from = self.charges.len();
            }
        }
    }

    /// Lowers the charge of a lease to its reported usage. Excess usage is ignored, because this is
    /// a lower bound.
    pub fn report_usage(&mut self, limit: &Limit<'_>, lease: LeaseId, used: &Load) {
        self.correct(lease, |charge| charge.units = charge.units.min(used.cost(&limit.spec.cost)));
        // With overdraft, unused units pay for any charge, including later ones of the entry.
        // Suspend counting until `end_entry`.
        if limit.spec.overdraft {
            self.rule_from = usize::MAX;
        }
    }

    /// Notes that the provider rejected a lease's request.
    pub fn reject(&mut self, lease: LeaseId) {
        self.may_be_spaced = true;
        self.correct(lease, |charge| charge.is_rejected = true);
    }

    pub fn lapse(&mut self, lease: LeaseId) {
        self.correct(lease, |charge| charge.units = 0);
    }

    pub fn defer(&mut self, lease: LeaseId) {
        self.correct(lease, |charge| charge.is_deferred = true);
    }

    /// Notes that a lease was used or has expired, so its charge counts even if it was deferred.
    pub fn confirm(&mut self, lease: LeaseId) {
        let charge = self.charges.iter_mut().rev().find(|charge| charge.lease == lease);
        charge.into_iter().for_each(|charge| charge.is_used = true);
    }

    pub fn charge(&mut self, id: LeaseId, lease: &Lease, units: u64, at: u64) {
        let (lane, is_deferred, is_used, is_rejected) = (lease.lane.clone(), false, false, false);
        self.charges.push(Charge {
            at,
            lease: id,
            lane,
            priority: lease.priority,
            units,
            is_deferred,
            is_used,
            is_rejected,
        });
    }

    /// The charges from the index `from` on for which `include` returns true.
    fn charges_from(
        &self,
        from: usize,
        include: impl Fn(&Charge) -> bool,
    ) -> impl Iterator<Item = TimedCharge> {
        let charges = self.charges.iter().skip(from).filter(move |charge| include(charge));
        charges.map(|charge| (charge.at, charge.units.into()))
    }

    /// Returns the headroom that a request may borrow. Borrowing requires an earlier grant to a
    /// lower priority, or to another lane at the same priority. At most 5% of the pace is lent.
    fn borrowable_headroom(&self, limit: &Limit<'_>, lease: &Lease) -> u64 {
        let is_competing = |charge: &Charge| {
            charge.priority > lease.priority
                || (charge.priority == lease.priority && charge.lane != lease.lane)
        };
        let may_borrow = self.charges.iter().any(is_competing);
        if may_borrow { limit.headroom().min(limit.pace() / 20) } else { 0 }
    }

    /// Checks a grant against every bound. Returns true if the grant uses up a reduced pace, apart
    /// from the headroom.
    ///
    /// The configured rule and the lane's ceiling always apply. A short adaptive limit must also
    /// keep each window within its quota and its pace, or within twice the pace (a full bucket plus
    /// its refill) if it follows the provider's token bucket. A longer window must keep to its
    /// pace, except for one request (a probe) after a probe interval without charges.
    pub fn check(&self, limit: &Limit<'_>, lease: &Lease, now: u64) -> Result<bool, String> {
        let (cost, rule) = (lease.load.cost(&limit.spec.cost), limit.spec.rule);
        let check = |bound: &str,
                     rule: Rule,
                     cost: u64,
                     units: &mut dyn Iterator<Item = TimedCharge>| {
            let units: Vec<_> = units.collect();
            ensure(fits(rule, units.iter().copied(), cost, now, Bias::Lenient), || {
                format!("a grant of {cost} exceeds the {bound}, {rule:?}, at {now} after {units:?}")
            })
        };
        if cost == 0 {
            return Ok(false);
        }

        // A lane with a reserve may be granted while another lane's overdraft is still draining, so
        // allow a larger burst.
        let is_reserved =
            limit.spec.overdraft && limit.lane(lease).reserve.contains_key(limit.name);
        let widened = |rule| if is_reserved { with_overdraft_burst(rule) } else { rule };
        let is_kept = |charge: &Charge| !charge.is_deferred;
        let needed = cost.min(max_capacity_needed(limit, lease));
        let kept = &mut self.charges_from(self.rule_from, is_kept);
        check("configured limit", widened(rule), needed, kept)?;
        if let Some(ceiling) = limit.ceiling(lease) {
            let is_own = |charge: &Charge| is_kept(charge) && charge.lane == lease.lane;
            check(
                "ceiling",
                with_ceiling_slack(ceiling),
                cost.min(ceiling.capacity()),
                &mut self.charges_from(self.rule_from, is_own),
            )?;
        }

        if limit.is_short_adaptive() {
            let is_sent = |charge: &Charge| is_kept(charge) || charge.is_used;
            let quota = sliding(rule, rule.quota());
            check("quota", quota, cost, &mut self.charges_from(self.window_from, is_sent))?;

            let from = self.window_from.max(self.accepted_from);
            let accepted =
                || self.charges_from(from, |charge| is_sent(charge) && !charge.is_rejected);
            let below_headroom = sliding(rule, limit.pace() - limit.headroom());
            if limit.may_refill() {
                let twice = sliding(rule, 2 * limit.pace());
                check("refilled pace", twice, cost.min(limit.pace()), &mut accepted())?;
                return Ok(false);
            }
            check("pace", sliding(rule, limit.pace()), cost, &mut accepted())?;
            if !self.may_be_spaced {
                let allowed = below_headroom.quota() + self.borrowable_headroom(limit, lease);
                check("pace less the headroom", sliding(rule, allowed), 1, &mut accepted())?;
            }
            let after = accepted().chain([(now, cost.into())]);
            return Ok(
                limit.pace() < rule.quota() && !fits(below_headroom, after, 1, now, Bias::Lenient)
            );
        }

        let probe_us = caps::PROBE_INTERVAL_MS * 1000;
        if limit.pace() < rule.quota()
            && self.charges.last().is_some_and(|last| now < last.at + probe_us)
        {
            let is_paced = |charge: &Charge| is_kept(charge) && charge.at > self.pace_after;
            let paced = widened(scaled(rule, limit.pace()));
            let from = self.pace_from.max(self.rule_from);
            check("pace of a long window", paced, cost, &mut self.charges_from(from, is_paced))?;
        }
        Ok(false)
    }
}

/// Returns the most free capacity that a request can need for a grant. With overdraft, that is the
/// part of the burst that other lanes have not reserved.
fn max_capacity_needed(limit: &Limit<'_>, lease: &Lease) -> u64 {
    let (rule, lanes) = (limit.spec.rule, &limit.resource.lanes);
    let others = lanes.iter().filter(|(key, _)| key.as_str() != lease.lane);
    let reserves = others.filter_map(|(_, lane)| lane.reserve.get(limit.name));
    let parts = reserves.map(|quota| u128::from(rule.capacity()) * u128::from(*quota));
    let withheld: u128 = parts.map(|part| part / u128::from(rule.quota())).sum();
    let left = u128::from(rule.capacity()).saturating_sub(withheld).max(1);
    if limit.spec.overdraft && withheld > 0 { left.try_into().unwrap() } else { u64::MAX }
}
