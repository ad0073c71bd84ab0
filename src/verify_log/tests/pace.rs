//! The audit of adaptive limits with a window of at most a minute. The real limiter's decisions
//! must pass it, and forged grants must be reported as breaches.
//!
//! Besides the limit's own rule, the verifier checks two sums over the last window, with a
//! [`Meter`]. The *admitted* units are those of all grants, and must fit the quota. The *accepted*
//! units omit the requests that the provider rejected, and must fit the pace.

use ratequeue_limiter::{
    DeleteResource, NamePattern, PaceCause, ProviderQuota, Resume, caps::OPEN_QUOTA,
};
use serde_json::json;

use super::*;
use crate::verify_log::meter::Meter;

const SECOND_US: u64 = 1_000_000;

fn name(name: &str) -> LimitName {
    LimitName::new(name).unwrap()
}

impl Group {
    /// Creates a group whose resource has only the adaptive limit `bucket`, with 10 % headroom.
    fn adaptive(quota: u64, window_ms: u64) -> Self {
        let mut group = Self::new();
        (group.is_adaptive, group.ttl_ms) = (true, 3_000);
        let put = group.put_bucket(quota, window_ms);
        group.apply(0, vec![Command::PutResource(put)]);
        group
    }

    fn put_bucket(&mut self, quota: u64, window_ms: u64) -> PutResource {
        let Command::PutResource(mut put) = self.put(rules(quota, window_ms)) else { panic!() };
        put.spec.limits.retain(|name, _| name.as_str() == "bucket");
        put
    }

    /// Acquires `load`, asserts that it is granted at once, and returns the lease.
    fn grant(&mut self, load: u64) -> LeaseId {
        let acquire = self.acquire(load);
        let decisions = self.apply(0, vec![acquire]);
        assert!(matches!(decisions[0].kind, DecisionKind::Granted { .. }), "{decisions:?}");
        *self.leases.last().unwrap()
    }

    fn release(&mut self, lease: LeaseId, used: Option<u64>, feedback: Feedback) -> Vec<Decision> {
        let release = Release { feedback, ..Release::new(lease, used.map(Load::Scalar)) };
        self.apply(0, vec![Command::Release(release)])
    }

    /// Passes the verifier a forged change of the pace of both rate limits.
    pub(super) fn forge_pace(&mut self, pace: u64, cause: PaceCause) {
        for limit in [name("window"), name("bucket")] {
            self.forge_event(EventKind::Paced { limit, pace: Some(pace), cause: Some(cause) });
        }
    }

    /// Forges the grant of a load, whether or not it fits. Returns the breaches.
    fn breaches_after_grant(mut self, load: u64) -> Vec<String> {
        let pause = Pause::new(self.next_request_id(), api());
        let acquire = self.acquire(load);
        // Pause the resource, so that the acquire is queued and gets a lease id without a grant.
        // Both commands bypass the verifier.
        let applied =
            self.state.apply(1_000, LogTime(self.now), vec![Command::Pause(pause), acquire]);
        let Ok(Reply::Acquired(view)) = &applied.outcomes[1] else { panic!("{applied:?}") };
        self.forge_grant(view.id, 1_000, GrantPath::Committed);
        self.breach_messages().into_iter().map(str::to_owned).collect()
    }
}

/// Returns feedback in which the provider reports `limit` as both its quota and its remaining
/// units.
fn provider_limit(limit: u64) -> Feedback {
    let quotas = [(name("bucket"), ProviderQuota { limit: Some(limit), reset_ms: None })].into();
    Feedback { observed: [(name("bucket"), limit)].into(), quotas, ..Feedback::default() }
}

/// Asserts that `max_load` is the largest grant that the verifier accepts after `history`.
#[track_caller]
fn assert_admits(max_load: u64, history: impl Fn() -> Group) {
    assert_eq!(history().breaches_after_grant(max_load), [""; 0]);
    assert_eq!(history().breaches_after_grant(max_load + 1).len(), 1);
}

