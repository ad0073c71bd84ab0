//! Generates a random provider, preset and workload from a seed.

use std::fmt;

use super::harness::dice::Dice;
use super::harness::group::{level, preset};
use super::harness::seeds::env_number;
use super::provider::Algorithm::{Bucket, Fixed, Sliding};
use super::provider::{MINUTE, Provider, Reset, RetryAfter};
use super::run::{History, Limiter, Workload, run_through};

/// The length of a run in minutes.
pub const MINUTES: u32 = 10;
/// The length of a run in seconds.
pub const END: f64 = MINUTES as f64 * MINUTE;
/// The mean tokens of a job.
pub const TOKENS: f64 = 500.0;

/// The pattern in which jobs arrive.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Shape {
    /// Workers that run one job after another.
    Workers,
    /// Independent arrivals.
    Steady,
    /// Groups of simultaneous jobs, at a fixed interval.
    Bursts,
    /// A single batch.
    Batch,
}

#[derive(Clone)]
pub struct Scenario {
    pub provider: Provider,
    /// The configured quotas as a multiple of the provider's. Infinity means open quotas.
    pub quota_factor: f64,
    pub workload: Workload,
    shape: Shape,
    /// The load of the workload, as a multiple of the quota.
    demand: f64,
    seed: u64,
}

impl Scenario {
    /// Draws a provider without noise and a preset. The workload is still empty.
    pub fn draw(dice: &mut Dice) -> Self {
        let offset = dice.uniform(0.0..MINUTE).round();
        let algorithm = dice.pick(&[Bucket(MINUTE), Sliding, Fixed(offset)]);
        let jobs_per_minute = dice
            .log_uniform(60.0..env_number("RATEQUEUE_PACE_QUOTA").map_or(1_500.0, f64::from))
            .round();
        let provider = Provider::new(algorithm, 0).with(|it| {
            // Either the request quota or the token quota is binding. The other is ten times as
            // large as needed.
            it.quotas = dice.pick(&[
                [jobs_per_minute, 10.0 * jobs_per_minute * TOKENS],
                [10.0 * jobs_per_minute, jobs_per_minute * TOKENS],
            ]);
            it.has_headers = dice.flip();
            it.retry_after = dice.pick(&[RetryAfter::None, RetryAfter::Exact]);
            let algorithm_reset = if algorithm == Sliding { Reset::Oldest } else { Reset::Full };
            it.reset = dice.pick(&[Reset::None, Reset::Full, Reset::FullSeconds, algorithm_reset]);
        });
        let wrong_factor = dice.pick(&[2.0, 10.0]);
        let quota_factor = dice.pick(&[1.0, wrong_factor, f64::INFINITY]);
        let lanes = dice.pick(&[&[""][..], &["a", "b", "c"]]);
        let workload = Workload { lanes, ..Workload::saturating(0, dice.log_uniform(0.3..10.0)) };
        Self {
            provider,
            quota_factor,
            workload,
            shape: Shape::Batch,
            demand: 0.0,
            seed: dice.seed(),
        }
    }

    /// The number of jobs that the provider accepts per minute.
    pub fn capacity(&self) -> f64 {
        self.provider.quotas[0].min(self.provider.quotas[1] / TOKENS)
    }

    /// Makes the provider reject this share of all requests, regardless of their rate (*noise*).
    pub fn add_noise(&mut self, share: f64, dice: &mut Dice) {
        self.provider.noise_share = share;
        self.provider.noise_is_429 = dice.flip();
        self.provider.noise_retry_after = dice.pick(&[None, None, Some(1.0), Some(2.0)]);
    }

    /// Adds work that begins at `from`, and needs `demand` times the quota.
    pub fn add_work(&mut self, shape: Shape, demand: f64, from: f64, dice: &mut Dice) {
        (self.shape, self.demand) = (shape, demand);
        let (per_minute, work) = (demand * self.capacity(), &mut self.workload);
        match shape {
            Shape::Workers => {
                work.workers = vec![from; (per_minute * work.latency / MINUTE).ceil() as usize];
            }
            Shape::Steady => work.jobs.extend(dice.arrivals(per_minute, from..END)),
            Shape::Bursts => {
                let every = dice.uniform(10.0..90.0);
                let size = (per_minute * (every / MINUTE).min(1.0)).ceil() as usize;
                let starts = (0..).map(|nth| from + every * f64::from(nth));
                // Leave time for the retries of the last burst.
                let starts = starts.take_while(|at| *at < END - 10.0);
                work.jobs.extend(starts.flat_map(|at| vec![at; size]));
            }
            Shape::Batch => work.jobs.extend(vec![from; per_minute.ceil() as usize]),
        }
    }

    /// The same scenario with different random job sizes and latencies. If `nth` is 0, they are
    /// unchanged.
    pub fn redrawn(&self, nth: u64) -> Self {
        Self { seed: self.seed.wrapping_add(nth), ..self.clone() }
    }

    /// Runs the scenario through the limiter, at the feature level under test.
    pub fn limited(&self, minutes: u32) -> History {
        self.at_level(level(), minutes)
    }

    /// Runs the scenario through the limiter, under the rules of a given feature level.
    pub fn at_level(&self, level: u32, minutes: u32) -> History {
        let spec = preset(self.provider.quotas.map(|quota| quota * self.quota_factor));
        self.run_with_limiter(Limiter::Resource(&spec, level), minutes)
    }

    /// Runs the scenario without a limiter.
    pub fn unlimited(&self, minutes: u32) -> History {
        self.run_with_limiter(Limiter::None, minutes)
    }

    pub fn run_with_limiter(&self, limiter: Limiter<'_>, minutes: u32) -> History {
        run_through(limiter, self.provider.clone(), self.workload.clone(), minutes, self.seed)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { provider, quota_factor, shape, demand, workload, .. } = self;
        let Provider {
            algorithm,
            quotas,
            retry_after,
            noise_share,
            noise_during,
            noise_retry_after,
            ..
        } = provider;
        let headers = provider.has_headers.then_some(provider.reset);
        write!(
            f,
            "{algorithm:?} {quotas:?} x{quota_factor}, delay {retry_after:?}, headers {headers:?}"
        )?;
        if *noise_share > 0.0 {
            write!(
                f,
                ", noise {noise_share:.2} in {noise_during:.0?} delay {noise_retry_after:?}"
            )?;
            write!(f, " for {:.0} s a minute", provider.noise_seconds_per_minute)?;
        }
        if let Some((limit, window)) = &provider.hidden_limit {
            let Provider { algorithm, quotas, retry_after, .. } = &**limit;
            write!(
                f,
                ", omitted {algorithm:?} {} in {window} s, delay {retry_after:?}",
                quotas[0]
            )?;
        }
        let (latency, lanes) = (workload.latency, workload.lanes.len());
        write!(f, "; {shape:?} x{demand:.2}, {latency:.1} s, {lanes} lanes")
    }
}
