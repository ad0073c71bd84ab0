//! Runs the audit on the real limiter's decisions, and on forged decisions that break each bound.
//!
//! The audit is the [`Verifier`]. It replays a log, recounts the usage of each limit independently
//! of the limiter, and reports each violation as a *breach*.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Acquire, Command, Cost, Event, EventKind, Extend, Feedback, FeedbackSpec, GrantPath, Grants,
    LEVEL_KEYS, LEVEL_MAX, LeaseSpec, LimitName, LimitSpec, Metadata, Pause, PutResource,
    QueueSpec, Recharge, Release, Reply, RequestId, Rule, TrueUp, TtlMs, WaitMs, WorkOutcome,
    ZoneName,
};
use ratequeue_storage::LogId;

use super::*;

mod budgets;
mod fast;
mod lanes;
mod pace;
mod usage;

const QUOTA: u64 = 20;

/// The limiter state of one Raft group, whose log is audited as it grows.
struct Group {
    state: State,
    /// Its `breaches()` returns the number of breaches, and a list of the first ones.
    audit: Verifier,
    /// The index of the last log entry.
    index: u64,
    /// The log time, in microseconds.
    now: u64,
    requests: u64,
    /// The lease ids that acquires have returned, in order. They may be held or waiting.
    leases: Vec<LeaseId>,
    ttl_ms: u64,
    /// If true, [`Group::put`] defines the resource as adaptive.
    is_adaptive: bool,
}

impl Group {
    fn new() -> Self {
        Self::at_level(LEVEL_MAX)
    }

    /// Creates a group with the resource `api`, whose three limits each have a quota of [`QUOTA`].
    fn at_level(level: u32) -> Self {
        let state = State::at_level(level);
        let audit = Verifier::new("eu", &state);
        let mut group = Self {
            state,
            audit,
            index: 0,
            now: 0,
            requests: 0,
            leases: Vec::new(),
            ttl_ms: 300,
            is_adaptive: false,
        };
        let put = group.put(rules(QUOTA, 1_000));
        group.apply(0, vec![put]);
        group
    }

    fn next_request_id(&mut self) -> RequestId {
        self.requests += 1;
        RequestId::new(&self.requests.to_string()).unwrap()
    }

    /// Returns a put of `api` with the limits `slots`, `window` and `bucket`, in the order of
    /// `rules`.
    fn put(&mut self, rules: [Rule; 3]) -> Command {
        let limits = ["slots", "window", "bucket"].map(|name| LimitName::new(name).unwrap());
        let spec = ResourceSpec {
            limits: limits.into_iter().zip(rules.map(limit)).collect(),
            queue: QueueSpec::default(),
            // The TTL differs every time, so that each put changes the resource.
            lease: LeaseSpec { default_ttl_ms: 100 + self.requests, max_ttl_ms: 3_000 },
            feedback: FeedbackSpec {
                max_pause_ms: 100,
                headroom_percent: 10,
                adaptive: self.is_adaptive,
            },
            lanes: Default::default(),
            grants: Grants::Committed,
            ..ResourceSpec::default()
        };
        let request = self.next_request_id();
        let resource = api();
        Command::PutResource(PutResource::new(request, resource, spec))
    }

    /// Returns an acquire on `api` that waits for up to 2 s.
    fn acquire(&mut self, load: u64) -> Command {
        Command::Acquire(Acquire {
            load: Load::Scalar(load),
            wait_ms: WaitMs::new(2_000).unwrap(),
            ttl_ms: Some(TtlMs::new(self.ttl_ms).unwrap()),
            ..Acquire::new(self.next_request_id(), api())
        })
    }

    /// Advances log time by `after_us`, applies the commands as one log entry, and audits it.
    fn apply(&mut self, after_us: u64, commands: Vec<Command>) -> Vec<Decision> {
        let stamp = LogTime(self.now + after_us);
        let applied = self.state.apply(self.index + 1, stamp, commands.clone());
        for outcome in &applied.outcomes {
            if let Ok(Reply::Acquired(view)) = outcome {
                self.leases.push(view.id);
            }
        }
        (self.index, self.now) = (self.index + 1, stamp.0);
        self.observe(commands, applied)
    }

