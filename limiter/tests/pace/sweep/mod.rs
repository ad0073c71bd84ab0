//! Seeded combinations of providers, presets and workloads. Most are compared with a control run
//! that has no limiter or no noise. *Noise* means rejections that do not depend on the request
//! rate. Unless a metric says otherwise, it is measured from the first second, with no warm-up.
//!
//! `RATEQUEUE_PACE_QUOTA` sets the largest quota in jobs per minute, and `RATEQUEUE_PACE_LEVEL` an
//! older feature level to compare with. `harness/seeds.rs` describes the seeds and the targets.

mod headers;

use std::ops::Range;

use ratequeue_limiter::{LEVEL_NOISE, Priority};

use super::harness::dice::Dice;
use super::harness::seeds::{Metric, Metrics, Target, check_seeds};
use super::provider::Algorithm::Bucket;
use super::provider::{MINUTE, Reset};
use super::run::{Arrival, History};
use super::scenario::Shape::{Batch, Bursts, Steady, Workers};
use super::scenario::{MINUTES, Scenario, TOKENS};

const ALL_MINUTES: Range<u32> = 0..MINUTES;
/// The share of a quota that a preset keeps free.
const HEADROOM: f64 = 0.05;
/// The time in seconds by which a request that is sent at the start of a run has its response.
const WARM_UP: f64 = 20.0;

/// Runs `trial` for each of 20 seeds, and asserts that 95 % of them meet their targets.
///
/// `trial` receives a scenario with a random provider and preset, but no jobs. It adds a workload,
/// runs the scenario, and returns its metrics, each as `(name, value, target)`. If the scenario
/// turns out not to suit the test, `trial` returns `None` and is called again with a new one.
fn sweep(title: &str, trial: impl Fn(&mut Scenario, &mut Dice) -> Option<Metrics>) {
    check_seeds(title, 20, |dice| {
        let mut scenario = Scenario::draw(dice);
        let metrics = trial(&mut scenario, dice)?;
        Some((scenario, metrics))
    });
}

/// The jobs that `run` completed during `minutes`, as a percentage of those of `control`.
fn percent_of_jobs(run: &History, control: &History, minutes: &Range<u32>) -> f64 {
    100.0 * run.completed_jobs(minutes) / control.completed_jobs(minutes)
}

/// Compares the completed jobs of a run with those of the same scenario at feature level 6
/// (`LEVEL_NOISE`), whose older rules are the baseline for regressions.
fn jobs_versus_level_6(run: &History, scenario: &Scenario) -> Metric {
    let level_6_run = scenario.at_level(LEVEL_NOISE, MINUTES);
    (
        "% of the jobs of level 6",
        percent_of_jobs(run, &level_6_run, &ALL_MINUTES),
        Target::LikeLevel6,
    )
}

/// The failed jobs in excess of the control run's, as a percentage of its completed jobs.
fn added_failures(run: &History, control: &History) -> f64 {
    100.0 * (run.failed_jobs() as f64 - control.failed_jobs() as f64)
        / control.completed_jobs(&ALL_MINUTES)
}

/// The seconds by which a quantile of the jobs' waits exceeds that of the control run.
fn added_wait(run: &History, control: &History, quantile: f64) -> f64 {
    run.wait_quantile(quantile, |_| true) - control.wait_quantile(quantile, |_| true)
}

#[test]
fn noise_below_the_quota_costs_few_jobs() {
    sweep("noise below the quota", |scenario, dice| {
        let shares = [dice.uniform(0.0..0.3), dice.log_uniform(0.002..0.3)];
        scenario.add_noise(dice.pick(&shares), dice);
        // The noise starts at once or after a minute. In half of the scenarios it never ends.
        let end_minute = dice.pick(&[None, None, Some(3), Some(5)]);
        scenario.provider.noise_during = dice.pick(&[0.0, MINUTE])
            ..end_minute.map_or(f64::INFINITY, |minute| f64::from(minute) * MINUTE);
        // `Workers` is the most sensitive workload, so it is drawn most often. A worker starts a
        // job only after its previous one, so every delay lowers the number of completed jobs. In
        // the other workloads, a delayed job just completes later.
        let shape = dice.pick(&[Workers, Workers, Workers, Steady, Bursts, Batch]);
        scenario.add_work(shape, dice.uniform(0.03..0.9), 0.0, dice);
        // Skip the scenario if its requests, including retries, reach 90 % of the quota.
        let unlimited =
            Some(scenario.unlimited(MINUTES)).filter(|run| run.busiest_minute() < 0.9)?;

        let run = scenario.limited(MINUTES);
        let mut metrics = vec![
            (
                "% of the jobs",
                percent_of_jobs(&run, &unlimited, &ALL_MINUTES),
                Target::Throughput(85.0),
            ),
            ("% more failed", added_failures(&run, &unlimited), Target::ReportOnly),
            jobs_versus_level_6(&run, scenario),
            ("added median wait", added_wait(&run, &unlimited, 0.5), Target::ReportOnly),
            ("added p99 wait", added_wait(&run, &unlimited, 0.99), Target::ReportOnly),
        ];
        // Throughput must recover within a minute after the noise ends. A batch is done by then.
        if let Some(end_minute) = end_minute.filter(|_| shape != Batch) {
            let jobs = percent_of_jobs(&run, &unlimited, &(end_minute + 1..MINUTES));
            metrics.push(("% of the jobs afterwards", jobs, Target::Throughput(95.0)));
        }
        Some(metrics)
    });
}

