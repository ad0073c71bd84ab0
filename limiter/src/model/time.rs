//! Log time: the only time the core knows.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Microseconds since the group was created, as stamped on log entries by the leader. Log time
/// never goes back and never runs faster than real time. It is not a wall clock.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct LogTime(pub u64);

impl LogTime {
    /// Adds microseconds, saturating.
    #[must_use]
    pub fn after_us(self, us: u64) -> Self {
        Self(self.0.saturating_add(us))
    }

    /// Adds milliseconds, saturating.
    #[must_use]
    pub fn after_ms(self, ms: u64) -> Self {
        self.after_us(us(ms))
    }

    /// Microseconds from `earlier` to this instant; 0 when `earlier` is later.
    #[must_use]
    pub fn since_us(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Milliseconds from `now` to this instant, rounded up; 0 when it has passed.
    #[must_use]
    pub fn in_ms(self, now: Self) -> u64 {
        self.since_us(now).div_ceil(1000)
    }
}

impl fmt::Display for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}us", self.0)
    }
}

/// Milliseconds as microseconds, saturating.
#[must_use]
pub(crate) fn us(ms: u64) -> u64 {
    ms.saturating_mul(1000)
}
