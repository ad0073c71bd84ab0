//! Log time: the clock with which a leader timestamps its entries.
//!
//! ```text
//!   timestamp = base.time + (now - base.mono)
//!   base.time   timestamp of the last entry that another leader or an earlier process proposed
//!   base.mono   monotonic time at which this node appended that entry, or started
//! ```
//!
//! An entry reaches a follower after it was timestamped, so a new leader's clock is behind by that
//! delay and never ahead. Log time may pause, but never runs faster than real time. A leader's own
//! entries do not move the base, because each would lose the time between timestamping and
//! appending.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use ratequeue_limiter::LogTime;

use crate::format::batch;

/// A monotonic clock. Tests substitute their own.
pub trait Clock: Send + Sync + 'static {
    /// Returns the time since a fixed instant in this process.
    fn now(&self) -> Duration;
}

/// The system's monotonic clock.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { start: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }
}

/// The log clock of one group on this node.
pub(crate) struct LogClock {
    clock: Arc<dyn Clock>,
    base: Mutex<Base>,
}

struct Base {
    time: LogTime,
    mono: Duration,
    /// A newer base entry whose timestamp is decoded lazily.
    unread: Option<(Bytes, Duration)>,
}

impl LogClock {
    /// Creates a clock that resumes from `time`.
    pub fn new(clock: Arc<dyn Clock>, time: LogTime) -> Self {
        let mono = clock.now();
        Self { clock, base: Mutex::new(Base { time, mono, unread: None }) }
    }

    /// Records that an entry timestamped by another process was just appended.
    pub fn appended(&self, batch: Bytes) {
        let now = self.clock.now();
        self.base.lock().unread = Some((batch, now));
    }

    /// Resets the clock to the time of an installed snapshot.
    pub fn restart(&self, time: LogTime) {
        let mono = self.clock.now();
        *self.base.lock() = Base { time, mono, unread: None };
    }

    /// Returns the current log time. It is an estimate unless this node leads.
    pub fn now(&self) -> LogTime {
        let now = self.clock.now();
        let mut base = self.base.lock();
        if let Some((bytes, mono)) = base.unread.take()
            // An undecodable entry stops the node when it is applied. It must not move the clock.
            && let Ok(stamp) = batch::stamp(&bytes)
        {
            base.time = stamp;
            base.mono = mono;
        }
        let elapsed = now.saturating_sub(base.mono);
        base.time.after_us(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn now(&self) -> Duration {
            Duration::from_micros(self.0.load(Ordering::Relaxed))
        }
    }

    impl ManualClock {
        fn pass(&self, us: u64) {
            self.0.fetch_add(us, Ordering::Relaxed);
        }
    }

    #[test]
    fn runs_at_the_rate_of_real_time_from_the_last_foreign_stamp() {
        let hand = Arc::new(ManualClock::default());
        let clock = LogClock::new(hand.clone(), LogTime(1_000));
        hand.pass(50);
        assert_eq!(clock.now(), LogTime(1_050));
        // A slower leader's entry sets the clock back. Otherwise log time would jump between that
        // entry and the next.
        clock.appended(batch::encode(LogTime(1_020), &[]).unwrap());
        hand.pass(10);
        assert_eq!(clock.now(), LogTime(1_030));
        hand.pass(10);
        assert_eq!(clock.now(), LogTime(1_040));
        clock.restart(LogTime(7));
        hand.pass(3);
        assert_eq!(clock.now(), LogTime(10));
    }

    #[test]
    fn an_unreadable_entry_does_not_move_it() {
        let hand = Arc::new(ManualClock::default());
        let clock = LogClock::new(hand.clone(), LogTime(5));
        clock.appended(Bytes::from_static(b"nonsense"));
        hand.pass(2);
        assert_eq!(clock.now(), LogTime(7));
    }
}
