//! One limit of a resource.
//!
//! The rule is part of the resource's spec, which many resources may share. The usage is in a
//! [`Counter`]. A [`Limit`] borrows both.

mod bucket;
mod fixed;
pub(crate) mod part;
pub(crate) mod throttle;
mod window;

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::limit::bucket::{Bucket, BucketRates};
use crate::limit::fixed::Fixed;
use crate::limit::window::{Window, WindowRates};
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::name::LimitName;
use crate::model::outcome::LimitUsage;
use crate::model::spec::{Cost, LimitSpec, Rule, TrueUp};
use crate::model::time::{LogTime, us};

/// The usage of one limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counter {
    /// Unique within a resource. A limit that is removed and added again gets a new id.
    pub id: u32,
    /// Incremented when the marks of earlier charges become invalid.
    pub epoch: u32,
    pub usage: Usage,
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

/// The state of a limit's algorithm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Usage {
    Bucket(Bucket),
    Window(Window),
    Concurrency(HeldCost),
    Fixed(Fixed),
}

/// The total cost of the held leases, which can exceed 64 bits after a change of `cost`. Postcard
/// encodes it like the `u64` of earlier releases. Packed to keep counters small.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(Rust, packed(8))]
pub(crate) struct HeldCost(pub u128);

impl HeldCost {
    fn fits(self, cost: u128, rule: Rule) -> bool {
        self.0.saturating_add(cost) <= u128::from(rule.quota())
    }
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

/// The time at which a cost fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fit {
    /// From this time on, possibly in the past, if nothing else is charged.
    At(LogTime),
    /// Only after a release, the end of a block, or the reset of a fixed window.
    OnRelease,
}

impl Fit {
    /// A fit at any time.
    pub const ALWAYS: Self = Self::At(LogTime(0));

    pub fn time(self) -> Option<LogTime> {
        if let Self::At(at) = self { Some(at) } else { None }
    }

    pub fn is_by(self, now: LogTime) -> bool {
        self <= Self::At(now)
    }
}

fn bucket_rates(rule: Rule) -> BucketRates {
    BucketRates {
        quota: rule.quota(),
        window_us: us(rule.window_ms().unwrap_or(1)),
        burst: rule.capacity(),
    }
}

fn window_rates(rule: Rule) -> WindowRates {
    WindowRates { quota: rule.quota(), window_us: us(rule.window_ms().unwrap_or(1)) }
}

impl Usage {
    /// A rate limit with `used` units in use, or a concurrency limit with none.
    fn holding(rule: Rule, used: u64, now: LogTime) -> Self {
        match rule {
            Rule::TokenBucket { .. } => {
                Self::Bucket(Bucket::holding(bucket_rates(rule), used, now))
            }
            Rule::SlidingWindow { .. } => {
                Self::Window(Window::holding(window_rates(rule), used, now))
            }
            Rule::FixedWindow { .. } => Self::Fixed(Fixed { used, ..Fixed::default() }),
            Rule::Concurrency { .. } => Self::Concurrency(HeldCost(0)),
        }
    }

    fn used(&self, rule: Rule, now: LogTime) -> u64 {
        match self {
            Self::Bucket(bucket) => bucket.used(bucket_rates(rule), now),
            Self::Window(window) => window.used(window_rates(rule), now),
            Self::Fixed(fixed) => fixed.used,
            Self::Concurrency(held) => u64::try_from(held.0).unwrap_or(u64::MAX),
        }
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
        Self { id, epoch: 0, usage }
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

    /// The period that a fixed window counts, and its estimated end.
    pub fn period(&self) -> Option<(u64, LogTime)> {
        if let Usage::Fixed(fixed) = self.usage {
            Some((fixed.generation, fixed.ends_at))
        } else {
            None
        }
    }

    /// Moves a fixed window to a period, which resets it unless it is the one being counted.
    pub fn enter_period(&mut self, (generation, ends_at): (u64, LogTime)) {
        if let Usage::Fixed(fixed) = &mut self.usage {
            fixed.enter(generation, ends_at);
        }
    }

    /// Drops the usage that a token bucket could not have accumulated under `rule`.
    pub fn cap_backlog(&mut self, rule: Rule) {
        if let Usage::Bucket(bucket) = &mut self.usage {
            bucket.cap_backlog(bucket_rates(rule));
        }
    }
}

impl<C: Deref<Target = Counter>> Limit<'_, C> {
    pub fn cost(&self, load: &Load) -> u64 {
        load.cost(&self.spec.cost)
    }