#[test]
fn a_refund_above_the_charge_is_a_breach() {
    for (units, details) in [(30, &[][..]), (31, &["31 units were refunded of a charge of 30"])] {
        let mut group = Group::adaptive(100, 1_000);
        let lease = group.grant(30);
        // With this grant, the bucket as a whole has enough usage for a refund of 31.
        group.grant(50);
        group.forge_event(EventKind::Deferred { lease, refunded: vec![(name("bucket"), units)] });
        assert_eq!(group.breach_messages(), details);
    }
}

/// Returns a group that granted 80 of 100 units 0.9 s ago. Its bucket has refilled, but the grant
/// is still within the window of one second.
fn refilled_group() -> Group {
    let mut group = Group::adaptive(100, 1_000);
    group.grant(80);
    group.apply(900_000, vec![Command::Tick]);
    group
}

#[test]
fn a_refilled_bucket_admits_only_its_quota_in_a_window() {
    assert_admits(20, refilled_group);
    assert_eq!(
        refilled_group().breaches_after_grant(21),
        ["21 units were admitted after 80 in a window of 100"]
    );

    // After another 0.1 s, the grant of 80 has left the window.
    let mut group = refilled_group();
    group.apply(100_000, vec![Command::Tick]);
    assert_eq!(group.breaches_after_grant(100), [""; 0]);
}

#[test]
fn only_an_adaptive_limit_of_at_most_a_minute_gets_the_window_check() {
    let rules =
        |group: Group| group.audit.reports().iter().map(|report| report.rule).collect::<Vec<_>>();
    // The check has its own report, whose rule is `adaptive_window`.
    assert_eq!(rules(Group::adaptive(100, 60_000)), ["token_bucket", "adaptive_window"]);
    assert_eq!(rules(Group::adaptive(100, 60_001)), ["token_bucket"]);
    assert_eq!(rules(Group::new()), ["token_bucket", "concurrency", "sliding_window"]);
}

#[test]
fn unused_units_leave_the_window_although_the_bucket_refunds_none() {
    // Only 30 of the 80 granted units were used, which leaves 70 of the quota.
    assert_admits(70, || {
        let mut group = refilled_group();
        group.release(group.leases[0], Some(30), Feedback::default());
        group
    });
}

#[test]
fn the_usage_of_a_dimension_is_trued_up_under_its_name_or_its_alias() {
    let load = |key, units| Load::Map(Arc::new([(name(key), units), (name("output"), 7)].into()));
    // A charge of 80 `input_tokens` is trued up with a usage of 30 under `key`, and `kept` units
    // remain. `input` is an alias of `input_tokens`, and `cached` is an unrelated dimension.
    for (key, kept) in [("input_tokens", 30), ("input", 30), ("cached", 80)] {
        let mut limit = limit(rules(100, 1_000)[2]);
        limit.cost = Cost::Dimension(name("input_tokens"));
        let feedback = FeedbackSpec { adaptive: true, ..FeedbackSpec::default() };
        let mut meter = Meter::new(&limit, feedback).unwrap();
        let (lease, at) = (LeaseId { seq: 1, tag: 0 }, LogTime(1));
        meter.charge(lease, &load("input_tokens", 80), 1, at);
        meter.true_up(lease, at, &load(key, 30));
        // Exactly the rest of the quota of 100 still fits.
        assert_eq!(meter.check(100 - kept, 0, LEVEL_MAX, at), Check::Ok, "{key}");
        assert_ne!(meter.check(101 - kept, 0, LEVEL_MAX, at), Check::Ok, "{key}");
    }
}

#[test]
fn the_window_carries_over_a_change_of_the_quota() {
    // The new quota of 120, less the 80 units that are still in the window.
    assert_admits(40, || {
        let mut group = refilled_group();
        let put = group.put_bucket(120, 1_000);
        group.apply(0, vec![Command::PutResource(put)]);
        group
    });
}

