//! Parts of a limit: the ceiling or the reserve of a lane.
//!
//! A part is a smaller limit with the same window and algorithm, and a counter of its own. For a
//! sliding window, a fixed window or concurrency, a reserve counts all usage of its lane. The
//! reserve of a token bucket is a bucket, and the refill that it cannot hold is free for any lane.
//!
//! The parts of a metered limit are sliding windows, like its meters. Its bucket may hold a whole
//! window's quota, so a part that copied it would admit twice its amount.
//!
//! The small bucket of a paced limit would overflow while its lane waits for its turn, and when a
//! refund arrives. So while the lane has waiters, the part *banks* what it cannot hold.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::caps;
use crate::limit::bucket::BucketRates;
use crate::limit::gate::Gate;
use crate::limit::usage::{bucket_rates, window_rates};
use crate::limit::{Counter, Debt, Fit, HeldCost, Limit, Usage};
use crate::model::feedback::FeedbackSpec;
use crate::model::level::Level;
use crate::model::name::ZoneName;
use crate::model::numbers;
use crate::model::spec::{LimitSpec, Rule};
use crate::model::time::LogTime;

/// The capacity of a part with this quota. A bucket's burst scales in proportion, rounded down.
pub(crate) fn capacity_of(whole: Rule, quota: u64) -> u64 {
    numbers::scale(whole.capacity(), quota, whole.quota())
}

/// The rule of a part with this quota. Its burst is at least 1.
pub(super) fn rule_of(whole: Rule, quota: u64) -> Rule {
    // A ceiling above the quota never binds.
    let quota = quota.min(whole.quota());
    whole.resized(quota, capacity_of(whole, quota).max(1))
}

/// The spec of a part with this quota.
pub(crate) fn spec_of(whole: &LimitSpec, quota: u64, feedback: FeedbackSpec) -> LimitSpec {
    let rule = rule_of(whole.rule, quota);
    match rule.window_ms() {
        Some(window_ms) if feedback.meters(Some(window_ms)) => {
            let rule = Rule::SlidingWindow { quota: rule.quota(), window_ms };
            LimitSpec { rule, overdraft: false, time_zone: None, ..whole.clone() }
        }
        Some(_) | None => LimitSpec { rule, ..whole.clone() },
    }
}

/// The purpose of a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PartKind {
    Ceiling,
    Reserve,
    /// Of a limit in which a lane with reserves has none: the most that it may take out of turn.
    Proportion,
}

/// A ceiling or a reserve of one lane in one limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub kind: PartKind,
    /// The configured rule, before any scaling to a pace.
    pub rule: Rule,
    /// Has the id of the whole limit's counter.
    pub counter: Counter,
    /// The epoch of that counter, which tells a changed calendar from a new period.
    whole_epoch: u32,
    /// The refill that a full bucket has banked, in microseconds.
    banked_us: u64,
}

impl Part {
    pub fn new(kind: PartKind, rule: Rule, counter: Counter, whole_epoch: u32) -> Self {
        Self { kind, rule, counter, whole_epoch, banked_us: 0 }
    }

    pub fn is_ceiling(&self) -> bool {
        self.kind == PartKind::Ceiling
    }

    /// Converts the part to a spec, and moves it to the period of the whole limit. `held` is the cost
    /// of the lane's held leases, if known.
    pub fn follow(
        &mut self,
        kind: PartKind,
        spec: &LimitSpec,
        whole: &Counter,
        held: Option<HeldCost>,
        now: LogTime,
        level: Level,
    ) {
        if (self.rule, self.kind) != (spec.rule, kind) {
            // Only a fixed window has a time zone, and only its presence matters here.
            let is_fixed = self.counter.period().is_some();
            let time_zone = is_fixed.then(|| spec.time_zone.clone().unwrap_or(ZoneName::UTC));
            let before = LimitSpec { rule: self.rule, time_zone, ..spec.clone() };
            self.counter.respec(&before, spec, now, |_| HeldCost(0));
            self.counter.cap_backlog(spec, level);
            self.banked_us = 0;
        }
        match (&mut self.counter.usage, held) {
            (Usage::Concurrency(count), Some(held)) => *count = held,
            (Usage::Fixed(fixed), _) if whole.is_converted_since(self.whole_epoch) => {
                fixed.generation = 0
            }
            _ => {}
        }
        self.counter.follow_period(whole);
        (self.kind, self.rule, self.whole_epoch) = (kind, spec.rule, whole.epoch);
    }

