//! Rejections that contradict the provider's headers, which show free quota.
//!
//! The limiter trusts the headers, but must still detect a limit that they omit. These scenarios
//! are therefore compared with feature level 6, which trusted every rejection.

use ratequeue_limiter::LEVEL_NOISE;

use super::super::provider::Algorithm::{Bucket, Fixed, Sliding};
use super::super::provider::{Delay, MINUTE, Provider};
use super::super::run::Limiter;
use super::super::scenario::Shape::{Batch, Bursts, Steady, Workers};
use super::super::scenario::{MINUTES, Scenario};
use super::{
    ALL, Dice, Figures, Target, WARM, added_failures, beside_level_6, percent_of_jobs, saturate,
    sweep,
};

/// Turns on the provider's headers, and adds an initial job whose response reports the quotas.
fn state_quotas(scenario: &mut Scenario) {
    scenario.provider.has_headers = true;
    scenario.workload.jobs.push(0.0);
}

#[test]
fn a_busy_provider_costs_only_its_pauses() {
    sweep("noise while the headers show free quota", |scenario, dice| {
        state_quotas(scenario);
        let share = dice.within(0.0..0.7);
        scenario.add_noise(share, dice);
        let provider = &mut scenario.provider;
        if dice.pick(&[true, false, false, false]) {
            provider.random = dice.magnitude(0.002..0.1);
            provider.random_delay = Some(dice.within(6.0..30.0).round());
        }
        provider.states_tokens = dice.pick(&[true, true, false]);
        let wave = dice.within(5.0..40.0);
        provider.wave = dice.pick(&[MINUTE, wave]);
        provider.random_during = WARM..dice.pick(&[f64::INFINITY, f64::INFINITY, 2.0 * MINUTE]);
        let shape = dice.pick(&[Workers, Workers, Steady, Steady, Bursts, Batch]);
        scenario.add_work(shape, dice.magnitude(0.03..0.45), WARM, dice);
        let control = scenario.through(Limiter::Obedient, MINUTES);
        let control = Some(control).filter(|run| run.busiest_minute() < 0.5)?;

        let run = scenario.limited(MINUTES);
        Some(vec![
            ("% of the jobs", percent_of_jobs(&run, &control, &ALL), Target::Jobs(85.0)),
            beside_level_6(&run, scenario),
            ("p99 wait beyond the pauses", run.wait_beyond_pauses(0.99), Target::None),
            ("longest wait beyond the pauses", run.wait_beyond_pauses(1.0), Target::AtMost(2.0)),
        ])
    });
}

/// Compares a run with feature level 6. `failures` is the target for additional failed jobs.
///
/// At a limit of a few requests per second, chance alone changes the number of completed jobs by a
/// fifth or more, at either level. So a run only has to come close to the worst of three runs at
/// level 6, which differ only in the sizes and latencies of their jobs.
fn costs(scenario: &Scenario, failures: Target) -> Figures {
    let run = scenario.limited(MINUTES);
    let before = [0, 1, 2].map(|nth| scenario.redrawn(nth).at_level(LEVEL_NOISE, MINUTES));
    let jobs = before.each_ref().map(|before| percent_of_jobs(&run, before, &ALL));
    let failed = before.each_ref().map(|before| added_failures(&run, before));
    vec![
        (
            "% of the jobs of the worst run",
            jobs.into_iter().fold(0.0, f64::max),
            Target::Jobs(75.0),
        ),
        ("% more failed than in that", failed.into_iter().fold(f64::MAX, f64::min), failures),
        ("% of the jobs of level 6", jobs[0], Target::Level6),
        ("% more failed", failed[0], Target::None),
        ("% more rejected", run.rejected(&ALL) - before[0].rejected(&ALL), Target::None),
    ]
}

/// Adds a limit with this window that the headers omit, at 5 to 100 % of the reported quota. Also
/// adds a workload that is close to that limit or exceeds it.
fn omit_limit(scenario: &mut Scenario, window: f64, dice: &mut Dice) -> Option<()> {
    state_quotas(scenario);
    let share = dice.magnitude(0.05..1.0);
    let quota =
        Some((scenario.capacity() * share * window / MINUTE).round()).filter(|it| *it >= 1.0)?;
    let (burst, offset) = (dice.pick(&[0.0, MINUTE, 3.0 * MINUTE]), dice.within(0.0..MINUTE));
    let limit = Provider::new(dice.pick(&[Bucket(burst), Sliding, Fixed(offset)]), quota as u32)
        .with(|it| it.delay = dice.pick(&[Delay::None, Delay::Exact]));
    scenario.provider.omitted = Some((Box::new(limit), window));
    let (shape, most) = dice.pick(&[(Workers, 20.0), (Steady, 1.5), (Bursts, 2.0)]);
    scenario.add_work(shape, share * dice.magnitude(0.7..most), WARM, dice);
    Some(())
}

#[test]
fn a_limit_per_second_that_the_headers_omit_is_detected() {
    sweep("an omitted limit per second", |scenario, dice| {
        omit_limit(scenario, 1.0, dice)?;
        Some(costs(scenario, Target::AtMost(10.0)))
    });
}

/// A limit with a longer window can be mistaken for noise while it accepts over a quarter of the
/// requests.
#[test]
fn a_longer_limit_that_the_headers_omit_keeps_its_throughput() {
    sweep("an omitted limit per 10 or 60 seconds", |scenario, dice| {
        omit_limit(scenario, dice.pick(&[10.0, MINUTE]), dice)?;
        Some(costs(scenario, Target::None))
    });
}

#[test]
fn a_token_quota_that_the_headers_omit_is_detected() {
    sweep("an omitted quota of tokens", |scenario, dice| {
        state_quotas(scenario);
        scenario.provider.states_tokens = false;
        saturate(scenario, dice);
        Some(costs(scenario, Target::AtMost(10.0)))
    });
}

#[test]
fn an_outage_is_detected_while_the_headers_show_free_quota() {
    sweep("an outage while the headers show free quota", |scenario, dice| {
        state_quotas(scenario);
        let from = dice.within(MINUTE..3.0 * MINUTE);
        scenario.provider.outage = from..from + dice.magnitude(10.0..3.0 * MINUTE);
        scenario.add_work(dice.pick(&[Workers, Steady, Bursts]), dice.within(0.1..0.5), WARM, dice);
        Some(costs(scenario, Target::AtMost(10.0)))
    });
}
