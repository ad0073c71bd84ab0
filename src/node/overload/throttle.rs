//! The rate at which a node with a standing backlog gives out turns.
//!
//! The rate falls while the backlog stands, and rises while requests wait and there is none. It
//! therefore settles where the request threads are just busy, whatever else limits the node.

use std::time::{Duration, Instant};

/// Turns a second, however long the backlog stands.
const RATE_MIN: f64 = 10.0;
/// The first rate, as a share of the rate that caused the backlog.
const FIRST_SHARE: f64 = 0.5;
/// The share of the rate that remains after each further sight of the backlog.
const DECREASE: f64 = 0.85;
/// The relative growth in one second while the request threads are idle, and while they are not.
const GROWTH_IDLE: f64 = 2.0;
const GROWTH_BUSY: f64 = 0.3;
/// Unused turns are saved for this long.
const BURST: Duration = Duration::from_millis(50);
/// The turns that each unit of other work adds, so that a flood of reads cannot stop all acquires.
const SHARE_MIN: f64 = 1.0 / 16.0;

/// A token bucket with an adaptive rate.
#[derive(Debug, Clone, Copy)]
pub struct Throttle {
    per_s: f64,
    tokens: f64,
    refilled: Instant,
}

impl Throttle {
    /// Starts below `admitted_per_s`, the rate at which the backlog has formed.
    pub fn new(admitted_per_s: f64, now: Instant) -> Self {
        Self { per_s: (admitted_per_s * FIRST_SHARE).max(RATE_MIN), tokens: 0.0, refilled: now }
    }

    pub fn has_token(&mut self, now: Instant) -> bool {
        let elapsed = now.saturating_duration_since(self.refilled);
        let burst = (1.0 + self.per_s * BURST.as_secs_f64()).max(self.tokens);
        self.tokens = (self.tokens + self.per_s * elapsed.as_secs_f64()).min(burst);
        self.refilled += elapsed;
        self.tokens >= 1.0
    }

    pub fn take_token(&mut self) {
        self.tokens -= 1.0;
    }

    /// Reacts to a backlog, in which the request threads have handled `events` events.
    pub fn slow_down(&mut self, events: u32) {
        self.per_s = (self.per_s * DECREASE).max(RATE_MIN);
        self.tokens = self.tokens.max(f64::from(events) * SHARE_MIN);
    }

    /// Reacts to a time without a backlog, in which requests had to wait.
    pub fn speed_up(&mut self, elapsed: Duration, was_idle: bool) {
        let growth = if was_idle { GROWTH_IDLE } else { GROWTH_BUSY };
        // A suspension says nothing about the capacity.
        self.per_s *= 1.0 + growth * elapsed.min(BURST).as_secs_f64();
    }

    pub fn per_s(&self) -> f64 {
        self.per_s
    }
}
