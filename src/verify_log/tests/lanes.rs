//! The audit of lane ceilings and reserves. Random histories of the real limiter must pass it, and
//! grants that exceed a lane's bound must be reported as breaches.

use ratequeue_limiter::{Applied, LaneKey, LaneName, LaneSpec};

use super::*;

// The limiter's fairness simulation: `scenario` generates a resource with saturated lanes, and
// `run` passes each log entry of its traffic to a callback.
#[path = "../../../limiter/tests/fairness/run.rs"]
#[allow(clippy::wildcard_enum_match_arm, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
mod run;
#[path = "../../../limiter/tests/fairness/scenario.rs"]
#[allow(clippy::wildcard_enum_match_arm, clippy::cast_possible_truncation, clippy::cast_sign_loss)]
mod scenario;

use scenario::{Scenario, Shape};

const SHAPES: [Shape; 5] =
    [Shape::Preset, Shape::OpenPreset, Shape::PacedPreset, Shape::Buckets, Shape::Windows];

#[test]
fn nightly_saturated_lanes_cause_no_breach() {
    // The highest usage under each kind of bound, as a percentage of that bound.
    let mut peak_percent: BTreeMap<&str, u64> = BTreeMap::new();
    let seeds = std::env::var("RATEQUEUE_FAIRNESS_SEEDS").map_or(30, |text| text.parse().unwrap());
    for seed in 1..=seeds {
        let scenario = Scenario::random(seed, &SHAPES);
        let mut verifier = Verifier::new("eu", &State::at_level(LEVEL_MAX));
        run::run(&scenario, LEVEL_MAX, &mut |index, commands, applied, state| {
            let (id, commands) = (LogId { term: 1, node: 1, index }, commands.to_vec());
            let applied = Applied {
                outcomes: applied.outcomes.clone(),
                events: applied.events.clone(),
                violations: Vec::new(),
            };
            verifier.observe(&Replayed { id, is_committed: true, commands, applied }, state);
        });
        assert_eq!(verifier.breaches().1.first(), None, "{scenario:?}");
        for report in verifier.reports() {
            let percent = peak_percent.entry(report.rule).or_default();
            *percent = (report.most * 100 / report.bound.max(1)).max(*percent);
        }
    }
    // Check the coverage: the histories must reach at least 99 % of a ceiling and of a reserve.
    assert!(
        peak_percent["lane_max"] >= 99 && peak_percent["lane_reserve"] >= 99,
        "{peak_percent:?}"
    );
}

impl Group {
    /// Returns a put of a resource with one limit. With `has_lanes`, the lane `capped` has a
    /// ceiling of 5 units and the lane `chat` has a reserve of 8 units.
    fn put_lanes(&mut self, rule: Rule, has_lanes: bool) -> Command {
        let Command::PutResource(mut put) = self.put(rules(QUOTA, 1_000)) else {
            panic!("expected a put")
        };
        let name = LimitName::new("units").unwrap();
        put.spec.limits = [(name.clone(), limit(rule))].into();
        let capped = LaneSpec { max: [(name.clone(), 5)].into(), ..LaneSpec::default() };
        let chat = LaneSpec { reserve: [(name, 8)].into(), ..LaneSpec::default() };
        let lanes = [("capped", capped), ("chat", chat)].into_iter().filter(|_| has_lanes);
        put.spec.lanes = lanes.map(|(key, lane)| (LaneKey::new(key).unwrap(), lane)).collect();
        Command::PutResource(put)
    }

    fn acquire_in(&mut self, lane: &str, load: u64) -> Command {
        let Command::Acquire(acquire) = self.acquire(load) else { panic!("expected an acquire") };
        Command::Acquire(Acquire { lane: LaneName::new(lane).ok(), ..acquire })
    }
}

