//! The limits and the traffic, generated from a seed.

use rand::RngExt;
use rand::rngs::StdRng;
use ratequeue_limiter::{
    Algorithm, CalendarPeriod, Cost, FeedbackSpec, Grants, Kind, LeaseSpec, LimitDraft, LimitName,
    QueueSpec, ResourceName, ResourceSpec,
};

/// A millisecond in microseconds, the unit of all times without an `_ms` suffix.
pub const MS: u64 = 1_000;
pub const SECOND: u64 = 1_000 * MS;
/// The time between two resets of a calendar window.
pub const PERIOD_US: u64 = 11 * SECOND;
/// The largest load of an ordinary request.
pub const LOAD_MAX: u64 = 5;

pub fn pick<T: Copy>(rng: &mut StdRng, from: &[T]) -> T {
    from[rng.random_range(0..from.len())]
}

/// The algorithm of a limit. `Window` and `Bucket` hold their window in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    Window(u64),
    Bucket(u64),
    Calendar,
    Concurrency,
}

#[derive(Debug, Clone, Copy)]
pub struct Limit {
    pub rule: Rule,
    /// The quota at 100 percent. Changes scale it.
    quota: u64,
    /// True if a request costs its load, false if it costs 1.
    counts_load: bool,
}

impl Limit {
    fn random(rng: &mut StdRng) -> Self {
        let window_us = pick(rng, &[500 * MS, SECOND, 3 * SECOND, 12 * SECOND]);
        let rules =
            [Rule::Window(window_us), Rule::Bucket(window_us), Rule::Calendar, Rule::Concurrency];
        let rule = pick(rng, &rules);
        let counts_load = rule != Rule::Concurrency && rng.random_ratio(2, 3);
        Self {
            rule,
            // The mean load is 3, so either kind of limit allows 64 to 99 average requests.
            quota: rng.random_range(64..100) * if counts_load { 3 } else { 1 },
            counts_load,
        }
    }

    pub fn quota(&self, percent: u64) -> u64 {
        self.quota * percent / 100
    }

    /// The sliding window within which an adaptive resource admits at most this limit's quota,
    /// whatever the limit's own algorithm.
    pub fn adaptive_window_us(&self) -> Option<u64> {
        match self.rule {
            Rule::Window(us) | Rule::Bucket(us) => Some(us),
            Rule::Calendar => Some(60 * SECOND),
            Rule::Concurrency => None,
        }
    }

    pub fn cost(&self, load: u64) -> u64 {
        if self.counts_load { load } else { 1 }
    }

    /// The time between requests at which the limit is about fully used.
    fn gap_us(&self, ttl_ms: u64) -> u64 {
        let span_us = match self.rule {
            Rule::Window(us) | Rule::Bucket(us) => us,
            Rule::Calendar => PERIOD_US,
            Rule::Concurrency => ttl_ms * MS / 2,
        };
        span_us * self.cost(LOAD_MAX.div_ceil(2)) / self.quota
    }

    fn draft(&self, percent: u64) -> LimitDraft {
        let mut draft = LimitDraft {
            kind: Some(Kind::Rate),
            quota: Some(self.quota(percent)),
            cost: Some(if self.counts_load { Cost::Load } else { Cost::One }),
            ..LimitDraft::default()
        };
        match self.rule {
            Rule::Window(us) => draft.window_ms = Some(us / MS),
            Rule::Bucket(us) => {
                (draft.algorithm, draft.window_ms) = (Some(Algorithm::TokenBucket), Some(us / MS));
            }
            Rule::Calendar => draft.period = Some(CalendarPeriod::Minute),
            Rule::Concurrency => draft.kind = Some(Kind::Concurrency),
        }
        draft
    }
}

#[derive(Debug)]
pub struct Setup {
    pub limits: Vec<Limit>,
    /// The resource that clients acquire from.
    pub resource: ResourceName,
    /// The target of puts and deletes: the resource itself, or its template.
    pub change_target: ResourceName,
    pub ttl_ms: u64,
    /// The mean time between two requests.
    pub gap_us: u64,
    pub is_adaptive: bool,
}

impl Setup {
    pub fn random(rng: &mut StdRng) -> Self {
        let limits: Vec<_> = (0..pick(rng, &[1, 1, 2])).map(|_| Limit::random(rng)).collect();
        let resource = ResourceName::new("api").unwrap();
        let change_target =
            if rng.random_ratio(1, 4) { resource.of_template() } else { resource.clone() };
        let ttl_ms = pick(rng, &[300, 1_500, 9_000]);
        let full_us = limits.iter().map(|limit| limit.gap_us(ttl_ms)).max().unwrap();
        // The traffic aims at all, a third or a sixth of the binding limit.
        let gap_us = (full_us * pick(rng, &[1, 3, 6])).clamp(20 * MS, 400 * MS);
        let has_rate = limits.iter().any(|limit| limit.rule != Rule::Concurrency);
        let is_adaptive = has_rate && rng.random_ratio(1, 3);
        Self { limits, resource, change_target, ttl_ms, gap_us, is_adaptive }
    }

    /// The definition of the resource, with its quotas scaled to `percent`.
    pub fn spec(&self, percent: u64, grants: Grants) -> ResourceSpec {
        let named = |(nth, limit): (usize, &Limit)| {
            (LimitName::new(&format!("l{nth}")).unwrap(), limit.draft(percent))
        };
        let limits = self.limits.iter().enumerate().map(named).collect();
        let spec = ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default());
        let feedback = FeedbackSpec { adaptive: self.is_adaptive, ..FeedbackSpec::default() };
        spec.unwrap().with_feedback(feedback).unwrap().with_grants(grants).unwrap()
    }
}
