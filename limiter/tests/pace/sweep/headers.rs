//! Rejections that contradict the provider's headers, which show free quota.
//!
//! The limiter trusts the headers, but must still detect a limit that they omit. These scenarios
//! are therefore compared with feature level 6 (`LEVEL_NOISE`), which trusted every rejection.
//! *Noise* means rejections that do not depend on the request rate.

use ratequeue_limiter::LEVEL_NOISE;

use super::super::provider::Algorithm::{Bucket, Fixed, Sliding};
use super::super::provider::{MINUTE, Provider, RetryAfter};
use super::super::run::Limiter;
use super::super::scenario::Shape::{Batch, Bursts, Steady, Workers};
use super::super::scenario::{MINUTES, Scenario};
use super::{
    ALL_MINUTES, Dice, Metrics, Target, WARM_UP, added_failures, jobs_versus_level_6,
    percent_of_jobs, saturate, sweep,
};

/// Turns on the provider's headers, and adds a job at time 0 whose response reports the quotas.
fn enable_headers(scenario: &mut Scenario) {
    scenario.provider.has_headers = true;
    scenario.workload.jobs.push(0.0);
}

#[test]
fn noise_delays_requests_only_by_its_retry_after() {
    sweep("noise while the headers show free quota", |scenario, dice| {
        enable_headers(scenario);
        let share = dice.uniform(0.0..0.7);
        scenario.add_noise(share, dice);
        let provider = &mut scenario.provider;
        // In a quarter of the scenarios, rejections are rare but have a long `Retry-After`.
        if dice.pick(&[true, false, false, false]) {
            provider.noise_share = dice.log_uniform(0.002..0.1);
            provider.noise_retry_after = Some(dice.uniform(6.0..30.0).round());
        }
        provider.has_token_headers = dice.pick(&[true, true, false]);
        let seconds = dice.uniform(5.0..40.0);
        provider.noise_seconds_per_minute = dice.pick(&[MINUTE, seconds]);
        provider.noise_during = WARM_UP..dice.pick(&[f64::INFINITY, f64::INFINITY, 2.0 * MINUTE]);
        let shape = dice.pick(&[Workers, Workers, Steady, Steady, Bursts, Batch]);
        scenario.add_work(shape, dice.log_uniform(0.03..0.45), WARM_UP, dice);
        let control = scenario.run_with_limiter(Limiter::RetryAfterOnly, MINUTES);
        // Skip the scenario unless its requests, including retries, stay below half the quota.
        let control = Some(control).filter(|run| run.busiest_minute() < 0.5)?;

        let run = scenario.limited(MINUTES);
        Some(vec![
            (
                "% of the jobs",
                percent_of_jobs(&run, &control, &ALL_MINUTES),
                Target::Throughput(85.0),
            ),
            jobs_versus_level_6(&run, scenario),
            ("p99 wait beyond the pauses", run.wait_beyond_pauses(0.99), Target::ReportOnly),
            ("longest wait beyond the pauses", run.wait_beyond_pauses(1.0), Target::AtMost(2.0)),
        ])
    });
}

/// Compares a run with feature level 6. `failure_target` is the target for additional failed jobs.
///
/// At a limit of a few requests per second, chance alone changes the number of completed jobs by a
/// fifth or more, at either level. So a run only has to come close to the worst of three runs at
/// level 6, which differ only in the sizes and latencies of their jobs.
fn compare_with_level_6(scenario: &Scenario, failure_target: Target) -> Metrics {
    let run = scenario.limited(MINUTES);
    let level_6_runs = [0, 1, 2].map(|nth| scenario.redrawn(nth).at_level(LEVEL_NOISE, MINUTES));
    let jobs = level_6_runs.each_ref().map(|control| percent_of_jobs(&run, control, &ALL_MINUTES));
    let failed = level_6_runs.each_ref().map(|control| added_failures(&run, control));
    // The worst control run is the one against which `run` looks best: it gives the highest
    // percentage of jobs, or the fewest added failures. Index 0 is the unchanged scenario.
    vec![
        (
            "% of the jobs of the worst run",
            jobs.into_iter().fold(0.0, f64::max),
            Target::Throughput(75.0),
        ),
        (
            "% more failed than in the worst run",
            failed.into_iter().fold(f64::MAX, f64::min),
            failure_target,
        ),
        ("% of the jobs of level 6", jobs[0], Target::LikeLevel6),
        ("% more failed", failed[0], Target::ReportOnly),
        (
            "% more rejected",
            run.rejected_percent(&ALL_MINUTES) - level_6_runs[0].rejected_percent(&ALL_MINUTES),
            Target::ReportOnly,
        ),
    ]
}

