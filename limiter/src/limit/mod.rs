//! One limit of a resource.
//!
//! The rule is part of the resource's spec, which many resources may share. The usage is in a
//! [`Counter`], along with the gate that feedback from the provider may add. A [`Limit`] borrows both.

mod bucket;
mod configured;
pub(crate) mod consumers;
mod debt;
pub(crate) mod fixed;
pub(crate) mod gate;
mod headroom;
mod observe;
pub(crate) mod pace;
pub(crate) mod part;
pub(crate) mod refill;
mod set;
pub(crate) mod throttle;
mod usage;
mod window;
pub(crate) mod withheld;

use std::ops::Deref;

use serde::{Deserialize, Serialize};

pub(crate) use crate::limit::debt::Debt;
use crate::limit::fixed::{Fixed, Period};
use crate::limit::gate::{Gate, Origin};
pub(crate) use crate::limit::usage::{Fit, HeldCost, Usage};
use crate::limit::usage::{bucket_rates, window_rates};
use crate::model::event::{BucketChange, UsageChange};
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::name::LimitName;
use crate::model::outcome::LimitUsage;
use crate::model::spec::{Cost, LimitSpec, Rule, TrueUp};
use crate::model::time::LogTime;

/// The usage of one limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counter {
    /// Unique within a resource. A limit that is removed and added again gets a new id.
    pub id: u32,
    /// Increases when the marks of earlier charges become invalid.
    pub epoch: u32,
    pub usage: Usage,
    /// Only the counter of a resource can have one, which stores it separately.
    #[serde(skip)]
    pub gate: Option<Box<Gate>>,
}

/// A limit's spec together with its counter, which `C` borrows immutably or mutably.
#[derive(Debug)]
pub(crate) struct Limit<'a, C = &'a Counter> {
    pub name: &'a LimitName,
    pub spec: &'a LimitSpec,
    pub counter: C,
    /// The units that blocks have reserved. They do not drain.
    pub reserved: u64,
}

/// The charge of one lease under one limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Charge {
    pub limit: LimitName,
    pub id: u32,
    pub epoch: u32,
    pub amount: u64,
    /// The position of the charge in the limit's state; zero for concurrency.
    pub mark: u128,
}

impl Charge {
    /// Prevents any further refund of this charge.
    pub fn close(&mut self) {
        self.epoch = self.epoch.wrapping_sub(1);
    }
}

impl Counter {
    /// Creates an unused counter. A concurrency limit starts with the cost that `held` returns.
    pub fn new(
        id: u32,
        spec: &LimitSpec,
        now: LogTime,
        held: impl FnOnce(&Cost) -> HeldCost,
    ) -> Self {
        let usage = if spec.rule.is_rate() {
            Usage::holding(spec.rule, 0, now)
        } else {
            Usage::Concurrency(held(&spec.cost))
        };
        Self { id, epoch: 0, usage, gate: None }
    }

    /// Converts the counter to a new spec, carrying its usage over. `held` is called only for a
    /// limit that becomes a concurrency limit or changes its cost.
    pub fn respec(
        &mut self,
        before: &LimitSpec,
        spec: &LimitSpec,
        now: LogTime,
        held: impl FnOnce(&Cost) -> HeldCost,
    ) {
        let (old, new) = (before.rule, spec.rule);
        if let Usage::Bucket(bucket) = &mut self.usage {
            bucket.drain(bucket_rates(old), now);
        }

        let windows_differ = old.window_ms() != new.window_ms();
        let usage = match (&self.usage, new) {
            (Usage::Bucket(_), Rule::TokenBucket { .. }) if !windows_differ => None,
            (Usage::Bucket(bucket), Rule::TokenBucket { .. }) => Some(Usage::Bucket(
                bucket.rescaled(bucket_rates(old).window_us, bucket_rates(new).window_us, now),
            )),
            (Usage::Window(_), Rule::SlidingWindow { .. }) if !windows_differ => None,
            (Usage::Window(window), Rule::SlidingWindow { .. }) => {
                Some(Usage::Window(window.rescaled(window_rates(old), window_rates(new), now)))
            }
            (Usage::Fixed(_), _) if before.calendar() == spec.calendar() => None,
            (Usage::Concurrency(_), Rule::Concurrency { .. }) if before.cost == spec.cost => None,
            (_, Rule::Concurrency { .. }) => Some(Usage::Concurrency(held(&spec.cost))),
            (Usage::Concurrency(_), _) => Some(Usage::holding(new, 0, now)),
            (usage, _) => Some(Usage::holding(new, usage.used(old, now), now)),
        };

        if let Some(usage) = usage {
            self.usage = usage;
            self.epoch = self.epoch.wrapping_add(1);
        }
    }

