//! The start of the current round, which every request reads without a lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

#[derive(Debug)]
pub struct RoundClock {
    epoch: Instant,
    began_us: AtomicU64,
}

impl Default for RoundClock {
    fn default() -> Self {
        Self { epoch: Instant::now(), began_us: AtomicU64::new(0) }
    }
}

impl RoundClock {
    /// Records that a round begins at `at`, which may be in the future.
    pub fn begin(&self, at: Instant) {
        self.began_us.store(u64::try_from((at - self.epoch).as_micros()).unwrap_or(0), Relaxed);
    }

    pub fn age(&self, now: Instant) -> Duration {
        (now - self.epoch).saturating_sub(Duration::from_micros(self.began_us.load(Relaxed)))
    }
}