    /// Passes a log entry and its result to the verifier, and returns the decisions in it.
    fn observe(
        &mut self,
        commands: Vec<Command>,
        applied: ratequeue_limiter::Applied,
    ) -> Vec<Decision> {
        let id = LogId { term: 1, node: 1, index: self.index };
        let replayed = Replayed { id, is_committed: true, commands, applied };
        self.audit.observe(&replayed, &self.state)
    }

    /// Passes the verifier a forged log entry, with one event of any kind that the limiter did not
    /// emit.
    fn forge_event(&mut self, kind: EventKind) {
        self.index += 1;
        let events = vec![Event {
            resource: api(),
            standing: None,
            kind,
            lane: None,
            pattern: None,
            buckets: [].into(),
        }];
        self.observe(Vec::new(), ratequeue_limiter::Applied { events, ..Default::default() });
    }

    /// Returns the verifier's report on one limit. Its field `most` is the peak usage, and `bound`
    /// is the usage that the limit allows.
    fn report(&self, limit: &str) -> Report {
        self.audit.reports().into_iter().find(|report| report.limit == limit).unwrap()
    }
}

fn api() -> ResourceName {
    ResourceName::new("api").unwrap()
}

/// Returns a limit with this rule. Overdraft is enabled for a token bucket whose burst is below its
/// quota.
fn limit(rule: Rule) -> LimitSpec {
    let overdraft = rule.capacity() < rule.quota();
    let time_zone = matches!(rule, Rule::FixedWindow { .. }).then_some(ZoneName::UTC);
    LimitSpec { overdraft, time_zone, ..LimitSpec::new(rule, Cost::Load) }
}

/// Returns a random command for a held lease: either a recharge, as for a grant that was delivered
/// late, or an extend that reports the usage so far with provider feedback.
fn random_report(random: &mut StdRng, lease: LeaseId) -> Command {
    if random.random_bool(0.7) {
        return Command::Recharge(Recharge { lease });
    }
    let limit = LimitName::new(if random.random_bool(0.5) { "window" } else { "bucket" }).unwrap();
    let feedback = Feedback {
        outcome: random.random_bool(0.2).then_some(WorkOutcome::Throttled),
        observed: [(limit, random.random_range(0..60))].into(),
        ..Feedback::default()
    };
    let used = Some(Load::Scalar(random.random_range(0..12)));
    Command::Extend(Extend { used, feedback, ..Extend::new(lease, None) })
}

/// Returns a concurrency limit, a sliding window and a token bucket, all with the same quota.
fn rules(quota: u64, window_ms: u64) -> [Rule; 3] {
    [
        Rule::Concurrency { quota },
        Rule::SlidingWindow { quota, window_ms },
        Rule::TokenBucket { quota, window_ms, burst: Some(quota) },
    ]
}

/// Runs random loads, corrections and changes, and checks that the independent recount finds no
/// breach. With `feedback`, some histories also have overdraft, reports and recharges.
fn random_history(level: u32, seed: u64, feedback: bool) -> (Group, Vec<Decision>) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut group = Group::at_level(level);
    let mut decisions = Vec::new();
    if feedback {
        // Use a longer TTL, so that a grant can count as late before its lease expires.
        group.ttl_ms = 400;
    }
    for _ in 0..300 {
        let mut commands = Vec::new();
        for _ in 0..random.random_range(1..4) {
            commands.push(match random.random_range(0..20) {
                // Only histories with an even seed change their limits. The others keep the same
                // limits for long enough to fill them.
                0 if seed.is_multiple_of(2) => {
                    let (quota, window_ms) =
                        (random.random_range(5..30), random.random_range(200..2_000));
                    let mut rules = rules(quota, window_ms);
                    if feedback && random.random_bool(0.3) {
                        rules[2] = Rule::TokenBucket { quota, window_ms, burst: Some(3) };
                    }
                    if random.random_range(0..4) == 0 {
                        rules.swap(1, 2);
                    }
                    group.put(rules)
                }
                // Change the resource, but keep its limits.
                0 => group.put(rules(QUOTA, 1_000)),
                1..8 if !group.leases.is_empty() => {
                    let index = random.random_range(0..group.leases.len());
                    let used = random.random_bool(0.6).then(|| random.random_range(0..12));
                    let lease = group.leases.swap_remove(index);
                    Command::Release(Release::new(lease, used.map(Load::Scalar)))
                }
                8..11 if feedback && seed.is_multiple_of(3) => {
                    let held = group.state.held(&api(), None, 1, group.state.now()).unwrap();
                    held.first().map_or(Command::Tick, |view| random_report(&mut random, view.id))
                }
                _ => group.acquire(random.random_range(0..8)),
            });
        }
        decisions.extend(group.apply(random.random_range(0..60_000), commands));
    }

    let (breaches, first) = group.audit.breaches();
    assert_eq!(breaches, 0, "seed {seed}: {first:?}");
    (group, decisions)
}

