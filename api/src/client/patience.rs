//! The times at which an acquire gives up.

use std::time::{Duration, Instant};

use ratequeue_limiter::caps::DURATION_MS_MAX;

/// Time beyond the wait for which an acquire keeps trying, and the same under overload.
const GRACE: Duration = Duration::from_secs(5);
pub(super) const OVERLOAD_GRACE: Duration = Duration::from_secs(1);
/// The most time that an acquire gains because the client was not running.
const ALLOWANCE_MAX: Duration = Duration::from_secs(30);
/// The wait that means no timeout, and the time for which the server queues such an acquire by
/// default.
const NO_TIMEOUT: Duration = Duration::from_millis(DURATION_MS_MAX);
const DEFAULT_WAIT: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct Patience {
    pub began: Instant,
    pub wait: Duration,
    pub retry_timeout: Duration,
    /// The caller's [window](super::outage). It replaces the retry timeout, and applies in the queue
    /// too.
    pub outage_after: Option<Duration>,
    /// Time in which the client was not running.
    pub stalled: Duration,
    pub is_queued: bool,
}

impl Patience {
    /// Returns the end of a window, at which the cluster counts as unavailable.
    pub fn window_end(&self, start: Instant) -> Instant {
        if !self.is_queued {
            return start + self.window();
        }
        // A waiter keeps its position through an outage, unless the caller has set a window.
        let end = self.end(false).max(start + self.window().min(GRACE));
        self.outage_after.map_or(end, |window| end.min(start + window))
    }

    /// Returns the time at which the acquire is rejected, unless it has met an outage by then.
    pub fn end(&self, is_overloaded: bool) -> Instant {
        let wait = if self.is_queued { self.wait } else { self.wait_unqueued() };
        let allowance = self.stalled.min(ALLOWANCE_MAX);
        self.began
            + match (wait.is_zero() && !self.is_queued, is_overloaded) {
                (true, true) => self.window().min(OVERLOAD_GRACE),
                (true, false) => self.window() + allowance,
                (false, true) => wait + OVERLOAD_GRACE,
                (false, false) if self.is_queued => wait + GRACE + allowance,
                (false, false) => (wait + GRACE).max(self.window()) + allowance,
            }
    }

    /// Returns the longest wait outside the queue.
    pub fn wait_unqueued(&self) -> Duration {
        if self.wait == NO_TIMEOUT { DEFAULT_WAIT } else { self.wait }
    }

    /// Returns the rest of the wait.
    pub fn wait_left(&self, now: Instant) -> Duration {
        if self.wait == NO_TIMEOUT { self.wait } else { self.wait.saturating_sub(now - self.began) }
    }

    fn window(&self) -> Duration {
        self.outage_after.unwrap_or(self.retry_timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn patience(wait: Duration, stalled: Duration, is_queued: bool) -> Patience {
        let (began, retry_timeout) = (Instant::now(), 20 * SECOND);
        Patience { began, wait, retry_timeout, outage_after: None, stalled, is_queued }
    }

    #[test]
    fn an_overload_ends_the_grace_and_the_allowance() {
        for (wait, stalled, is_queued, usual, overloaded) in [
            (Duration::ZERO, 2, false, 22, 1),
            (3 * SECOND, 0, false, 20, 4),
            (3 * SECOND, 2, true, 10, 4),
            (60 * SECOND, 100, false, 95, 61),
            (NO_TIMEOUT, 0, false, 605, 601),
        ] {
            let patience = patience(wait, stalled * SECOND, is_queued);
            let ends = [false, true].map(|it| (patience.end(it) - patience.began).as_secs());
            assert_eq!(ends, [usual, overloaded], "{patience:?}");
        }
    }

    #[test]
    fn a_waiter_outlasts_an_outage_unless_the_caller_has_set_a_window() {
        for (outage_after, start, end) in
            [(None, 0, 65), (Some(3), 0, 3), (Some(3), 64, 67), (Some(20), 55, 65)]
        {
            let outage_after = outage_after.map(Duration::from_secs);
            let patience = Patience { outage_after, ..patience(60 * SECOND, Duration::ZERO, true) };
            let window_end = patience.window_end(patience.began + start * SECOND);
            assert_eq!(window_end, patience.began + end * SECOND, "{patience:?}");
        }
    }
}
