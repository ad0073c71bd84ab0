//! Fairness between lanes. A lane that always has waiters must get its weighted max-min share of
//! the binding limit, but at least its reserve and at most its ceiling. Shares are measured in
//! reported usage, not in estimated load.
//!
//! The expected shares are computed by water-filling, independently of the scheduler.
//! `RATEQUEUE_FAIRNESS_SEEDS` sets the number of random scenarios (default 60).
//!
//! Limits are given by index: 0 is requests per minute (`rpm`), 1 is tokens (`itpm`), and 2 is
//! output tokens (`otpm`). `Scenario::fixed` takes the kind of limits, the quotas of limits 0 and
//! 1, the index of the binding limit, and a `(weight, tokens per request)` for each tenant. A
//! ceiling or a reserve is `(limit, amount)`.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, missing_docs)]
#![allow(clippy::wildcard_enum_match_arm, clippy::float_arithmetic)]
#![allow(clippy::cast_possible_truncation, clippy::cast_precision_loss, clippy::cast_sign_loss)]
#![allow(clippy::disallowed_methods, reason = "a test may read its own settings")]

mod run;
mod scenario;
mod slots;

use ratequeue_limiter::{LEVEL_FAIRNESS, LEVEL_MAX, LEVEL_SHARING, State};
use scenario::{Scenario, Shape};

/// The largest allowed relative error of a lane's share.
const TOLERANCE: f64 = 0.1;
/// The kinds of limits in random scenarios. `Preset` is listed twice to make it more likely.
const SHAPES: [Shape; 6] = [
    Shape::Preset,
    Shape::Preset,
    Shape::OpenPreset,
    Shape::PacedPreset,
    Shape::Buckets,
    Shape::Windows,
];

/// Runs a scenario. The result is indexed by tenant, and then by limit: `rpm`, `itpm`, `otpm`.
fn usage(scenario: &Scenario, level: u32) -> Vec<[f64; 3]> {
    run::run(scenario, level, &mut |_, _, _, _| {})
}

/// Returns the largest relative error of any lane's share, and details for the failure message. The
/// expected shares exclude the 5 % headroom of an adaptive preset.
fn share_error(scenario: &Scenario, level: u32) -> (f64, String) {
    let used: Vec<_> = usage(scenario, level).iter().map(|used| used[scenario.binding]).collect();
    let quota = scenario.quotas[scenario.binding] as f64;
    let quota = if scenario.is_adaptive() { 0.95 * quota } else { quota };
    // A reserve in another limit may or may not raise a share, so each share has two bounds.
    let bounds = [false, true].map(|is_generous| scenario.shares(quota, is_generous));
    let errors = used.iter().enumerate().map(|(nth, used)| {
        let (low, high) = (bounds[0][nth].min(bounds[1][nth]), bounds[0][nth].max(bounds[1][nth]));
        // A lane that is starved by a higher priority has an expected share of 0, so its error is
        // relative to a tenth of the quota.
        (used - used.clamp(low, high)).abs() / if high > 0.0 { high } else { quota / 10.0 }
    });
    (errors.fold(0.0, f64::max), format!("used {used:.0?}, expected {bounds:.0?} in {scenario:?}"))
}

fn assert_fair(scenario: &Scenario) {
    let (error, details) = share_error(scenario, LEVEL_MAX);
    assert!(error <= TOLERANCE, "off by {error:.2}: {details}");
}

/// Asserts that a scenario is unfair at feature level 4, and fair at the current level.
fn assert_unfair_at_level_4_but_fair_now(scenario: &Scenario) {
    assert!(share_error(scenario, LEVEL_SHARING).0 > TOLERANCE, "level 4 is unexpectedly fair");
    assert_fair(scenario);
}

fn seeds() -> u64 {
    std::env::var("RATEQUEUE_FAIRNESS_SEEDS").map_or(60, |text| text.parse().unwrap())
}

/// Runs every second seed, starting at `first`, so that two tests can split the seeds.
fn check_random_scenarios(first: u64) {
    let seeds = (first..=seeds()).step_by(2);
    let errors: Vec<_> =
        seeds.map(|seed| share_error(&Scenario::random(seed, &SHAPES), LEVEL_MAX)).collect();
    println!(
        "the largest error is {:.3}",
        errors.iter().map(|(error, _)| *error).fold(0.0, f64::max)
    );
    let unfair = errors.iter().filter(|(error, _)| *error > TOLERANCE);
    let unfair: Vec<_> =
        unfair.map(|(error, details)| format!("off by {error:.2}: {details}")).collect();
    assert!(unfair.is_empty(), "{} scenarios are unfair:\n{}", unfair.len(), unfair.join("\n"));
}

#[test]
fn nightly_lanes_get_their_shares_on_odd_seeds() {
    check_random_scenarios(1);
}

#[test]
fn lanes_get_their_shares_on_even_seeds() {
    check_random_scenarios(2);
}

/// Level 4 has the rules of release 0.2.0.
#[test]
fn nightly_the_random_scenarios_detect_the_unfairness_of_level_4() {
    let shapes = [Shape::PacedPreset, Shape::Buckets, Shape::Windows];
    let errors =
        (1..=12).map(|seed| share_error(&Scenario::random(seed, &shapes), LEVEL_SHARING).0);
    assert!(errors.filter(|error| *error > TOLERANCE).count() >= 3);
}