    /// Shortens the stored form. No lease may have a charge.
    pub fn rebase(&mut self) {
        if let Usage::Bucket(bucket) = &mut self.usage {
            bucket.rebase();
        }
    }

    /// The state of a fixed window.
    pub fn fixed(&self) -> Option<&Fixed> {
        if let Usage::Fixed(fixed) = &self.usage { Some(fixed) } else { None }
    }

    /// The period that a fixed window counts, and its estimated end.
    pub fn period(&self) -> Option<(u64, LogTime)> {
        self.fixed().map(|fixed| (fixed.generation, fixed.ends_at))
    }

    /// Moves a fixed window to a period, which resets it unless it is the one being counted.
    pub fn enter_period(&mut self, period: Period) {
        if let Usage::Fixed(fixed) = &mut self.usage {
            fixed.enter(period);
        }
        if let Some(gate) = &mut self.gate {
            gate.enter_period(period);
        }
    }

    /// Moves a part of a limit to the period of the whole.
    pub fn follow_period(&mut self, whole: &Self) {
        whole.fixed().into_iter().for_each(|whole| self.enter_period(whole.period()));
    }

    /// The time, possibly past, until which a calendar can bring back usage that does not count now.
    pub fn returns_until(&self) -> LogTime {
        self.fixed().map_or(LogTime(0), Fixed::returns_until)
    }

    /// Drops the usage that a token bucket could not have accumulated under `spec`.
    pub fn cap_backlog(&mut self, spec: &LimitSpec, level: Level) {
        if spec.debt(level) == Debt::Capped {
            self.usage.cap_backlog(spec.rule);
        }
    }
}