    /// The units that must be free for a grant. This is the cost, except that an explicit 0 needs
    /// one free unit, and an overdraft needs only a full bucket.
    pub fn needed(&self, load: &Load, level: Level) -> u64 {
        let cost = self.cost(load);
        if cost == 0 && level.gates_empty_loads() && load.mentions(&self.spec.cost) {
            1
        } else if self.spec.overdraft {
            cost.min(self.spec.rule.capacity())
        } else {
            cost
        }
    }

    /// Returns true if `cost` fits now. A cost of 0 always does.
    pub fn fits(&self, cost: u64, now: LogTime) -> bool {
        cost == 0 || self.has_space_for(cost.saturating_add(self.reserved), now)
    }

    fn has_space_for(&self, cost: u64, now: LogTime) -> bool {
        match &self.counter.usage {
            Usage::Bucket(bucket) => bucket.fits(bucket_rates(self.spec.rule), cost, now),
            Usage::Window(window) => window.fits(window_rates(self.spec.rule), cost, now),
            Usage::Fixed(fixed) => fixed.fits(self.spec.rule.quota(), cost.into()),
            Usage::Concurrency(held) => held.fits(cost.into(), self.spec.rule),
        }
    }

    /// The time at which a cost of at most the capacity fits.
    pub fn fit(&self, cost: u64) -> Fit {
        if cost == 0 {
            return Fit::ALWAYS;
        }
        let cost = cost.saturating_add(self.reserved);
        if self.reserved > 0 && cost > self.spec.rule.capacity() {
            Fit::OnRelease
        } else {
            self.space_for(cost)
        }
    }

    fn space_for(&self, cost: u64) -> Fit {
        match &self.counter.usage {
            Usage::Bucket(bucket) => Fit::At(bucket.fits_at(bucket_rates(self.spec.rule), cost)),
            Usage::Window(window) => Fit::At(window.fits_at(window_rates(self.spec.rule), cost)),
            Usage::Concurrency(_) | Usage::Fixed(_) if self.has_space_for(cost, LogTime(0)) => {
                Fit::ALWAYS
            }
            Usage::Concurrency(_) | Usage::Fixed(_) => Fit::OnRelease,
        }
    }

    pub fn is_bucket(&self) -> bool {
        matches!(self.counter.usage, Usage::Bucket(_))
    }

    /// The units in use, rounded up.
    pub fn used(&self, now: LogTime) -> u64 {
        self.counter.usage.used(self.spec.rule, now)
    }

    /// The time, possibly past, at which a rate limit has nothing in use. For a fixed window it is
    /// an estimate.
    pub fn empty_at(&self) -> LogTime {
        match &self.counter.usage {
            Usage::Fixed(fixed) if fixed.used > 0 => fixed.ends_at,
            Usage::Bucket(_) | Usage::Window(_) | Usage::Concurrency(_) | Usage::Fixed(_) => {
                self.space_for(self.spec.rule.capacity()).time().unwrap_or_default()
            }
        }
    }

    /// Estimates the microseconds until `amount` has fit; `None` if that takes a release.
    pub fn fits_in_us(&self, amount: u128, now: LogTime) -> Option<u64> {
        let amount = amount.saturating_add(self.reserved.into());
        match &self.counter.usage {
            Usage::Bucket(bucket) => {
                Some(bucket.fits_in_us(bucket_rates(self.spec.rule), amount, now))
            }
            Usage::Window(window) => {
                Some(window.fits_in_us(window_rates(self.spec.rule), amount, now))
            }
            Usage::Fixed(fixed) => {
                let WindowRates { quota, window_us } = window_rates(self.spec.rule);
                Some(fixed.fits_in_us(quota, window_us, amount, now))
            }
            Usage::Concurrency(held) => held.fits(amount, self.spec.rule).then_some(0),
        }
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

    pub fn view(&self, now: LogTime) -> LimitUsage {
        let rule = self.spec.rule;
        let used = self.counter.usage.used(rule, now);
        let reset_us = match &self.counter.usage {
            Usage::Fixed(fixed) => Some(fixed.resets_in_us(now)),
            Usage::Bucket(_) | Usage::Window(_) | Usage::Concurrency(_) => None,
        };
        let next_us = match &self.counter.usage {
            Usage::Bucket(bucket) => bucket.next_unit_in_us(bucket_rates(rule), now),
            Usage::Window(window) => window.next_unit_in_us(window_rates(rule), now),
            Usage::Fixed(_) => reset_us.filter(|_| used > 0),
            Usage::Concurrency(_) => None,
        };

        LimitUsage {
            name: self.name.clone(),
            capacity: rule.capacity(),
            quota: rule.quota(),
            window_ms: rule.window_ms(),
            cost: self.spec.cost.clone(),
            used,
            reserved: self.reserved,
            remaining: rule.capacity().saturating_sub(used).saturating_sub(self.reserved),
            next_in_ms: next_us.map(|us| us.div_ceil(1000)),
            resets_in_ms: reset_us.map(|us| us.div_ceil(1000)),
        }
    }
}

impl Limit<'_, &mut Counter> {
    pub fn charge(&mut self, amount: u64, now: LogTime) -> Charge {
        let rule = self.spec.rule;
        let mark = match &mut self.counter.usage {
            Usage::Bucket(bucket) => bucket.charge(bucket_rates(rule), amount, now),
            Usage::Window(window) => window.charge(window_rates(rule), amount, now),
            Usage::Fixed(fixed) => fixed.charge(amount),
            Usage::Concurrency(held) => {
                *held = HeldCost(held.0.saturating_add(amount.into()));
                0
            }
        };
        Charge {
            limit: self.name.clone(),
            id: self.counter.id,
            epoch: self.counter.epoch,
            amount,
            mark,
        }
    }