#[test]
fn a_limit_that_the_provider_reports_is_the_exact_pace_until_a_resume() {
    // The provider reports a limit of 500. After `change`, 100 units are granted, which leaves 400.
    let paced = |change: fn(&mut Group)| {
        let mut group = Group::adaptive(1_000, 1_000);
        let lease = group.grant(1);
        group.release(lease, Some(0), provider_limit(500));
        change(&mut group);
        group.apply(SECOND_US, vec![Command::Tick]);
        group.grant(100);
        group
    };
    assert_admits(400, || paced(|_| {}));
    // The verifier must still know the pace after a checkpoint and after a change of the limits,
    // although neither emits a `paced` event.
    assert_admits(400, || paced(|group| group.audit = Verifier::new("eu", &group.state)));
    assert_admits(400, || {
        paced(|group| {
            let put = group.put_bucket(2_000, 1_000);
            group.apply(0, vec![Command::PutResource(put)]);
        })
    });
    // A resume resets the pace to the quota of 1,000, of which two grants have taken 200.
    assert_admits(800, || {
        let mut group = paced(|group| {
            let resume = Resume { request: group.next_request_id(), resource: api() };
            group.apply(0, vec![Command::Resume(resume)]);
        });
        group.grant(100);
        group.apply(SECOND_US / 2, vec![Command::Tick]);
        group
    });
}

#[test]
fn only_a_lower_provider_limit_resets_the_accepted_units() {
    // 30 units are granted at a pace of 50, and 1 unit at the new pace. A lower pace drops the 30
    // from the count, which leaves 40 - 1. A higher pace keeps them, which leaves 60 - 30 - 1.
    for (new_pace, max_load) in [(40, 39), (60, 29)] {
        assert_admits(max_load, || {
            let mut group = Group::adaptive(100, 1_000);
            group.forge_pace(50, PaceCause::ProviderLimit);
            group.apply(SECOND_US, vec![Command::Tick]);
            group.grant(30);
            group.forge_pace(new_pace, PaceCause::ProviderLimit);
            group.apply(SECOND_US / 2, vec![Command::Tick]);
            group.grant(1);
            group
        });
    }
}

#[test]
fn an_estimated_pace_may_slightly_exceed_the_last_paced_event() {
    // An estimated pace can rise by up to 7 % without a new event, which leaves 535 - 100.
    assert_admits(435, || {
        let mut group = Group::adaptive(1_000, 1_000);
        group.grant(100);
        group.forge_pace(500, PaceCause::Throttled);
        group
    });
}

#[test]
fn only_a_limit_with_an_open_quota_may_admit_twice_a_reported_pace() {
    // The provider reports a limit of 300. With a configured quota, that leaves 300 - 250. With an
    // open quota, the limit may follow the provider's token bucket, which leaves 2 * 300 - 350.
    for (quota, max_load) in [(1_000, 50), (OPEN_QUOTA, 250)] {
        assert_admits(max_load, || {
            let mut group = Group::adaptive(quota, 1_000);
            group.forge_pace(300, PaceCause::ProviderLimit);
            group.apply(SECOND_US, vec![Command::Tick]);
            group.grant(if quota == 1_000 { 250 } else { 350 });
            group
        });
    }
}

#[test]
fn a_rejected_request_counts_against_the_quota_but_not_the_pace() {
    // The window has 12 units that the provider rejected, and 5 that it accepted.
    let rejected = |pace| {
        let mut group = Group::adaptive(100, 1_000);
        group.forge_pace(pace, PaceCause::ProviderLimit);
        group.apply(SECOND_US, vec![Command::Tick]);
        let (lease, outcome) = (group.grant(12), WorkOutcome::Throttled);
        group.forge_event(EventKind::Reported { lease, outcome, retry_after_ms: None });
        group.apply(900_000, vec![Command::Tick]);
        group.grant(5);
        group
    };
    // The pace binds: 12 - 5.
    assert_admits(7, || rejected(12));
    // The quota binds: 100 - 12 - 5.
    assert_admits(83, || rejected(99));
}

#[test]
fn an_evicted_instance_starts_again_at_its_quota() {
    let mut group = Group::adaptive(100, 1_000);
    // Replace the resource `api` with a template, so that `api` becomes an instance.
    let delete = DeleteResource::new(group.next_request_id(), api());
    let put = PutResource {
        resource: ResourceName::new("all").unwrap().of_template(),
        pattern: Some(NamePattern::new("a*").unwrap()),
        ..group.put_bucket(100, 1_000)
    };
    group.apply(0, vec![Command::DeleteResource(delete), Command::PutResource(put)]);
    let lease = group.grant(1);
    group.release(lease, None, provider_limit(10));
    // The instance has learned a pace of 10. Leave it idle until it is evicted.
    for _ in 0..3 {
        group.apply(core_caps::PACE_KEPT_US, vec![Command::Tick]);
    }

    // The new instance grants 60 units at once, which leaves 40 of the quota in this window.
    let acquires = vec![group.acquire(30), group.acquire(30)];
    let decisions = group.apply(0, acquires);
    assert!(decisions.iter().all(|decision| matches!(decision.kind, DecisionKind::Granted { .. })));
    assert_eq!(group.breach_messages(), [""; 0]);
    group.apply(SECOND_US / 2, vec![Command::Tick]);
    assert_eq!(group.breaches_after_grant(41).len(), 1);
}