/// Adds more work than the provider accepts: between 1.2 and `max_demand` times its quota.
fn saturate(scenario: &mut Scenario, dice: &mut Dice) {
    let (shape, max_demand) =
        dice.pick(&[(Workers, 20.0), (Workers, 20.0), (Steady, 1.5), (Bursts, 2.0)]);
    scenario.add_work(shape, dice.log_uniform(1.2..max_demand), 0.0, dice);
}

#[test]
fn nightly_the_pace_converges_on_the_real_quota_despite_noise() {
    sweep("saturated, with noise", |scenario, dice| {
        saturate(scenario, dice);
        let without_noise = scenario.limited(MINUTES);
        scenario.add_noise(0.1, dice);
        let run = scenario.limited(MINUTES);
        Some(vec![
            (
                "% of the jobs",
                percent_of_jobs(&run, &without_noise, &ALL_MINUTES),
                Target::Throughput(85.0),
            ),
            // The noise accounts for 10 %, and the test below allows 6 % without noise.
            ("% rejected", run.rejected_percent(&ALL_MINUTES), Target::AtMost(16.0)),
            jobs_versus_level_6(&run, scenario),
        ])
    });
}

#[test]
fn rejections_from_an_exhausted_quota_are_not_mistaken_for_noise() {
    sweep("saturated, without noise", |scenario, dice| {
        saturate(scenario, dice);
        let (unlimited, run) = (scenario.unlimited(MINUTES), scenario.limited(MINUTES));
        Some(vec![
            // Without a limiter, small jobs crowd out large ones, so compare the used quota instead
            // of the number of jobs.
            (
                "% of the usage",
                100.0 * run.used_percent(&ALL_MINUTES) / unlimited.used_percent(&ALL_MINUTES),
                Target::Throughput(80.0),
            ),
            // With wrongly configured quotas, the first burst alone can exceed this target, so the
            // first minute is excluded.
            ("% rejected after a minute", run.rejected_percent(&(1..MINUTES)), Target::AtMost(6.0)),
            ("% rejected", run.rejected_percent(&ALL_MINUTES), Target::ReportOnly),
            ("% more failed", added_failures(&run, &unlimited), Target::AtMost(0.0)),
            jobs_versus_level_6(&run, scenario),
        ])
    });
}

/// Returns true if the requests of a run never take the last 5 % of the provider's buckets.
fn leaves_the_headroom(run: &History, quotas: [f64; 2]) -> bool {
    // `used` holds the used fractions of the request bucket and of the token bucket.
    let (mut used, mut previous_at) = ([0.0_f64; 2], 0.0);
    run.sent.iter().all(|sent| {
        let refilled = (sent.at - std::mem::replace(&mut previous_at, sent.at)) / MINUTE;
        let costs = [1.0, sent.job.tokens];
        used = [0, 1].map(|nth| (used[nth] - refilled).max(0.0) + costs[nth] / quotas[nth]);
        used.iter().all(|used| *used <= 1.0 - HEADROOM)
    })
}

