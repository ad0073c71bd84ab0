//! The rate at which a node with a standing backlog gives out turns.
//!
//! The turns pause while a backlog stands, and then resume at a lower rate. That rate rises while
//! requests wait and there is no backlog. It therefore settles where the request threads are just busy,
//! whatever else limits the node.

use std::time::{Duration, Instant};

/// Turns a second, however often a backlog forms.
const RATE_MIN: f64 = 10.0;
/// The share of the rate that remains after a backlog.
const DECREASE: f64 = 0.75;
/// A backlog that lasts counts again after this long.
const DECREASE_INTERVAL: Duration = Duration::from_millis(500);
/// The relative growth in one second while the request threads are idle, and while they are not.
const GROWTH_IDLE: f64 = 2.0;
const GROWTH_BUSY: f64 = 0.3;
/// Unused turns are saved for this long.
const BURST: Duration = Duration::from_millis(50);
/// The turns for each response during a pause, so that a flood of reads cannot stop all acquires.
const SHARE_MIN: f64 = 1.0 / 8.0;
/// The share of the rate that may be borrowed, and the most tokens at once.
const CREDIT_SHARE: f64 = 0.25;
const CREDIT_MAX: f64 = 4.0;

/// A token bucket with an adaptive rate.
#[derive(Debug, Clone, Copy)]
pub struct Throttle {
    per_s: f64,
    /// Set during a pause: the time of the last decrease.
    paused: Option<Instant>,
    tokens: f64,
    /// The tokens that may be borrowed.
    credit: f64,
    refilled: Instant,
}

impl Throttle {
    /// Starts at this rate, with no tokens and no credit.
    pub fn new(per_s: f64, now: Instant) -> Self {
        Self { per_s, paused: None, tokens: 0.0, credit: 0.0, refilled: now }
    }

    fn refill(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.refilled);
        self.refilled += elapsed;
        let added = self.per_s * elapsed.as_secs_f64();
        self.credit = (self.credit + added * CREDIT_SHARE).min(CREDIT_MAX);
        if self.paused.is_none() {
            let burst = (1.0 + self.per_s * BURST.as_secs_f64()).max(self.tokens);
            self.tokens = (self.tokens + added).min(burst);
        }
    }

    pub fn has_token(&mut self, now: Instant) -> bool {
        self.refill(now);
        self.tokens >= 1.0
    }

    pub fn take_token(&mut self) {
        self.tokens -= 1.0;
    }

    /// Takes a token in advance, unless too many were taken that way. A pause forgives the debt.
    pub fn borrow_token(&mut self, now: Instant) -> bool {
        self.refill(now);
        let has_credit = self.credit >= 1.0;
        if has_credit {
            (self.credit, self.tokens) = (self.credit - 1.0, self.tokens - 1.0);
        }
        has_credit
    }

    /// Reacts to a standing backlog, in which the request threads have sent `responses` more responses.
    pub fn pause(&mut self, responses: u32, now: Instant) {
        if self.paused.is_none_or(|decreased| now - decreased >= DECREASE_INTERVAL) {
            self.paused = Some(now);
            self.per_s = (self.per_s * DECREASE).max(RATE_MIN);
        }
        self.tokens = self.tokens.clamp(0.0, 1.0) + f64::from(responses) * SHARE_MIN;
    }

    pub fn resume(&mut self, now: Instant) {
        self.refill(now);
        self.paused = None;
    }

    /// Reacts to a time without a backlog, in which requests had to wait.
    pub fn speed_up(&mut self, elapsed: Duration, was_idle: bool) {
        let growth = if was_idle { GROWTH_IDLE } else { GROWTH_BUSY };
        // A suspension says nothing about the capacity.
        let seconds = elapsed.min(BURST).as_secs_f64();
        self.per_s *= 1.0 + growth * seconds;
        // The rate needs time to grow, in which the threads should not stay idle.
        if was_idle {
            self.tokens += (self.per_s * seconds).max(1.0);
        }
    }

    pub fn token_interval(&self) -> Duration {
        Duration::from_secs_f64(1.0 / self.per_s.max(RATE_MIN))
    }
}