/// The expected sum of state digests was recorded with release 0.3.0.
#[test]
fn saturated_lanes_replay_at_level_5_as_they_did_in_its_release() {
    let mut sum = 0_u64;
    for seed in 1..=12 {
        run::run(&Scenario::random(seed, &SHAPES), LEVEL_FAIRNESS, &mut |index, _, _, state| {
            if index.is_multiple_of(1_000) {
                sum = sum.wrapping_add(State::from_records(state.to_records()).unwrap().digest());
            }
        });
    }
    assert_eq!(sum, 396_644_794_249_545_368);
}

#[test]
fn lanes_share_the_request_limit_when_it_is_binding() {
    let tenants = [(1, 20.0), (1, 4_000.0)];
    assert_unfair_at_level_4_but_fair_now(&Scenario::fixed(
        Shape::PacedPreset,
        [500, 2_000_000],
        0,
        &tenants,
    ));
    assert_fair(&Scenario::fixed(Shape::Preset, [500, 1_200_000], 0, &tenants));
}

/// One lane sends small requests and the other large ones. An equal number of requests for each
/// lane would exhaust the token limit, and an equal number of tokens the request limit.
#[test]
fn two_binding_limits_are_both_mostly_used() {
    for shape in [Shape::Preset, Shape::PacedPreset, Shape::Buckets, Shape::Windows] {
        let scenario = Scenario::fixed(shape, [500, 100_000], 0, &[(1, 20.0), (1, 1_000.0)]);
        let used = usage(&scenario, LEVEL_MAX);
        let (requests, tokens) = (used[0][0] + used[1][0], used[0][1] + used[1][1]);
        assert!(requests > 0.8 * 500.0 && tokens > 0.8 * 100_000.0, "{shape:?}: {used:?}");
        // The lane with small requests gets over half of the requests, and the other lane over half
        // of the tokens.
        assert!(used[0][0] > 250.0 && used[1][1] > 50_000.0, "{shape:?}: {used:?}");
    }
}

#[test]
fn a_lane_whose_ceiling_exceeds_its_share_gets_its_weighted_share() {
    let tenants = [(9, 3_600.0), (1, 3_600.0)];
    let mut scenario = Scenario::fixed(Shape::PacedPreset, [500, 90_000], 1, &tenants);
    scenario.tenants[0].ceiling = Some((1, 80_000));
    assert_unfair_at_level_4_but_fair_now(&scenario);
}

#[test]
fn a_lane_gets_its_whole_ceiling_despite_refunds_and_rivals() {
    for (used, estimate, latency_s, ceiling) in
        [(500.0, 5.0, 4.0, 30_000), (1_000.0, 2.6, 1.0, 10_000)]
    {
        let mut scenario =
            Scenario::fixed(Shape::PacedPreset, [5_000, 200_000], 1, &[(1, used); 5]);
        scenario
            .tenants
            .iter_mut()
            .for_each(|it| (it.estimate, it.latency_s) = (estimate, latency_s));
        scenario.tenants[0].ceiling = Some((1, ceiling));
        assert_unfair_at_level_4_but_fair_now(&scenario);
    }
}

/// The overestimated loads of a lane's running requests fill its ceiling. Until they are refunded,
/// the other lane takes the capacity that the sliding window frees.
#[test]
fn large_estimates_cost_a_lane_part_of_its_ceiling_in_a_window() {
    // Each case has the load as a multiple of the usage, and the fraction of its ceiling that the
    // lane must still get.
    for (estimate, min_fraction) in [(1.0, 0.95), (2.0, 0.85), (5.0, 0.65)] {
        let mut scenario = Scenario::fixed(Shape::Windows, [5_000, 60_000], 1, &[(1, 500.0); 2]);
        (scenario.tenants[0].estimate, scenario.tenants[0].ceiling) = (estimate, Some((1, 15_000)));
        let used = usage(&scenario, LEVEL_MAX);
        let (ceiling_fraction, quota_fraction) =
            (used[0][1] / 15_000.0, (used[0][1] + used[1][1]) / 60_000.0);
        assert!(
            (min_fraction..1.05).contains(&ceiling_fraction) && quota_fraction > 0.9,
            "estimate x{estimate}: {ceiling_fraction}, {quota_fraction}"
        );
    }
}

#[test]
fn a_reserve_is_delivered_despite_refunds_and_a_higher_priority() {
    let mut scenario = Scenario::fixed(Shape::PacedPreset, [5_000, 200_000], 1, &[(1, 500.0); 2]);
    scenario.tenants.iter_mut().for_each(|it| (it.estimate, it.latency_s) = (5.0, 4.0));
    (scenario.tenants[0].priority, scenario.tenants[1].reserve) = (0, Some((1, 30_000)));
    assert_unfair_at_level_4_but_fair_now(&scenario);
}

#[test]
fn a_reserve_in_one_limit_takes_only_its_proportion_of_another() {
    for shape in [Shape::Preset, Shape::PacedPreset] {
        let mut scenario = Scenario::fixed(shape, [500, 90_000], 1, &[(1, 1_000.0); 2]);
        (scenario.tenants[0].priority, scenario.tenants[1].reserve) = (0, Some((0, 100)));
        let tokens = usage(&scenario, LEVEL_MAX)[1][1];
        // The second tenant has the lower priority, so it gets only its reserve. That is 100 of 500
        // requests, which entitles it to a fifth of the 90,000 tokens.
        assert!((16_000.0..19_000.0).contains(&tokens), "{shape:?}: {tokens} of 18,000");
    }
}
