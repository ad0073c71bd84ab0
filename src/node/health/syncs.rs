//! The duration of a node's syncs.

use std::time::{Duration, Instant};

use super::link::STEADY_AFTER;
use super::trend::{Delay, Trend};
use super::vitals::HUNG_AFTER;

/// The recent syncs of a node's logs.
#[derive(Debug, Default)]
pub struct Syncs {
    trend: Trend,
    latest: Duration,
    /// The end of the last hang.
    recovered_at: Option<Instant>,
}

impl Syncs {
    /// Records the mean and the latest duration of the syncs since the last call.
    pub fn record(&mut self, mean: Duration, latest: Duration, now: Instant) {
        let has_recovered = self.latest >= HUNG_AFTER && latest < HUNG_AFTER;
        self.latest = latest;
        // A hang says nothing about the delay after it, unless it follows soon after another.
        if has_recovered && self.recovered_at.replace(now).is_none_or(|at| now - at >= STEADY_AFTER)
        {
            self.trend = Trend::default();
        } else {
            self.trend.record(mean, now);
        }
    }

    pub fn latest(&self) -> Duration {
        self.latest
    }

    pub fn delay(&self, now: Instant) -> Delay {
        self.trend.delay(now)
    }
}