    /// Replaces the usage, and drops the bank.
    pub fn set_used(&mut self, used: u64, debt: Debt, now: LogTime) {
        self.counter.set_used(self.rule, used, debt, now);
        self.banked_us = 0;
    }

    /// Returns true if the part is a bucket that holds less than its quota.
    pub fn banks(&self) -> bool {
        self.rule.capacity() < self.rule.quota()
    }

    /// Banks the refill that has overflowed since the lane began to wait, or else drops the bank.
    pub fn bank_refill(&mut self, rule: Rule, waits_since: Option<LogTime>, now: LogTime) {
        match waits_since {
            Some(since) => {
                self.bank(rule, now.since_us(self.counter.usage.empty_at(rule).max(since)))
            }
            None => self.banked_us = 0,
        }
    }

    /// Banks a refund that exceeded the backlog, and refills the bucket from the bank.
    pub fn correct_bank(&mut self, rule: Rule, surplus: u64, now: LogTime) {
        let rates = bucket_rates(rule);
        self.bank(rule, numbers::scale(surplus, rates.window_us, rates.quota));
        if let (Usage::Bucket(bucket), 1..) = (&mut self.counter.usage, self.banked_us) {
            self.banked_us = bucket.drain_ahead(rates, self.banked_us, now);
        }
    }

    fn bank(&mut self, rule: Rule, us: u64) {
        let most_us = bucket_rates(rule).window_us / caps::LANE_SLACK_DIVISOR;
        self.banked_us = self.banked_us.saturating_add(us).min(most_us);
    }
}

/// The time at which none of some parts has anything in use, or can get any usage back.
pub(crate) fn empty_fit(parts: &[Part]) -> Fit {
    let fit = |Part { counter, rule, .. }: &Part| {
        counter.usage.fit(*rule, rule.capacity(), 0).max(Fit::At(counter.returns_until()))
    };
    parts.iter().map(fit).fold(Fit::ALWAYS, Ord::max)
}

/// The reserve of one lane in one limit.
#[derive(Debug)]
pub(crate) struct Reserve<'a> {
    pub quota: u64,
    /// `None` while the lane is not in use.
    pub counter: Option<&'a Counter>,
}

/// The factor that makes the usage of a limit a whole number at every instant.
fn scale(rule: Rule) -> u128 {
    if let Rule::TokenBucket { .. } = rule { bucket_rates(rule).window_us.into() } else { 1 }
}

/// The exact usage, multiplied by [`scale`].
fn backlog(usage: &Usage, rule: Rule, now: LogTime) -> u128 {
    match usage {
        Usage::Bucket(bucket) => bucket.backlog(bucket_rates(rule), now),
        Usage::Concurrency(held) => held.0,
        Usage::Window(_) | Usage::Fixed(_) => usage.used(rule, now).into(),
    }
}

impl Limit<'_> {
    /// The time at which the whole limit has space for a grant from a reserve. It does not wait for
    /// the overdraft of another lane to drain, as long as the debt stays within the limit's bound.
    pub fn fit_reserved(&self, needed: u64, cost: u64) -> Fit {
        if let (Usage::Bucket(bucket), true) = (&self.counter.usage, needed > 0) {
            let rates = BucketRates { burst: self.spec.max_cost(), ..bucket_rates(self.spec.rule) };
            let gate = self.gate().map_or(Fit::ALWAYS, |gate| match self.spec.overdraft {
                true => gate.fit_overdrawn(needed.max(cost), self.reserved),
                false => gate.fit(needed, self.reserved, 0),
            });
            let needed = needed.max(cost).saturating_add(self.reserved);
            if self.reserved > 0 && needed > rates.burst {
                return Fit::OnRelease;
            }
            return Fit::At(bucket.fits_at(rates, needed)).max(gate);
        }
        self.fit(needed)
    }

    /// The quota of which the reserves are parts, given their sum. An open limit has none, so its
    /// reserves keep their amounts while together they are at most half of its pace.
    pub fn reserve_base(&self, reserved: impl FnOnce() -> u64) -> u64 {
        match self.gate().filter(|gate| gate.is_open()) {
            Some(gate) => gate.pace().max(reserved().saturating_mul(2)).min(self.spec.rule.quota()),
            None => self.spec.rule.quota(),
        }
    }

    /// The usages from which reserves are withheld: the limit's own, one of its gate, or both.
    pub fn wholes(&self, base: u64) -> impl Iterator<Item = Whole<'_>> {
        let (rule, overdraws) = (self.spec.rule, self.spec.overdraft);
        let opens = Fit::OnRelease;
        let own = Whole::unpaced(&self.counter.usage, rule, overdraws);
        let gated = |usage, rule, opens| Some(Whole { usage, rule, overdraws: true, base, opens });
        let wholes = match self.gate() {
            Some(gate @ Gate { meters: Some(meters), .. }) => {
                [None, gated(&meters.accepted.usage, gate.admitting_rule(), opens)]
            }
            Some(gate @ Gate { mirror: Some(mirror), .. }) => {
                [Some(own), gated(&mirror.usage, mirror.rule, gate.opens())]
            }
            Some(_) | None => [Some(own), None],
        };
        wholes.into_iter().flatten()
    }

    /// The time at which `needed` fits, given the time at which it fits each usage beside reserves.
    pub fn fit_beside(&self, needed: u64, base: u64, fit: impl Fn(&Whole<'_>) -> Fit) -> Fit {
        let is_metered = self.gate().is_some_and(Gate::is_metered);
        let alone = if is_metered { self.fit(needed) } else { Fit::ALWAYS };
        self.wholes(base).map(|whole| fit(&whole).min(whole.opens)).fold(alone, Ord::max)
    }
}

