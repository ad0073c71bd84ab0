//! Parts of a limit: the ceiling or the reserve of a lane.
//!
//! A part is a smaller limit with the same window and algorithm, and a counter of its own. For a
//! sliding window, a fixed window or concurrency, a reserve counts all usage of its lane. The
//! reserve of a token bucket is a bucket, and the refill that it cannot hold is free for any lane.
//!
//! The parts of a metered limit are sliding windows, like its meters. Its bucket may hold a whole
//! window's quota, so a part that copied it would admit twice its amount.

use smallvec::SmallVec;

use crate::limit::bucket::BucketRates;
use crate::limit::gate::Gate;
use crate::limit::usage::{bucket_rates, window_rates};
use crate::limit::{Counter, Fit, Limit, Usage};
use crate::model::feedback::FeedbackSpec;
use crate::model::spec::{LimitSpec, Rule};
use crate::model::time::LogTime;

/// The capacity of a part with this quota. A bucket's burst scales in proportion, rounded down.
pub(crate) fn capacity_of(whole: Rule, quota: u64) -> u64 {
    super::gate::scale(whole.capacity(), quota, whole.quota())
}

/// The rule of a part with this quota. Its burst is at least 1.
fn rule_of(whole: Rule, quota: u64) -> Rule {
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
                false => gate.fit(needed, self.reserved),
            });
            let needed = needed.max(cost).saturating_add(self.reserved);
            if self.reserved > 0 && needed > rates.burst {
                return Fit::OnRelease;
            }
            return Fit::At(bucket.fits_at(rates, needed)).max(gate);
        }
        self.fit(needed)
    }

    /// The first time from `from` on at which `needed` fits beside the unused reserves.
    pub fn fit_beside(&self, reserves: &[Reserve<'_>], needed: u64, from: LogTime) -> Fit {
        if reserves.is_empty() || needed == 0 {
            return self.fit(needed);
        }
        let beside = |usage, rule, overdraws| {
            let whole = Whole { usage, rule, overdraws, quota: self.spec.rule.quota() };
            whole.fit_beside(reserves, needed, self.reserved, from)
        };
        let own = || beside(&self.counter.usage, self.spec.rule, self.spec.overdraft);
        match self.gate() {
            Some(gate @ Gate { meters: Some(meters), .. }) => {
                self.fit(needed).max(beside(&meters.accepted.usage, gate.admitting_rule(), true))
            }
            Some(gate @ Gate { mirror: Some(mirror), .. }) => {
                own().max(beside(&mirror.usage, mirror.rule, true).min(gate.opens()))
            }
            Some(_) | None => own(),
        }
    }
}

/// A usage from which reserves are withheld: that of a limit, or one of its gate.
struct Whole<'a> {
    usage: &'a Usage,
    rule: Rule,
    /// True if a cost above the capacity fits once nothing is in use.
    overdraws: bool,
    /// The configured quota, of which the reserves are parts.
    quota: u64,
}

impl Whole<'_> {
    fn fit_beside(&self, reserves: &[Reserve<'_>], needed: u64, blocks: u64, from: LogTime) -> Fit {
        let Self { usage, rule, .. } = *self;
        let parts: SmallVec<[_; 4]> = reserves
            .iter()
            .map(|reserve| {
                let quota = super::gate::scale(reserve.quota, rule.quota(), self.quota);
                (capacity_of(rule, quota), rule_of(rule, quota), reserve.counter)
            })
            .collect();
        let withheld: u64 = parts.iter().map(|(withheld, ..)| withheld).sum();
        // An overdraft needs all that its lane can have of a full bucket.
        let most = rule.capacity().saturating_sub(withheld).max(1);
        let needed = if self.overdraws { needed.min(most) } else { needed };
        let needed = needed.saturating_add(blocks);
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
            Usage::Window(window) => {
                window.departures(window_rates(rule)).filter(|at| *at > from).find(fits)
            }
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