#[test]
fn traffic_within_the_providers_token_bucket_is_not_throttled() {
    sweep("a bucket with headers, open quotas", |scenario, dice| {
        let provider = &mut scenario.provider;
        (provider.algorithm, provider.has_headers) = (Bucket(MINUTE), true);
        provider.reset = dice.pick(&[Reset::Full, Reset::FullSeconds]);
        // No quotas are configured. The limiter learns them from the response to a job at time 0.
        (scenario.quota_factor, scenario.workload.jobs) = (f64::INFINITY, vec![0.0]);
        if dice.flip() {
            scenario.add_work(Batch, dice.uniform(0.2..0.95), dice.uniform(WARM_UP..300.0), dice);
        }
        scenario.add_work(
            dice.pick(&[Workers, Steady, Bursts]),
            dice.uniform(0.3..0.95),
            WARM_UP,
            dice,
        );
        let unlimited = Some(scenario.unlimited(MINUTES))
            .filter(|run| leaves_the_headroom(run, scenario.provider.quotas))?;

        let run = scenario.limited(MINUTES);
        Some(vec![
            ("added p99 wait", added_wait(&run, &unlimited, 0.99), Target::AtMost(2.0)),
            (
                "% of the jobs",
                percent_of_jobs(&run, &unlimited, &ALL_MINUTES),
                Target::Throughput(95.0),
            ),
            ("% rejected", run.rejected_percent(&ALL_MINUTES), Target::AtMost(0.0)),
        ])
    });
}

/// Adds a batch of at least the quota. Returns `None` unless the limiter knows the real quota, from
/// its configuration or from headers. Otherwise the batch would exhaust the quota before the
/// limiter could keep any headroom.
fn add_batch(scenario: &mut Scenario, at: f64, dice: &mut Dice) -> Option<()> {
    // One job at time 0, so that any headers reveal the quotas before the batch arrives.
    scenario.workload.jobs.push(0.0);
    let (shape, demand) = dice.pick(&[(Batch, 1.0), (Batch, 3.0), (Workers, 10.0)]);
    scenario.add_work(shape, demand, at, dice);
    (scenario.quota_factor == 1.0 || scenario.provider.has_headers).then_some(())
}

#[test]
fn priority_and_new_lanes_overtake_a_batch() {
    sweep("priority 0 or a new lane after a batch", |scenario, dice| {
        add_batch(scenario, WARM_UP, dice)?;
        let high_priority = (scenario.workload.lanes[0], Priority::new(0).unwrap());
        let (lane, priority) = dice.pick(&[high_priority, ("new", Priority::DEFAULT)]);
        // The overtaking jobs must fit into the headroom. The last job that the batch starts at
        // once may already have taken part of it, up to the size of two average jobs.
        let count = (scenario.capacity() * HEADROOM - 2.0).min(dice.uniform(1.0..10.0)) as usize;
        let from = WARM_UP + dice.uniform(0.1..100.0);
        scenario.workload.extra_jobs.extend((0..count).map(|_| {
            let (at, tokens) = (from + dice.uniform(0.0..10.0), dice.uniform(1.0..TOKENS).ceil());
            Arrival { at, tokens, lane, priority }
        }));

        let run = scenario.limited(4);
        let wait = run.wait_quantile(1.0, |job| (job.lane, job.priority) == (lane, priority));
        Some(vec![
            ("longest wait", wait, Target::AtMost(2.0)),
            ("% rejected", run.rejected_percent(&ALL_MINUTES), Target::AtMost(1.0)),
        ])
    });
}

#[test]
fn a_steady_lane_is_not_stalled_by_a_batch() {
    sweep("a steady lane beside a batch", |scenario, dice| {
        add_batch(scenario, dice.uniform(70.0..120.0), dice)?;
        // `share` is one lane's fair share of the quota. The steady lane uses 10 to 90 % of that
        // share, by sending one job per `every` seconds.
        let share = (1.0 - HEADROOM) / (scenario.workload.lanes.len() + 1) as f64;
        let every = MINUTE / (scenario.capacity() * share * dice.uniform(0.1..0.9));
        scenario.workload.extra_jobs.extend((0..(5.0 * MINUTE / every) as u32).map(|nth| {
            Arrival {
                at: every * (f64::from(nth) + dice.uniform(0.0..1.0)),
                tokens: (TOKENS * dice.uniform(0.5..1.5)).ceil(),
                lane: "steady",
                priority: Priority::DEFAULT,
            }
        }));

        // Lanes take turns, and a job may wait for three rounds of turns. At a small quota, that
        // takes longer than the 5 s that are allowed otherwise.
        let three_rounds = 3.0 * MINUTE / (scenario.capacity() * share);
        let run = scenario.limited(5);
        let wait = run.wait_quantile(1.0, |job| job.lane == "steady" && job.at > MINUTE);
        Some(vec![
            ("longest wait", wait, Target::AtMost(three_rounds.max(5.0))),
            ("% rejected", run.rejected_percent(&ALL_MINUTES), Target::AtMost(1.0)),
        ])
    });
}