/// A usage from which reserves are withheld: that of a limit, or one of its gate.
pub(crate) struct Whole<'a> {
    pub usage: &'a Usage,
    pub rule: Rule,
    /// True if a cost above the capacity fits once nothing is in use.
    overdraws: bool,
    /// The quota of which the reserves are parts.
    pub base: u64,
    /// The time from which it lets any request pass.
    opens: Fit,
}

impl<'a> Whole<'a> {
    pub(super) fn unpaced(usage: &'a Usage, rule: Rule, overdraws: bool) -> Self {
        Self { usage, rule, overdraws, base: rule.quota(), opens: Fit::OnRelease }
    }

    pub(super) fn backlog(&self, now: LogTime) -> u128 {
        backlog(self.usage, self.rule, now)
    }

    /// The units that must be free. An overdraft needs all that its lane can have of a full bucket.
    pub(super) fn needed_beside(&self, needed: u64, withheld: u64) -> u64 {
        let most = self.rule.capacity().saturating_sub(withheld).max(1);
        if self.overdraws { needed.min(most) } else { needed }
    }

    /// The first time from `from` on at which `needed` fits beside the unused reserves, as level 4
    /// searches for it: by visiting every reserve at every step.
    pub fn search(&self, reserves: &[Reserve<'_>], needed: u64, blocks: u64, from: LogTime) -> Fit {
        let Self { usage, rule, .. } = *self;
        let parts: SmallVec<[_; 4]> = reserves
            .iter()
            .map(|reserve| {
                let quota = numbers::scale(reserve.quota, rule.quota(), self.base);
                (capacity_of(rule, quota), rule_of(rule, quota), reserve.counter)
            })
            .collect();
        let withheld: u64 = parts.iter().map(|(withheld, ..)| withheld).sum();
        let needed = self.needed_beside(needed, withheld).saturating_add(blocks);
        let fits = |at: &LogTime| {
            let unused = parts.iter().map(|(withheld, part, counter)| {
                let used = counter.map_or(0, |counter| backlog(&counter.usage, *part, *at));
                (u128::from(*withheld) * scale(rule)).saturating_sub(used)
            });
            let wanted = unused.sum::<u128>() + u128::from(needed) * scale(rule);
            backlog(usage, rule, *at).saturating_add(wanted)
                <= u128::from(rule.capacity()) * scale(rule)
        };

        let first = match usage {
            _ if fits(&from) => Some(from),
            Usage::Window(window) => window
                .departures(window_rates(rule))
                .map(|(at, _)| at)
                .filter(|at| *at > from)
                .find(fits),
            // The bucket refills at least as fast as its reserves, so what fits once goes on fitting.
            Usage::Bucket(_) => Some(usage.empty_at(rule)).filter(fits).map(|mut fitting| {
                let mut short = from;
                while fitting.since_us(short) > 1 {
                    let middle = short.after_us(fitting.since_us(short) / 2);
                    *(if fits(&middle) { &mut fitting } else { &mut short }) = middle;
                }
                fitting
            }),
            Usage::Concurrency(_) | Usage::Fixed(_) => None,
        };
        first.map_or(Fit::OnRelease, Fit::At)
    }
}