/// Pauses, provider observations and small bursts prevent the limits from filling up. Histories
/// with feedback are therefore tested separately from the histories that must fill every limit.
#[test]
fn nightly_feedback_and_recharges_hold_every_bound() {
    [LEVEL_FEEDBACK, LEVEL_MAX].into_iter().for_each(assert_feedback_holds_every_bound);
}

fn assert_feedback_holds_every_bound(level: u32) {
    let kinds: Vec<_> = (0..100)
        .flat_map(|seed| random_history(level, seed, true).1)
        .map(|decision| decision.kind)
        .collect();
    assert!(kinds.iter().any(|kind| matches!(kind, DecisionKind::Recharged { .. })));
    assert!(kinds.iter().any(|kind| matches!(kind, DecisionKind::Observed(_))));
    assert!(kinds.iter().any(|kind| matches!(kind, DecisionKind::Debited(_))));
    assert!(kinds.iter().any(|kind| matches!(kind, DecisionKind::Paused { .. })));
}

#[test]
fn slow_the_limiters_decisions_satisfy_every_bound() {
    assert_bounds_are_reached_and_hold(LEVEL_KEYS, 300);
    // From level 4, the usage of expired leases is also debited. Fewer histories then fill the
    // concurrency limit, so more are needed.
    assert_bounds_are_reached_and_hold(LEVEL_MAX, 400);
}

/// Runs random histories, none of which may have a breach. Each limit must reach 90 % of its bound
/// in more than 150 of them.
fn assert_bounds_are_reached_and_hold(level: u32, histories: u64) {
    let (mut reached, mut decisions) = ([0; 3], 0);
    for seed in 0..histories {
        let (group, _) = random_history(level, seed, false);
        decisions += group.audit.decisions();
        for (limit, reached) in ["slots", "window", "bucket"].iter().zip(&mut reached) {
            let report = group.report(limit);
            *reached += u32::from(report.most * 10 >= report.bound * 9);
        }
    }
    // Check the coverage: a limit that is never full proves nothing.
    assert!(decisions > 100_000, "only {decisions} decisions");
    assert!(reached.iter().all(|reached| *reached > 150), "level {level}: {reached:?}");
}

#[test]
fn an_excess_grant_is_a_breach_of_every_limit_that_it_exceeds() {
    let mut group = Group::new();
    let (held, queued) = (group.acquire(QUOTA), group.acquire(QUOTA));
    group.apply(1_000, vec![held, queued]);
    assert_eq!(group.audit.breaches().0, 0);

    // Forge the grant of the queued lease, although the held one has used the whole quota.
    group.forge_event(EventKind::Granted {
        lease: group.leases[1],
        load: QUOTA,
        priority: 5,
        fencing_token: 9,
        waited_us: 0,
        path: GrantPath::Committed,
    });
    let (breaches, first) = group.audit.breaches();
    assert_eq!(breaches, 3, "{first:?}");
    assert!(first.iter().all(|breach| breach.index == group.index), "{first:?}");
    for limit in ["slots", "window", "bucket"] {
        let report = group.report(limit);
        assert_eq!((report.most, report.bound, report.breaches), (2 * QUOTA, QUOTA, 1), "{limit}");
    }
}

