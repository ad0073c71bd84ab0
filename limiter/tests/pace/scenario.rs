//! Generates a random provider, preset and workload from a seed.

use std::fmt;

use super::harness::dice::Dice;
use super::harness::group::{level, preset};
use super::harness::seeds::setting;
use super::provider::Algorithm::{Bucket, Fixed, Sliding};
use super::provider::{Delay, MINUTE, Provider, Reset};
use super::run::{History, Limiter, Workload, run_through};

/// The length of a run in minutes.
pub const MINUTES: u32 = 10;
pub const END: f64 = MINUTES as f64 * MINUTE;
/// The mean tokens of a job.
pub const TOKENS: f64 = 500.0;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Shape {
    /// Workers that run one job after another.
    Workers,
    /// Independent arrivals.
    Steady,
    Bursts,
    /// A single batch.
    Batch,
}

#[derive(Clone)]
pub struct Scenario {
    pub provider: Provider,
    /// The configured quotas as a multiple of the provider's. Infinity means open quotas.
    pub numbers: f64,
    pub workload: Workload,
    shape: Shape,
    demand: f64,
    seed: u64,
}

impl Scenario {
    /// Draws a provider without noise and a preset. The workload is still empty.
    pub fn draw(dice: &mut Dice) -> Self {
        let offset = dice.within(0.0..MINUTE).round();
        let algorithm = dice.pick(&[Bucket(MINUTE), Sliding, Fixed(offset)]);
        let jobs = dice
            .magnitude(60.0..setting("RATEQUEUE_PACE_QUOTA").map_or(1_500.0, f64::from))
            .round();
        let provider = Provider::new(algorithm, 0).with(|it| {
            it.quotas = dice.pick(&[[jobs, 10.0 * jobs * TOKENS], [10.0 * jobs, jobs * TOKENS]]);
            it.has_headers = dice.flip();
            it.delay = dice.pick(&[Delay::None, Delay::Exact]);
            let other = if algorithm == Sliding { Reset::Oldest } else { Reset::Full };
            it.reset = dice.pick(&[Reset::None, Reset::Full, Reset::FullSeconds, other]);
        });
        let wrong = dice.pick(&[2.0, 10.0]);
        let numbers = dice.pick(&[1.0, wrong, f64::INFINITY]);
        let lanes = dice.pick(&[&[""][..], &["a", "b", "c"]]);
        let workload = Workload { lanes, ..Workload::saturating(0, dice.magnitude(0.3..10.0)) };
        Self { provider, numbers, workload, shape: Shape::Batch, demand: 0.0, seed: dice.seed() }
    }

    /// The number of jobs that the provider accepts per minute.
    pub fn capacity(&self) -> f64 {
        self.provider.quotas[0].min(self.provider.quotas[1] / TOKENS)
    }

    /// Adds rejections that do not depend on the rate.
    pub fn add_noise(&mut self, share: f64, dice: &mut Dice) {
        self.provider.random = share;
        self.provider.random_is_429 = dice.flip();
        self.provider.random_delay = dice.pick(&[None, None, Some(1.0), Some(2.0)]);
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
                let every = dice.within(10.0..90.0);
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

    pub fn limited(&self, minutes: u32) -> History {
        self.at_level(level(), minutes)
    }

    pub fn at_level(&self, level: u32, minutes: u32) -> History {
        let spec = preset(self.provider.quotas.map(|quota| quota * self.numbers));
        self.through(Limiter::Resource(&spec, level), minutes)
    }

    pub fn unlimited(&self, minutes: u32) -> History {
        self.through(Limiter::None, minutes)
    }

    pub fn through(&self, limiter: Limiter<'_>, minutes: u32) -> History {
        run_through(limiter, self.provider.clone(), self.workload.clone(), minutes, self.seed)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { provider, numbers, shape, demand, workload, .. } = self;
        let Provider { algorithm, quotas, delay, random, random_during, random_delay, .. } =
            provider;
        let headers = provider.has_headers.then_some(provider.reset);
        write!(f, "{algorithm:?} {quotas:?} x{numbers}, delay {delay:?}, headers {headers:?}")?;
        if *random > 0.0 {
            write!(f, ", noise {random:.2} in {random_during:.0?} delay {random_delay:?}")?;
            write!(f, " for {:.0} s a minute", provider.wave)?;
        }
        if let Some((limit, window)) = &provider.omitted {
            let Provider { algorithm, quotas, delay, .. } = &**limit;
            write!(f, ", omitted {algorithm:?} {} in {window} s, delay {delay:?}", quotas[0])?;
        }
        let (latency, lanes) = (workload.latency, workload.lanes.len());
        write!(f, "; {shape:?} x{demand:.2}, {latency:.1} s, {lanes} lanes")
    }
}
