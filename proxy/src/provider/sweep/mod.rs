//! Seeded workloads with `max_tokens`, run in simulated time through the estimates and the limiter's
//! state machine. The provider either counts only the prompt, or reserves the maximum too.
//!
//! Each test must meet its targets in 95 % of the seeds. `RATEQUEUE_PACE_SEEDS` sets the number of
//! seeds, and `RATEQUEUE_PACE_SEED` the first one.
#![expect(clippy::cast_possible_truncation, reason = "the simulation rounds small numbers")]

mod provider;
mod resource;
mod run;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use provider::{Counts, MINUTE, Provider};
use run::{END, Scenario, Shape};

/// The time by which the first request of each process has its response.
const WARM: f64 = 20.0;

fn pick<T: Copy>(rng: &mut SmallRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}

/// Draws each order of magnitude equally often.
fn magnitude(rng: &mut SmallRng, least: f64, most: f64) -> f64 {
    rng.random_range(least.ln()..most.ln()).exp()
}

fn setting(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|value| value.parse().unwrap())
}

/// Draws a scenario whose workload asks for `demand` times the quota of tokens.
fn draw(rng: &mut SmallRng, reserves: bool, demand: f64) -> Scenario {
    let is_azure = rng.random();
    let counts = match (reserves, is_azure) {
        (false, _) => Counts::Prompt,
        (true, false) => Counts::Larger,
        (true, true) => Counts::Sum,
    };
    let (prompt, maximum) =
        (magnitude(rng, 100.0, 4_000.0), pick(rng, &[256.0, 1_024.0, 4_096.0, 16_000.0]));
    let jobs_per_minute = magnitude(rng, 30.0, 300.0);
    let tpm = (jobs_per_minute * counts.charge(prompt, maximum)).round();
    let every = rng.random_range(10.0..MINUTE);
    Scenario {
        provider: Provider::new(is_azure, counts, rng.random(), tpm),
        has_quotas: rng.random(),
        processes: pick(rng, &[1, 1, 4]),
        prompt,
        spread: pick(rng, &[0.02, 0.5]),
        maximum,
        latency: magnitude(rng, 0.5, 10.0),
        shape: pick(rng, &[Shape::Workers, Shape::Steady, Shape::Bursts(every)]),
        jobs_per_minute: demand * jobs_per_minute,
        from: WARM,
        seed: rng.random(),
    }
}

/// Runs one trial for each seed. A trial returns its figures and whether they meet the targets, or
/// `None` for a draw outside its conditions.
fn sweep<const N: usize>(
    names: [&str; N],
    trial: impl Fn(&mut SmallRng) -> Option<(Scenario, [f64; N], bool)>,
) {
    let first = setting("RATEQUEUE_PACE_SEED").unwrap_or(0);
    let count = setting("RATEQUEUE_PACE_SEEDS").unwrap_or(100);
    let (mut missed, mut all) = (0, Vec::new());
    for seed in first..first + count {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (scenario, figures, is_met) = (0..).find_map(|_| trial(&mut rng)).unwrap();
        if !is_met {
            missed += 1;
            println!("seed {seed}: {figures:.1?}; {scenario:.2?}");
        }
        all.push(figures);
    }
    println!("{} of {count} seeds met the targets", count - missed);
    for (nth, name) in names.iter().enumerate() {
        let values = || all.iter().map(|figures| figures[nth]);
        let quantiles = [0.0, 0.05, 0.5, 0.95, 1.0].map(|at| quantile(values(), at));
        println!("  {name} (least, p5, p50, p95, most): {quantiles:.1?}");
    }
    assert!(missed * 20 <= count, "{missed} seeds missed");
}

fn quantile(values: impl Iterator<Item = f64>, at: f64) -> f64 {
    let mut values: Vec<_> = values.collect();
    values.sort_by(f64::total_cmp);
    values[((values.len() - 1) as f64 * at).round() as usize]
}

#[test]
fn slow_a_provider_that_counts_only_the_prompt_causes_no_wait() {
    sweep(["added p99 wait", "% of the jobs"], |rng| {
        let demand = rng.random_range(0.1..0.95);
        let scenario = draw(rng, false, demand);
        let free = run::unlimited(&scenario);
        // A preset keeps the last 5 % of a quota free.
        (free.busiest_minute() <= 0.95 * scenario.provider.tpm).then_some(())?;

        let runs = [run::limited(&scenario), free];
        let [wait, free_wait] = runs.each_ref().map(|run| quantile(run.waits(WARM), 0.99));
        // A worker that waits starts no further jobs, so a stall shows only in their number.
        let [jobs, free_jobs] = runs.map(|run| run.sent.iter().filter(|sent| sent.is_ok).count());
        let (added, jobs) = (wait - free_wait, 100.0 * jobs as f64 / free_jobs as f64);
        Some((scenario, [added, jobs], added <= 2.0 && jobs >= 95.0))
    });
}

#[test]
fn slow_a_provider_that_reserves_the_maximum_is_used_without_rejections() {
    sweep(["% of the quota", "% rejected"], |rng| {
        let demand = magnitude(rng, 1.3, 3.0);
        let scenario = Scenario { from: 0.0, ..draw(rng, true, demand) };

        let run = run::limited(&scenario);
        let late = || run.sent.iter().filter(|sent| sent.at >= 2.0 * MINUTE);
        let charged: f64 = late().filter(|sent| sent.is_ok).map(|sent| sent.charge).sum();
        let used = 100.0 * charged / (scenario.provider.tpm * (END / MINUTE - 2.0));
        let rejected = late().filter(|sent| !sent.is_ok).count() as f64;
        let rejected = 100.0 * rejected / late().count().max(1) as f64;
        Some((scenario, [used, rejected], used >= 90.0 && rejected <= 1.0))
    });
}