/// Adds a limit with this window that the headers omit, at 5 to 100 % of the reported quota. Also
/// adds a workload that is close to that limit or exceeds it. Returns `None` if the limit would
/// allow no request at all.
fn add_hidden_limit(scenario: &mut Scenario, window: f64, dice: &mut Dice) -> Option<()> {
    enable_headers(scenario);
    let share = dice.log_uniform(0.05..1.0);
    let quota =
        Some((scenario.capacity() * share * window / MINUTE).round()).filter(|it| *it >= 1.0)?;
    let (burst, offset) = (dice.pick(&[0.0, MINUTE, 3.0 * MINUTE]), dice.uniform(0.0..MINUTE));
    let limit = Provider::new(dice.pick(&[Bucket(burst), Sliding, Fixed(offset)]), quota as u32)
        .with(|it| it.retry_after = dice.pick(&[RetryAfter::None, RetryAfter::Exact]));
    scenario.provider.hidden_limit = Some((Box::new(limit), window));
    let (shape, max_demand) = dice.pick(&[(Workers, 20.0), (Steady, 1.5), (Bursts, 2.0)]);
    scenario.add_work(shape, share * dice.log_uniform(0.7..max_demand), WARM_UP, dice);
    Some(())
}

#[test]
fn a_limit_per_second_that_the_headers_omit_is_detected() {
    sweep("an omitted limit per second", |scenario, dice| {
        add_hidden_limit(scenario, 1.0, dice)?;
        Some(compare_with_level_6(scenario, Target::AtMost(10.0)))
    });
}

/// A limit with a longer window can be mistaken for noise while it accepts over a quarter of the
/// requests. So only the completed jobs have a target here, and the failed jobs do not.
#[test]
fn a_longer_limit_that_the_headers_omit_costs_little_throughput() {
    sweep("an omitted limit per 10 or 60 seconds", |scenario, dice| {
        add_hidden_limit(scenario, dice.pick(&[10.0, MINUTE]), dice)?;
        Some(compare_with_level_6(scenario, Target::ReportOnly))
    });
}

#[test]
fn nightly_a_token_quota_that_the_headers_omit_is_detected() {
    sweep("an omitted quota of tokens", |scenario, dice| {
        let tokens_bind = scenario.capacity() < scenario.provider.quotas[0];
        tokens_bind.then_some(())?;
        enable_headers(scenario);
        scenario.provider.has_token_headers = false;
        saturate(scenario, dice);
        Some(compare_with_level_6(scenario, Target::AtMost(10.0)))
    });
}

#[test]
fn an_outage_is_detected_while_the_headers_show_free_quota() {
    sweep("an outage while the headers show free quota", |scenario, dice| {
        enable_headers(scenario);
        let from = dice.uniform(MINUTE..3.0 * MINUTE);
        scenario.provider.outage = from..from + dice.log_uniform(10.0..3.0 * MINUTE);
        scenario.add_work(
            dice.pick(&[Workers, Steady, Bursts]),
            dice.uniform(0.1..0.5),
            WARM_UP,
            dice,
        );
        Some(compare_with_level_6(scenario, Target::AtMost(10.0)))
    });
}