    /// Refunds up to `amount` of a charge, as far as it still counts. Returns the units refunded.
    pub fn refund(&mut self, charge: &Charge, amount: u64, now: LogTime) -> u64 {
        if charge.epoch != self.counter.epoch {
            return 0;
        }
        let rule = self.spec.rule;
        match &mut self.counter.usage {
            Usage::Bucket(b) => {
                b.refund(bucket_rates(rule), charge.amount, charge.mark, amount, now)
            }
            Usage::Window(w) => w.refund(window_rates(rule), charge.mark, amount, now),
            Usage::Fixed(fixed) => fixed.refund(charge.mark, amount),
            Usage::Concurrency(_) => 0,
        }
    }

    /// Refunds the unused part of a charge if `true_up` allows it. Returns the units refunded, and
    /// the surplus that a bucket with overdraft had no backlog for.
    pub fn refund_unused(&mut self, charge: &Charge, unused: u64, now: LogTime) -> (u64, u64) {
        if self.spec.true_up != TrueUp::Both || charge.epoch != self.counter.epoch {
            (0, 0)
        } else if self.spec.overdraft {
            let refunded = self.refill(unused, now);
            (refunded, unused - refunded)
        } else {
            (self.refund(charge, unused, now), 0)
        }
    }

    /// Refunds up to `amount` from the backlog of a token bucket. Returns the units refunded.
    pub fn refill(&mut self, amount: u64, now: LogTime) -> u64 {
        match &mut self.counter.usage {
            Usage::Bucket(bucket) => bucket.refill(bucket_rates(self.spec.rule), amount, now),
            Usage::Window(_) | Usage::Fixed(_) | Usage::Concurrency(_) => 0,
        }
    }

    /// Charges a rate limit even if the amount does not fit, up to the cap on debt. Returns the
    /// units charged.
    pub fn debit(&mut self, amount: u64, now: LogTime) -> u64 {
        let rule = self.spec.rule;
        match &mut self.counter.usage {
            Usage::Bucket(bucket) => bucket.debit(bucket_rates(rule), amount, now),
            Usage::Window(window) => window.debit(window_rates(rule), amount, now),
            Usage::Fixed(fixed) => fixed.debit(rule.quota(), amount),
            Usage::Concurrency(_) => 0,
        }
    }

    /// Debits the limit until at most `remaining`, less the headroom, is free. That is a debt when
    /// the headroom is the larger. Returns the units debited, and how many more could be free.
    pub fn observe(&mut self, remaining: u64, headroom_percent: u64, now: LogTime) -> (u64, u64) {
        let rule = self.spec.rule;
        let headroom = rule.quota().saturating_mul(headroom_percent) / 100;
        let needed = rule.capacity().saturating_add(headroom);
        let covered = remaining.saturating_add(self.counter.usage.used(rule, now));
        if needed > covered {
            (self.debit(needed - covered, now), 0)
        } else {
            (0, covered - needed)
        }
    }

    /// Frees the concurrency that a lease with this load holds. Rate limits are unaffected.
    pub fn free(&mut self, load: &Load) {
        let cost = self.cost(load);
        if let Usage::Concurrency(held) = &mut self.counter.usage {
            *held = HeldCost(held.0.saturating_sub(cost.into()));
        }
    }
}