#[test]
fn a_serialized_decision_shows_the_pace() {
    let mut group = Group::adaptive(100, 1_000);
    let lease = group.grant(1);
    let decisions = group.release(lease, None, provider_limit(40));
    let paced =
        json!({"decision": "paced", "limit": "bucket", "pace": 40, "cause": "provider_limit"});
    assert_eq!(json!(decisions.last().unwrap().kind), paced);
}

/// Returns a release or an extend with random feedback, or a recharge, as for a grant that was
/// delivered late.
pub(super) fn random_feedback(random: &mut StdRng, lease: LeaseId, limit_max: u64) -> Command {
    let mut feedback = Feedback::default();
    if random.random_bool(0.2) {
        feedback.outcome = Some(WorkOutcome::Throttled);
        feedback.retry_after_ms = random.random_bool(0.3).then(|| random.random_range(1..200));
    }
    if random.random_bool(0.15) {
        let name = name(if random.random_bool(0.5) { "window" } else { "bucket" });
        let limit = random.random_bool(0.5).then(|| random.random_range(1..limit_max));
        let reset_ms = random.random_bool(0.7).then(|| random.random_range(0..500));
        feedback.observed.insert(name.clone(), random.random_range(0..limit_max));
        feedback.quotas.insert(name, ProviderQuota { limit, reset_ms });
    }
    let used = random.random_bool(0.6).then(|| random_load(random, 6));
    match random.random_range(0..10) {
        0..2 => Command::Recharge(Recharge { lease }),
        2 => Command::Extend(Extend { used, feedback, ..Extend::new(lease, None) }),
        n @ 3..5 => Command::Release(Release {
            feedback,
            counted: Some(Load::Scalar(5)),
            counted_window_ms: Some(if n == 3 { 1 } else { 60_000 }),
            details: None,
            ..Release::new(lease, used)
        }),
        _ => Command::Release(Release { feedback, ..Release::new(lease, used) }),
    }
}

/// Returns a scalar load or an input and an output, with fewer than `max_units` in total.
fn random_load(random: &mut StdRng, max_units: u64) -> Load {
    if random.random_bool(0.5) {
        return Load::Scalar(random.random_range(0..max_units));
    }
    let dimensions =
        ["input", "output"].map(|key| (name(key), random.random_range(0..max_units / 2)));
    Load::Map(Arc::new(dimensions.into()))
}

/// Returns a put of random limits. Some have an open quota or overdraft, and some are not adaptive.
fn random_put(group: &mut Group, random: &mut StdRng) -> Command {
    let quota = if random.random_bool(0.2) { OPEN_QUOTA } else { random.random_range(10..80) };
    let window_ms = if random.random_bool(0.8) { 1_000 } else { 700 };
    let mut rules = rules(quota, window_ms);
    rules[0] = Rule::Concurrency { quota: 1_000 };
    if random.random_bool(0.3) {
        rules[2] = Rule::TokenBucket { quota, window_ms, burst: Some(3) };
    }
    if random.random_bool(0.3) {
        rules.swap(1, 2);
    }
    group.is_adaptive = random.random_bool(0.9);
    let Command::PutResource(mut put) = group.put(rules) else { panic!() };
    for limit in put.spec.limits.values_mut().filter(|limit| limit.rule.is_rate()) {
        match random.random_range(0..6) {
            0 => limit.cost = Cost::Dimension(name("input")),
            1 | 2 if !limit.overdraft => limit.cost = Cost::One,
            _ => {}
        }
    }
    Command::PutResource(put)
}