/// A second put, which the verifier does not see, removes the lane settings. The limiter then makes
/// a grant that violates the settings that the verifier knows.
#[test]
fn a_grant_beyond_a_ceiling_or_into_a_reserve_is_a_breach() {
    for rule in rules(QUOTA, 1_000) {
        // `capped` may use its ceiling of 5. `other` may use the quota of 20 less the reserve of 8.
        for (lane, allowed, detail) in
            [("capped", 5, "its ceiling"), ("other", 12, "reserves of other lanes")]
        {
            let mut group = Group::new();
            let put = group.put_lanes(rule, true);
            group.apply(0, vec![put]);
            let put = group.put_lanes(rule, false);
            group.state.apply(group.index, LogTime(group.now), vec![put]);

            let acquire = group.acquire_in(lane, allowed);
            // The verifier starts by assuming that a bucket's reserve is used up, so let it refill.
            group.apply(5_000_000, vec![acquire]);
            assert_eq!(group.audit.breaches().0, 0, "{rule:?}");
            let acquire = group.acquire_in(lane, 1);
            group.apply(0, vec![acquire]);
            let (count, breaches) = group.audit.breaches();
            assert!(count == 1 && breaches[0].detail.contains(detail), "{rule:?}: {breaches:?}");
        }
    }
}

#[test]
fn using_a_reserve_while_another_lane_overdraws_is_not_a_breach() {
    let mut group = Group::new();
    let put =
        group.put_lanes(Rule::TokenBucket { quota: QUOTA, window_ms: 1_000, burst: Some(5) }, true);
    group.apply(0, vec![put]);
    // The load of 10 overdraws the burst of 5. `chat` still gets its reserved share of the burst, 5
    // * 8 / 20 = 2 units, so the peak usage is 12.
    let acquires = vec![group.acquire_in("other", 10), group.acquire_in("chat", 2)];
    group.apply(0, acquires);
    assert_eq!((group.report("units").most, group.audit.breaches().0), (12, 0));
}

/// The first release has 11 unused units, but the bucket has already refilled and cannot take them.
/// The release also frees the only slot for the second lease, and this surplus is refunded after
/// that grant.
#[test]
fn a_refund_that_is_applied_after_the_next_grant_is_not_a_breach() {
    let mut group = Group::new();
    let bucket = Rule::TokenBucket { quota: QUOTA, window_ms: 1_000, burst: Some(5) };
    let Command::PutResource(mut put) = group.put_lanes(bucket, true) else {
        panic!("expected a put")
    };
    let slot = LimitSpec { cost: Cost::One, ..limit(Rule::Concurrency { quota: 1 }) };
    put.spec.limits.insert(LimitName::new("slots").unwrap(), slot);
    put.spec.lease = LeaseSpec::default();
    group.apply(0, vec![Command::PutResource(put)]);

    let mut waiting_acquire = |load| {
        let Command::Acquire(acquire) = group.acquire(load) else { panic!("expected an acquire") };
        Command::Acquire(Acquire { wait_ms: WaitMs::new(60_000).unwrap(), ttl_ms: None, ..acquire })
    };
    let acquires = vec![waiting_acquire(12), waiting_acquire(12), waiting_acquire(1)];
    group.apply(2_000_000, acquires);
    let [first, second, _] = group.leases[..] else { panic!("expected three leases") };
    let release = Release::new(first, Some(Load::Scalar(1)));
    let decisions = group.apply(700_000, vec![Command::Release(release)]);
    let is_surplus = |decision: &Decision| matches!(decision.kind, DecisionKind::Refunded(_));
    assert!(decisions.iter().any(is_surplus), "{decisions:?}");
    // The surplus has offset the second lease's charge, so the third is granted without a wait.
    let decisions = group.apply(0, vec![Command::Release(Release::new(second, None))]);
    let is_grant = |decision: &Decision| matches!(decision.kind, DecisionKind::Granted { .. });
    assert!(decisions.iter().any(is_grant), "{decisions:?}");
    assert_eq!(group.audit.breaches().1.first(), None);
}
