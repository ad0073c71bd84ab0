//! A seeded random number generator, with the distributions that the simulations need.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

pub struct Dice(SmallRng);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(SmallRng::seed_from_u64(seed))
    }

    /// Draws the seed of another generator.
    pub fn seed(&mut self) -> u64 {
        self.0.random()
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())]
    }

    pub fn flip(&mut self) -> bool {
        self.0.random()
    }

    pub fn uniform(&mut self, range: Range<f64>) -> f64 {
        self.0.random_range(range)
    }

    /// Draws from a log-uniform distribution, so each order of magnitude is equally likely.
    pub fn log_uniform(&mut self, range: Range<f64>) -> f64 {
        self.uniform(range.start.ln()..range.end.ln()).exp()
    }

    /// Draws the times, in seconds and unsorted, of jobs that arrive independently of each other.
    pub fn arrivals(&mut self, per_minute: f64, during: Range<f64>) -> Vec<f64> {
        let count = (per_minute * (during.end - during.start) / 60.0).ceil() as usize;
        (0..count).map(|_| self.uniform(during.clone())).collect()
    }
}
