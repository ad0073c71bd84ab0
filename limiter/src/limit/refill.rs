//! Recognizes a provider whose quota is a token bucket, from the `reset` in its headers.
//!
//! A bucket that lacks a quarter of its quota is full again in a quarter of the window. The reset of a
//! window depends on the time of the requests instead, so it agrees with that only in passing.

use serde::{Deserialize, Serialize};

use crate::model::numbers::scale;

/// A reset may be off by the window divided by this number, since dates have whole seconds.
const TOLERANCE_DIVISOR: u64 = 30;
/// The most responses that count as evidence, for or against.
const RESPONSES_MAX: i8 = 16;
/// A response that disagrees counts this many times.
const DISAGREEMENT: i8 = 6;

/// The responses that agree with a bucket, less those that do not. Zero below feature level 6.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Refill(i8);

/// The headers of one response on one quota.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub limit: u64,
    pub remaining: u64,
    pub reset_us: u64,
    /// The time since the request. A date counts from the response, so it may be that much closer.
    pub age_us: u64,
}

impl Refill {
    pub fn is_bucket(self) -> bool {
        self.0 > 0
    }

    pub fn learn(&mut self, reading: Reading, window_us: u64) {
        let Reading { limit, remaining, reset_us, age_us } = reading;
        let refilled_us = scale(window_us, limit.saturating_sub(remaining), limit);
        let nearest_us = refilled_us.clamp(reset_us, reset_us.saturating_add(age_us));
        let disagrees = nearest_us.abs_diff(refilled_us) > window_us / TOLERANCE_DIVISOR;
        // In a smaller quota, the rounding of `remaining` alone exceeds the tolerance. It may also have
        // no headroom for a request that reaches the provider sooner than the one before it did.
        let evidence = if disagrees || limit < TOLERANCE_DIVISOR {
            -DISAGREEMENT
        } else {
            // A nearly full window also takes about its whole length to reset.
            i8::from(remaining >= limit / 8)
        };
        self.0 = self.0.saturating_add(evidence).clamp(-RESPONSES_MAX, RESPONSES_MAX);
    }
}
