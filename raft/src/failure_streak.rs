//! Decides when an operation that is retried forever deserves a warning.

use std::time::Duration;

use tokio::time::Instant;

use crate::caps;

/// The consecutive failures of one operation. A short streak, as during an election, stays silent.
#[derive(Debug, Default)]
pub struct FailureStreak {
    count: u32,
    /// The time of the first failure, and the earliest time of the next warning.
    times: Option<(Instant, Instant)>,
}

impl FailureStreak {
    /// Records a failure. If a warning is due, returns the length of the streak in seconds.
    pub fn record(&mut self, now: Instant) -> Option<u64> {
        self.count = self.count.saturating_add(1);
        let (since, warn_at) = self.times.get_or_insert((now, now + caps::FAILURE_WARN_AFTER));
        if now < *warn_at {
            return None;
        }
        *warn_at = now + caps::FAILURE_WARN_INTERVAL;
        Some(now.duration_since(*since).as_secs())
    }

    /// Ends the streak after a success.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Returns the number of failures since the last success.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the time since the first failure, or zero after a success.
    #[must_use]
    pub fn duration(&self, now: Instant) -> Duration {
        self.times.map_or(Duration::ZERO, |(since, _)| now.duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_after_five_seconds_and_then_once_a_minute() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut streak = FailureStreak::default();
        let warnings: Vec<_> = (0..130).filter_map(|second| streak.record(at(second))).collect();
        assert_eq!((warnings, streak.count()), (vec![5, 65, 125], 130));
        assert_eq!(streak.duration(at(130)), Duration::from_secs(130));
        streak.reset();
        assert_eq!(streak.duration(at(130)), Duration::ZERO);
        assert_eq!((streak.record(at(300)), streak.count()), (None, 1));
    }
}
