//! Runs a trial for each seed, and checks its metrics against their targets.
//!
//! A *trial* draws a random scenario, simulates it and returns its metrics. It must meet its
//! targets in 95 % of the seeds, and no seed may fall below half of a [`Target::Throughput`].
//! `RATEQUEUE_PACE_SEEDS` sets the number of seeds, and `RATEQUEUE_PACE_SEED` the first one.

use std::collections::BTreeMap;
use std::fmt::Display;

use super::dice::Dice;

#[derive(Clone, Copy)]
pub enum Target {
    /// The minimum of completed jobs or used quota, as a percentage of a control run's. Unlike with
    /// `AtLeast`, a single seed below half of this minimum fails the test.
    Throughput(f64),
    #[allow(dead_code, reason = "only the proxy's sweep uses it")]
    AtLeast(f64),
    AtMost(f64),
    /// The completed jobs as a percentage of those at feature level 6. The median of 20 or more seeds
    /// must reach 95. A seed below 90 is printed, but does not count as a miss.
    LikeLevel6,
    /// The metric is printed, but not checked.
    ReportOnly,
}

/// A measurement of a trial: its name, its value and its target.
pub type Metric = (&'static str, f64, Target);
pub type Metrics = Vec<Metric>;

/// The number in an environment variable, if it is set.
#[allow(clippy::disallowed_methods, reason = "the test, not the core, reads the environment")]
pub fn env_number(variable: &str) -> Option<u32> {
    std::env::var(variable).ok().map(|value| value.parse().unwrap())
}

pub fn quantile(values: impl IntoIterator<Item = f64>, fraction: f64) -> f64 {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values[((values.len() - 1) as f64 * fraction).round() as usize]
}

/// Runs `count` seeds, unless the environment sets another number. A trial returns its scenario and
/// metrics, or `None` if the scenario does not meet its preconditions. The trial is then repeated,
/// and draws another scenario.
pub fn check_seeds<Scenario: Display>(
    title: &str,
    count: u32,
    trial: impl Fn(&mut Dice) -> Option<(Scenario, Metrics)>,
) {
    let first = env_number("RATEQUEUE_PACE_SEED").unwrap_or(0);
    let count = env_number("RATEQUEUE_PACE_SEEDS").unwrap_or(count);
    let (mut seeds_missed, mut severe_misses, mut values_by_metric) =
        (0, 0, BTreeMap::<_, Vec<_>>::new());
    let mut versus_level_6 = Vec::new();
    for seed in first..first + count {
        let mut dice = Dice::new(seed.into());
        let (scenario, metrics) = (0..).find_map(|_| trial(&mut dice)).unwrap();
        let mut misses = Vec::new();
        for (name, value, target) in metrics {
            values_by_metric.entry(name).or_default().push(value);
            let is_met = match target {
                Target::Throughput(min) | Target::AtLeast(min) => value >= min,
                Target::AtMost(max) => value <= max,
                Target::LikeLevel6 | Target::ReportOnly => true,
            };
            if matches!(target, Target::LikeLevel6) {
                versus_level_6.push(value);
                if value < 90.0 {
                    println!("seed {seed} has {value:.1} % of the jobs of level 6; {scenario}");
                }
            }
            severe_misses +=
                u32::from(matches!(target, Target::Throughput(min) if value < min / 2.0));
            misses.extend((!is_met).then(|| format!("{name}: {value:.1}")));
        }
        if !misses.is_empty() {
            seeds_missed += 1;
            println!("seed {seed}: {}; {scenario}", misses.join(", "));
        }
    }
    println!("{title}: {} of {count} seeds met the targets", count - seeds_missed);
    for (name, values) in values_by_metric {
        let quantiles =
            [0.0, 0.05, 0.5, 0.95, 1.0].map(|fraction| quantile(values.iter().copied(), fraction));
        println!("  {name} (min, p5, p50, p95, max): {quantiles:.1?}");
    }
    assert!(
        seeds_missed * 20 <= count && severe_misses == 0,
        "{seeds_missed} seeds missed a target; {severe_misses} throughputs were below half of it"
    );
    if versus_level_6.len() >= 20 {
        let median = quantile(versus_level_6, 0.5);
        assert!(median >= 95.0, "the median seed has {median:.1} % of the jobs of level 6");
    }
}