impl<C: Deref<Target = Counter>> Limit<'_, C> {
    pub fn cost(&self, load: &Load) -> u64 {
        load.cost(&self.spec.cost)
    }

    /// The units that must be free for a grant. This is the cost, except that an explicit 0 needs
    /// one free unit, and an overdraft needs only a full bucket unless the limit is metered.
    pub fn needed(&self, load: &Load, level: Level) -> u64 {
        let cost = self.cost(load);
        if cost == 0 && level.gates_empty_loads() && load.mentions(&self.spec.cost) {
            1
        } else {
            self.needed_for(cost)
        }
    }

    /// The units that must be free for a cost.
    pub fn needed_for(&self, cost: u64) -> u64 {
        if self.gate().is_some_and(Gate::is_metered) { cost } else { self.needed_of_counter(cost) }
    }

    /// Returns false if a rate limit cannot have `needed` units free by the deadline, even at its
    /// full quota, without blocks, and after a refund of `refundable` units. A request that
    /// `may_bypass` the pace need not wait for observed debits either.
    pub fn may_fit_by(
        &self,
        needed: u64,
        refundable: u128,
        may_bypass: bool,
        deadline: LogTime,
    ) -> bool {
        let gate = self.gate().filter(|gate| gate.is_metered() || !may_bypass);
        let may_fit = |(rule, usage): (Rule, &Usage)| {
            usage.may_fit_by(rule, needed.min(rule.capacity()), refundable, deadline)
        };
        needed == 0
            || (may_fit((self.spec.rule, &self.counter.usage))
                && gate.and_then(|gate| gate.unpaced_at(deadline)).is_none_or(may_fit))
    }

    fn needed_of_counter(&self, cost: u64) -> u64 {
        if self.spec.overdraft { cost.min(self.spec.rule.capacity()) } else { cost }
    }

    fn gate(&self) -> Option<&Gate> {
        self.counter.gate.as_deref()
    }

    /// Returns true if `cost` fits now. A cost of 0 always does.
    pub fn fits(&self, cost: u64, now: LogTime) -> bool {
        let own = self.needed_of_counter(cost).saturating_add(self.reserved);
        cost == 0
            || (self.counter.usage.fits(self.spec.rule, own, now)
                && self.gate_fit(cost, 0).is_by(now))
    }

    /// The time at which a cost of at most the capacity fits.
    pub fn fit(&self, cost: u64) -> Fit {
        self.fit_with(cost, 0)
    }

    /// Like [`Limit::fit`], with a loan from the headroom.
    pub fn fit_with(&self, cost: u64, loan: u64) -> Fit {
        if cost == 0 {
            return Fit::ALWAYS;
        }
        let own =
            self.counter.usage.fit(self.spec.rule, self.needed_of_counter(cost), self.reserved);
        own.max(self.gate_fit(cost, loan))
    }

    fn gate_fit(&self, cost: u64, loan: u64) -> Fit {
        self.gate().map_or(Fit::ALWAYS, |gate| gate.fit(cost, self.reserved, loan))
    }

    /// The units per window that feedback allows, or else the quota.
    pub fn pace(&self) -> u64 {
        self.gate().map_or(self.spec.rule.quota(), Gate::pace)
    }

    /// Returns true if the usage of a sliding window decides what fits.
    pub fn is_windowed(&self) -> bool {
        matches!(self.counter.usage, Usage::Window(_)) || self.gate().is_some_and(Gate::is_windowed)
    }

    pub fn is_bucket(&self) -> bool {
        matches!(self.counter.usage, Usage::Bucket(_))
    }

    /// The units that could be granted now if no block reserved any.
    pub fn available(&self, now: LogTime) -> u64 {
        let rule = self.spec.rule;
        let own = rule.capacity().saturating_sub(self.counter.usage.used(rule, now));
        self.gate().map_or(own, |gate| gate.free(now).min(own))
    }

    /// Returns true if nothing is in use, and no earlier usage can return.
    pub fn is_empty(&self, now: LogTime) -> bool {
        self.counter.usage.used(self.spec.rule, now) == 0
            && self.counter.returns_until() <= now
            && self.gate().is_none_or(|gate| gate.is_empty(now))
    }

    /// The time, possibly past, at which a rate limit is empty. For a fixed window it is an
    /// estimate.
    pub fn empty_at(&self) -> LogTime {
        let own = self.counter.usage.empty_at(self.spec.rule).max(self.counter.returns_until());
        self.gate().map_or(own, |gate| gate.empty_at().max(own))
    }

    /// Estimates the microseconds until `amount` has fit, which is the cost of one request and of
    /// those `ahead` of it; `None` if that takes a release.
    pub fn fits_in_us(&self, amount: u128, ahead: u64, now: LogTime) -> Option<u64> {
        let amount = amount.saturating_add(self.reserved.into());
        let own_us = self.counter.usage.fits_in_us(self.spec.rule, amount, now)?;
        Some(self.gate().map_or(own_us, |gate| gate.fits_in_us(amount, ahead, now).max(own_us)))
    }

    /// Finds this limit's charge among those of a lease. A limit added after the grant has none.
    pub fn charge_in<'c>(&self, charges: &'c [Charge]) -> Option<&'c Charge> {
        charges.iter().find(|charge| charge.id == self.counter.id)
    }

    /// Appends this limit's name and `units` to a list of corrections, unless `units` is 0.
    pub fn list(&self, units: u64, corrections: &mut Vec<(LimitName, u64)>) {
        if units > 0 {
            corrections.push((self.name.clone(), units));
        }
    }

    /// Describes a change to observers, if the limit is a token bucket without meters.
    pub fn bucket_change(&self, change: UsageChange) -> Option<BucketChange> {
        let is_reported = self.is_bucket() && !self.gate().is_some_and(Gate::is_metered);
        let window_ms = self.spec.rule.window_ms().filter(|_| is_reported)?;
        let (limit, cost) = (self.name.clone(), self.spec.cost.clone());
        Some(BucketChange { limit, window_ms, cost, change })
    }

    /// Like [`Limit::bucket_change`], for the unused units of a charge that can still be refunded.
    pub fn bucket_refund(&self, charge: &Charge, units: u64, age_us: u64) -> Option<BucketChange> {
        let change = self.bucket_change(UsageChange::Unused { units, age_ms: age_us / 1000 });
        change.filter(|_| charge.epoch == self.counter.epoch)
    }

    pub fn view(&self, now: LogTime) -> LimitUsage {
        let (rule, usage, gate) = (self.spec.rule, &self.counter.usage, self.gate());
        let (own, available) = (usage.used(rule, now), self.available(now));
        let accepted = gate.filter(|gate| gate.is_metered()).map(|gate| gate.used(now));
        let used = accepted.unwrap_or_else(|| gate.map_or(own, |gate| gate.used(now).max(own)));
        let reset_us = match usage {
            Usage::Fixed(fixed) => Some(fixed.resets_in_us(now)),
            Usage::Bucket(_) | Usage::Window(_) | Usage::Concurrency(_) => None,
        };
        let next_us = match gate.filter(|gate| gate.free(now) == available) {
            Some(gate) => gate.next_unit_in_us(now),
            None => usage.next_unit_in_us(rule, now),
        };
        let pace_cause = gate.and_then(Gate::cause);
        // A debit from an unknown quota is no measure of usage.
        let shown = accepted.unwrap_or(if gate.is_some_and(Gate::is_unknown) { own } else { used });
        // The backlog of a larger burst can be older than the window.
        let is_within_window = accepted.is_some() || rule.capacity() <= rule.quota();

        LimitUsage {
            name: self.name.clone(),
            capacity: gate.and_then(Gate::shown).map_or(rule.capacity(), |rule| rule.capacity()),
            quota: rule.quota(),
            window_ms: rule.window_ms(),
            cost: self.spec.cost.clone(),
            used: shown,
            quota_used: if is_within_window { shown } else { 0 },
            reserved: self.reserved,
            remaining: available.saturating_sub(self.reserved),
            next_in_ms: next_us.map(|us| us.div_ceil(1000)),
            resets_in_ms: reset_us.map(|us| us.div_ceil(1000)),
            pace: pace_cause.and(gate.map(Gate::pace)),
            pace_cause,
            provider_limit: gate.and_then(|gate| gate.provider_limit),
            debited: if accepted.is_some() { 0 } else { used - own },
        }
    }
}

