//! Passes the state's next due time from apply to the ticker, without waking it for every entry.

use std::sync::atomic::Ordering;

use ratequeue_limiter::LogTime;
use tokio::sync::Notify;

use crate::sync::AtomicU64;

const NEVER: u64 = u64::MAX;

/// The state's next due time, and the ticker's alarm.
#[derive(Debug)]
pub(crate) struct Due {
    next: AtomicU64,
    /// The ticker's alarm. Only an earlier due time wakes it.
    armed: AtomicU64,
    earlier: Notify,
}

impl Default for Due {
    fn default() -> Self {
        Self { next: AtomicU64::new(NEVER), armed: AtomicU64::new(NEVER), earlier: Notify::new() }
    }
}

impl Due {
    /// Publishes the next due time.
    pub fn set(&self, due: Option<LogTime>) {
        let due = due.map_or(NEVER, |at| at.0);
        self.next.store(due, Ordering::SeqCst);
        if due < self.armed.load(Ordering::SeqCst) {
            self.earlier.notify_one();
        }
    }

    /// Returns the next due time, and arms [`Due::earlier`] for anything before it.
    pub fn arm(&self) -> Option<LogTime> {
        loop {
            let next = self.next.load(Ordering::SeqCst);
            self.armed.store(next, Ordering::SeqCst);
            // A concurrent `set` may have seen the old alarm and skipped the wakeup.
            if self.next.load(Ordering::SeqCst) >= next {
                return (next != NEVER).then_some(LogTime(next));
            }
        }
    }

    /// Wakes the ticker.
    pub fn nudge(&self) {
        self.earlier.notify_one();
    }

    /// Waits until something is due before the alarm. May wake spuriously.
    pub async fn earlier(&self) {
        self.earlier.notified().await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_an_earlier_time_wakes() {
        let due = Due::default();
        assert_eq!(due.arm(), None);
        due.set(Some(LogTime(100)));
        due.earlier().now_or_never().unwrap();
        assert_eq!(due.arm(), Some(LogTime(100)));
        due.set(Some(LogTime(200)));
        assert!(due.earlier().now_or_never().is_none());
        due.set(Some(LogTime(50)));
        due.earlier().now_or_never().unwrap();
        assert_eq!(due.arm(), Some(LogTime(50)));
    }
}
