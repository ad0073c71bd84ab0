//! Tells a streak of rejections from a stray one, and remembers the last reaction to a streak.

use serde::{Deserialize, Serialize};

use crate::limit::pace::{Baseline, Round};
use crate::model::time::LogTime;

/// The outcomes that count as recent, out of the 128 that are kept.
const RECENT: u32 = 20;
/// The recent rejections that cause a reaction. Noise and each older rejection raise this by one, up
/// to twice the number, because a provider that rejects at random has short streaks too.
const RECENT_REJECTIONS: u32 = 3;
/// The rejections among all kept outcomes that cause a reaction. Noise raises this too.
const KEPT_REJECTIONS: u32 = 5;
/// This many rejections since the last reaction cause another, if their share is too high for chance.
const STEADY_REJECTIONS: u64 = 12;
/// That share is one in this number.
const STEADY_DIVISOR: u64 = 25;
/// The successes for which one stray rejection counts as noise.
const NOISE_PER_STRAY: u32 = 256;
/// The most strays that count as noise.
const NOISE_STRAYS_MAX: u32 = 5;

/// The recent outcomes of an adaptive resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pacer {
    /// One bit for each outcome, set for a rejection. The lowest is the newest.
    outcomes: u128,
    /// Rises for each rejection that leaves `outcomes` without a reaction, and falls with successes.
    noise: u32,
    /// The requests that were granted since the last reaction, and not rejected.
    pub accepted: u64,
    /// The requests that were rejected since then.
    pub rejected: u64,
    pub last: Option<Reaction>,
}

/// The last reaction to rejections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reaction {
    pub round: Round,
    /// The time of the reaction before it.
    pub began: LogTime,
    /// The limits that are cut, by counter id, with the likeliest cause of the rejections first.
    /// Empty if the provider's headers explain the rejections.
    pub cuts: Vec<(u32, Baseline)>,
    /// The units accepted in the last window by counter id, which describe the mix of loads.
    pub mix: Vec<(u32, u64)>,
}

impl Pacer {
    /// Rejections during a probe may be real, so they say nothing about noise.
    fn push(&mut self, is_rejection: bool, is_probing: bool) {
        let has_left = self.outcomes.leading_ones() > 0;
        let noise =
            if has_left { self.noise + NOISE_PER_STRAY } else { self.noise.saturating_sub(1) };
        if !is_probing {
            self.noise = noise.min(NOISE_PER_STRAY * NOISE_STRAYS_MAX);
        }
        self.outcomes = self.outcomes << 1 | u128::from(is_rejection);
    }

    pub fn count_success(&mut self, is_probing: bool) {
        self.push(false, is_probing);
    }

    /// Counts a rejection. Returns true if it is not a stray one.
    pub fn count_rejection(&mut self, is_probing: bool) -> bool {
        self.push(true, is_probing);
        self.rejected += 1;
        let (all, older) = (self.outcomes.count_ones(), (self.outcomes >> RECENT).count_ones());
        let noise = self.noise.div_ceil(NOISE_PER_STRAY);
        (self.last.is_some() && self.accepted == 0)
            || self.outcomes.trailing_ones() >= RECENT_REJECTIONS
            || all - older >= RECENT_REJECTIONS + (older + noise).min(RECENT_REJECTIONS)
            || all >= KEPT_REJECTIONS + noise
            || (self.rejected >= STEADY_REJECTIONS
                && self.accepted <= self.rejected * STEADY_DIVISOR)
    }

    /// Forgets the outcomes that a reaction has answered.
    pub fn end_streak(&mut self) {
        (self.outcomes, self.accepted, self.rejected) = (0, 0, 0);
    }

    /// Returns true if the last reaction covers a request that was sent at this time.
    pub fn covers(&self, sent_at: LogTime) -> bool {
        self.last.as_ref().is_some_and(|last| sent_at <= last.round.at)
    }
}