impl Limit<'_, &mut Counter> {
    pub fn charge(&mut self, amount: u64, now: LogTime) -> Charge {
        let Counter { usage, gate, .. } = &mut *self.counter;
        gate.take_if(|gate| gate.tidy(usage, now));
        gate.iter_mut().for_each(|gate| gate.charge(amount, now));
        let mark = usage.charge(self.spec.rule, amount, now);
        Charge {
            limit: self.name.clone(),
            id: self.counter.id,
            epoch: self.counter.epoch,
            amount,
            mark,
        }
    }

    /// Refunds up to `amount` of a charge, as far as it still counts. Returns the units refunded.
    pub fn refund(&mut self, charge: &Charge, amount: u64, origin: Origin, now: LogTime) -> u64 {
        if charge.epoch != self.counter.epoch {
            return 0;
        }
        let rule = self.spec.rule;
        let refunded = match &mut self.counter.usage {
            Usage::Bucket(b) => {
                b.refund(bucket_rates(rule), charge.amount, charge.mark, amount, now)
            }
            Usage::Window(w) => w.refund(window_rates(rule), charge.mark, amount, now),
            Usage::Fixed(fixed) => fixed.refund(charge.mark, amount),
            Usage::Concurrency(_) => 0,
        };
        if let Some(gate) = &mut self.counter.gate {
            gate.refund(amount, refunded, charge.mark, origin, now);
        }
        refunded
    }

    /// Refunds the unused part of a charge if `true_up` allows it. Returns the units refunded, and
    /// the surplus that a bucket with overdraft had no backlog for.
    pub fn refund_unused(
        &mut self,
        charge: &Charge,
        unused: u64,
        origin: Origin,
        now: LogTime,
    ) -> (u64, u64) {
        if self.spec.true_up != TrueUp::Both || charge.epoch != self.counter.epoch {
            (0, 0)
        } else if self.spec.overdraft {
            if let Some(gate) = &mut self.counter.gate {
                gate.refund(unused, 0, charge.mark, origin, now);
                if !gate.takes_back(origin) {
                    return (self.counter.usage.refill(self.spec.rule, unused, now), 0);
                }
            }
            let refunded = self.refill(unused, now);
            (refunded, unused - refunded)
        } else {
            let refunded = self.refund(charge, unused, origin, now);
            let gate = self.counter.gate.as_mut().filter(|gate| gate.takes_back(origin));
            // A pace drains more slowly than the quota, so more of the charge may be left in it.
            let paced = gate.map_or(0, |gate| {
                let left = gate.undrained(charge.amount, origin.at, now);
                gate.refill(unused.min(left).saturating_sub(refunded), now)
            });
            (refunded + paced, 0)
        }
    }

    /// Refunds up to `amount` from the backlog of a token bucket. Returns the units refunded.
    pub fn refill(&mut self, amount: u64, now: LogTime) -> u64 {
        let own = self.counter.usage.refill(self.spec.rule, amount, now);
        self.counter.gate.as_mut().map_or(own, |gate| gate.refill(amount, now).max(own))
    }

    /// Charges a rate limit even if the amount does not fit, up to the cap on debt. Returns the
    /// units charged.
    pub fn debit(&mut self, amount: u64, now: LogTime, level: Level) -> u64 {
        let (Counter { usage, gate, .. }, rule) = (&mut *self.counter, self.spec.rule);
        gate.iter_mut().for_each(|gate| gate.debit(amount, now));
        if self.spec.debt(level) == Debt::Full && rule.is_rate() {
            usage.charge(rule, amount, now);
            return amount;
        }
        usage.debit(rule, amount, now)
    }

    /// Frees the concurrency that a lease with this load holds. Rate limits are unaffected.
    pub fn free(&mut self, load: &Load) {
        let cost = self.cost(load);
        if let Usage::Concurrency(held) = &mut self.counter.usage {
            *held = HeldCost(held.0.saturating_sub(cost.into()));
        }
    }
}