#[test]
fn a_grant_during_a_pause_is_a_breach() {
    let mut group = Group::new();
    let pause = Pause::new(group.next_request_id(), api());
    let acquire = group.acquire(1);
    group.apply(0, vec![Command::Pause(pause), acquire]);
    let (lease, load, priority, path) = (group.leases[0], 1, 5, GrantPath::Committed);
    group.forge_event(EventKind::Granted {
        lease,
        load,
        priority,
        fencing_token: 1,
        waited_us: 0,
        path,
    });
    assert_eq!(group.audit.breaches().1[0].detail, "granted during a pause");
}

#[test]
fn a_recharge_that_does_not_fit_breaches_only_the_rate_limits() {
    let mut group = Group::new();
    let acquire = group.acquire(QUOTA);
    group.apply(0, vec![acquire]);
    // A recharge charges the lease's load again, but the lease keeps the slots that it has.
    group.forge_event(EventKind::Recharged { lease: group.leases[0] });
    assert_eq!(["slots", "window", "bucket"].map(|limit| group.report(limit).breaches), [0, 1, 1]);
}

#[test]
fn a_fencing_token_that_does_not_increase_is_a_breach() {
    let mut group = Group::new();
    let acquire = group.acquire(1);
    group.apply(0, vec![acquire]);
    let lease = group.leases[0];
    let (load, priority, path) = (1, 5, GrantPath::Committed);
    // The real grant already had the fencing token 1.
    group.forge_event(EventKind::Granted {
        lease,
        load,
        priority,
        fencing_token: 1,
        waited_us: 0,
        path,
    });
    let (_, first) = group.audit.breaches();
    assert_eq!(first[0].detail, "the fencing token 1 follows 1");
}

/// `Count` is the verifier's recount of one limit, here a token bucket. The arguments of `charge`
/// are the allowed overdraft, the lease, the units, the log index, the time, and whether to check
/// the bound. Those of `refund` are the lease, the time of its grant, the units and the current
/// time.
#[test]
fn refunding_drained_units_is_a_breach() {
    let mut count = Count::new(&limit(rules(QUOTA, 1_000)[2]));
    let lease = LeaseId { seq: 1, tag: 0 };
    assert_eq!(count.charge(0, lease, QUOTA, 1, LogTime(1), true), Check::Ok);
    // After half of the window, half of the charge has drained from the bucket. Only the other half
    // may be refunded.
    assert_eq!(count.refund(lease, LogTime(1), QUOTA / 2, LogTime(500_001)), Check::Ok);
    let excess_refund = count.refund(lease, LogTime(1), 1, LogTime(500_001));
    assert!(matches!(excess_refund, Check::Breach(_)), "{excess_refund:?}");

    // A recount that starts at a checkpoint does not know the earlier charges, so it cannot tell
    // how much has drained and must accept a full refund.
    let mut count = Count::new(&limit(rules(QUOTA, 1_000)[2]));
    count.resume();
    assert_eq!(count.charge(0, lease, QUOTA, 1, LogTime(1), true), Check::Ok);
    assert_eq!(count.refund(lease, LogTime(1), QUOTA, LogTime(900_001)), Check::Ok);
}

#[test]
fn a_charge_leaves_a_sliding_window_at_the_exact_microsecond() {
    let mut count = Count::new(&limit(rules(QUOTA, 1_000)[1]));
    let [first, second] = [1, 2].map(|seq| LeaseId { seq, tag: 0 });
    assert_eq!(count.charge(0, first, QUOTA, 1, LogTime(5), true), Check::Ok);
    // The first charge fills the window of 1 s until 1,000,005 µs. One microsecond earlier, not
    // even one unit fits.
    let early = count.charge(0, second, 1, 2, LogTime(1_000_004), true);
    assert!(matches!(early, Check::Breach(_)), "{early:?}");

    // At 1,000,005 µs, the whole quota fits again.
    let mut count = Count::new(&limit(rules(QUOTA, 1_000)[1]));
    assert_eq!(count.charge(0, first, QUOTA, 1, LogTime(5), true), Check::Ok);
    assert_eq!(count.charge(0, second, QUOTA, 2, LogTime(1_000_005), true), Check::Ok);
}
