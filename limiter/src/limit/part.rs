//! Parts of a limit: the ceiling or the reserve of a lane.
//!
//! A part is a smaller limit with the same window and algorithm, and a counter of its own. For a
//! sliding window, a fixed window or concurrency, a reserve counts all usage of its lane. The
//! reserve of a token bucket is a bucket, and the refill that it cannot hold is free for any lane.

use crate::limit::bucket::BucketRates;
use crate::limit::{Counter, Fit, Limit, Usage, bucket_rates, window_rates};
use crate::model::spec::{LimitSpec, Rule};
use crate::model::time::LogTime;

/// The capacity of a part with this quota. A bucket's burst scales in proportion, rounded down.
pub(crate) fn capacity_of(whole: Rule, quota: u64) -> u64 {
    let scaled =
        u128::from(whole.capacity()) * u128::from(quota) / u128::from(whole.quota().max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

/// The spec of a part with this quota. Its burst is at least 1.
pub(crate) fn spec_of(whole: &LimitSpec, quota: u64) -> LimitSpec {
    // A ceiling above the quota never binds.
    let quota = quota.min(whole.rule.quota());
    let rule = match whole.rule {
        Rule::TokenBucket { window_ms, .. } => {
            let burst = Some(capacity_of(whole.rule, quota).max(1));
            Rule::TokenBucket { quota, window_ms, burst }
        }
        Rule::SlidingWindow { window_ms, .. } => Rule::SlidingWindow { quota, window_ms },
        Rule::FixedWindow { period, .. } => Rule::FixedWindow { quota, period },
        Rule::Concurrency { .. } => Rule::Concurrency { quota },
    };
    LimitSpec { rule, ..whole.clone() }
}

/// The reserve of one lane in one limit.
#[derive(Debug)]
pub(crate) struct Reserve<'a> {
    rule: Rule,
    /// The most that it withholds from other lanes.
    withheld: u64,
    /// `None` while the lane is not in use.
    counter: Option<&'a Counter>,
}

impl<'a> Reserve<'a> {
    pub fn new(whole: &LimitSpec, quota: u64, counter: Option<&'a Counter>) -> Self {
        Self { rule: spec_of(whole, quota).rule, withheld: capacity_of(whole.rule, quota), counter }
    }

    /// The unused part at `now`, scaled like [`backlog`].
    fn unused(&self, now: LogTime) -> u128 {
        let used = self.counter.map_or(0, |counter| backlog(&counter.usage, self.rule, now));
        (u128::from(self.withheld) * scale(self.rule)).saturating_sub(used)
    }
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
            let needed = needed.max(cost).saturating_add(self.reserved);
            if self.reserved > 0 && needed > rates.burst {
                return Fit::OnRelease;
            }
            return Fit::At(bucket.fits_at(rates, needed));
        }
        self.fit(needed)
    }

    /// The first time from `from` on at which `needed` fits beside the unused reserves.
    pub fn fit_beside(&self, reserves: &[Reserve<'_>], needed: u64, from: LogTime) -> Fit {
        if reserves.is_empty() || needed == 0 {
            return self.fit(needed);
        }
        let (rule, usage) = (self.spec.rule, &self.counter.usage);
        let withheld: u64 = reserves.iter().map(|reserve| reserve.withheld).sum();
        // An overdraft needs all that its lane can have of a full bucket.
        let most = rule.capacity().saturating_sub(withheld).max(1);
        let needed = if self.spec.overdraft { needed.min(most) } else { needed };
        let needed = needed.saturating_add(self.reserved);
        let fits = |at: &LogTime| {
            let unused: u128 = reserves.iter().map(|reserve| reserve.unused(*at)).sum();
            backlog(usage, rule, *at).saturating_add(unused + u128::from(needed) * scale(rule))
                <= u128::from(rule.capacity()) * scale(rule)
        };

        let first = match usage {
            _ if fits(&from) => Some(from),
            Usage::Window(window) => {
                window.departures(window_rates(rule)).filter(|at| *at > from).find(fits)
            }
            // The bucket refills at least as fast as its reserves, so what fits once goes on fitting.
            Usage::Bucket(_) => Some(self.empty_at()).filter(fits).map(|mut fitting| {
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
