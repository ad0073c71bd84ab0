//! The test for a streak of rejections at feature level 5, which only old logs and upgrades need.

use serde::{Deserialize, Serialize};

/// The outcomes that count as recent, out of the 128 that are kept.
const RECENT: u32 = 20;
/// The recent rejections that cause a reaction. Noise and each older rejection raise this by one, up
/// to twice the number, because a provider that rejects at random has short streaks too.
const RECENT_REJECTIONS: u32 = 3;
/// The rejections among all kept outcomes that cause a reaction. Noise raises this too.
const KEPT_REJECTIONS: u32 = 5;
/// This many rejections since the last reaction cause another, if their share is too high for chance.
const STEADY_REJECTIONS: u64 = 12;
/// The share is too high from one rejection for this many accepted requests.
const STEADY_DIVISOR: u64 = 25;
/// The successes for which one stray rejection counts as noise.
const NOISE_PER_STRAY: u32 = 256;
/// The most strays that count as noise.
const NOISE_STRAYS_MAX: u32 = 5;

/// The recent outcomes, in the order of their reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Strays {
    /// One bit for each outcome, set for a rejection. The lowest is the newest.
    outcomes: u128,
    /// Rises for each rejection that leaves `outcomes` without a reaction, and falls with successes.
    noise: u32,
}

impl Strays {
    /// Rejections during a probe may be real, so they say nothing about noise.
    pub fn push(&mut self, is_rejection: bool, is_probing: bool) {
        let has_left = self.outcomes.leading_ones() > 0;
        let noise =
            if has_left { self.noise + NOISE_PER_STRAY } else { self.noise.saturating_sub(1) };
        if !is_probing {
            self.noise = noise.min(NOISE_PER_STRAY * NOISE_STRAYS_MAX);
        }
        self.outcomes = self.outcomes << 1 | u128::from(is_rejection);
    }

    /// Returns true if the last rejection is no stray, given the requests since the last reaction.
    pub fn is_streak(&self, accepted: u64, rejected: u64) -> bool {
        let (all, older) = (self.outcomes.count_ones(), (self.outcomes >> RECENT).count_ones());
        let noise = self.noise.div_ceil(NOISE_PER_STRAY);
        self.outcomes.trailing_ones() >= RECENT_REJECTIONS
            || all - older >= RECENT_REJECTIONS + (older + noise).min(RECENT_REJECTIONS)
            || all >= KEPT_REJECTIONS + noise
            || (rejected >= STEADY_REJECTIONS && accepted <= rejected * STEADY_DIVISOR)
    }

    pub fn end_streak(&mut self) {
        self.outcomes = 0;
    }
}