/// Runs a random history, and asserts that it has no breach. Returns its decisions, and whether the
/// admitted units of a window reached 80 % of the quota.
fn random_history(seed: u64) -> (Vec<Decision>, bool) {
    let (mut random, mut group) = (StdRng::seed_from_u64(seed), Group::new());
    let (put, mut decisions) = (random_put(&mut group, &mut random), Vec::new());
    group.apply(0, vec![put]);
    group.ttl_ms = 600;
    for step in 0..300 {
        let mut commands = Vec::new();
        for _ in 0..random.random_range(1..4) {
            let held = group.state.held(&api(), None, 100, group.state.now()).unwrap();
            commands.push(match random.random_range(0..100) {
                0 if seed.is_multiple_of(2) => random_put(&mut group, &mut random),
                1 => Command::Resume(Resume { request: group.next_request_id(), resource: api() }),
                2..40 if !held.is_empty() => {
                    let lease = held[random.random_range(0..held.len())].id;
                    random_feedback(&mut random, lease, 100)
                }
                _ => {
                    let Command::Acquire(acquire) = group.acquire(0) else { panic!() };
                    Command::Acquire(Acquire { load: random_load(&mut random, 8), ..acquire })
                }
            });
        }
        decisions.extend(group.apply(random.random_range(0..60_000), commands));

        // Restart the verifier from the current state, as if it had loaded a checkpoint.
        if step == 150 && seed.is_multiple_of(3) {
            assert_eq!(group.audit.breaches().1, [], "seed {seed}");
            group.audit = Verifier::new("eu", &group.state);
        }
    }
    assert_eq!(group.audit.breaches().1, [], "seed {seed}");
    let is_filled =
        |report: &Report| report.rule == "adaptive_window" && report.most * 10 >= report.bound * 8;
    (decisions, group.audit.reports().iter().any(is_filled))
}

/// Asserts that each of the `expected` strings occurs at least ten times in the serialized
/// decisions.
pub(super) fn assert_frequent(decisions: &[Decision], expected: &[&str]) {
    let dump = serde_json::to_string(decisions).unwrap();
    for text in expected {
        assert!(
            dump.matches(&format!("\"{text}\"")).count() >= 10,
            "too few decisions contain {text}"
        );
    }
}

#[test]
fn nightly_adaptive_resources_keep_their_quota_and_their_pace() {
    let (decisions, filled): (Vec<_>, Vec<_>) = (0..120).map(random_history).unzip();
    let filled = filled.into_iter().filter(|is_filled| *is_filled).count();
    assert!(filled >= 30, "only {filled} histories filled a window");
    let expected = ["provider_limit", "starting", "throttled", "observed", "recharged", "debited"];
    assert_frequent(&decisions.concat(), &expected);
}

#[test]
fn bypasses_of_an_outage_keep_the_configured_limits() {
    let mut bypasses = 0;
    for seed in 0..20 {
        let (mut random, mut group) = (StdRng::seed_from_u64(seed), Group::new());
        let put = random_put(&mut group, &mut random);
        group.apply(0, vec![put]);
        for _ in 0..300 {
            let held = group.state.held(&api(), None, 100, group.state.now()).unwrap();
            let command = if held.is_empty() || random.random_bool(0.5) {
                let Command::Acquire(acquire) = group.acquire(0) else { panic!() };
                let (load, try_in_outage) = (random_load(&mut random, 8), random.random_bool(0.7));
                Command::Acquire(Acquire { load, try_in_outage, ..acquire })
            } else {
                let overloaded = random.random_bool(0.97);
                let outcome =
                    [WorkOutcome::Throttled, WorkOutcome::Failed][random.random_range(0..2)];
                let outcome = Some(if overloaded { outcome } else { WorkOutcome::Ok });
                let feedback = Feedback { outcome, overloaded, ..Feedback::default() };
                Command::Release(Release { feedback, ..Release::new(held[0].id, None) })
            };
            group.apply(random.random_range(0..40_000), vec![command]);
        }
        assert_eq!(group.audit.breaches().1, [], "seed {seed}");
        bypasses += group.leases.iter().filter(|lease| group.state.has_bypassed(**lease)).count();
    }
    assert!(bypasses >= 100, "only {bypasses} bypasses");
}
