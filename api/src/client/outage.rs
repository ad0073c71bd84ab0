//! The rule that tells an outage from an overload. `sdk/conformance` has its cases.
//!
//! An acquire has met an outage once all its attempts have failed for a whole *window*, such as 3 s.
//! A 5xx and a refused or broken connection are failures. A timeout is a failure only if its node
//! has responded to nothing since the attempt was sent. Any response below 500 to the acquire itself
//! ends the window, and the next attempt starts a new one.
//!
//! For example, an attempt is sent at 0 s and times out at 1.5 s. If its node responded to another
//! request at 1 s, the window now runs from 1 s to 4 s. If the process is then suspended for 10 s,
//! the window ends at 14 s.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// An acquire gives up once its attempts have timed out at responding nodes for this long.
const SLOW_FOR: Duration = Duration::from_secs(30);
/// The longest time between two health checks of a responding node, while an attempt is overdue.
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// The failures of one acquire since its last response.
#[derive(Debug)]
pub(super) struct Window {
    start: Instant,
    /// The start before any timeout was excused.
    first_start: Instant,
    /// For each URL, the time from the first attempt that timed out to the end of the last one.
    timeouts: BTreeMap<String, Range<Instant>>,
    is_slow: bool,
}

impl Window {
    /// Starts a window when a response is due, which for a long poll is at its end.
    pub fn new(start: Instant) -> Self {
        Self { start, first_start: start, timeouts: BTreeMap::new(), is_slow: false }
    }

    /// Returns the time since which every attempt has failed.
    pub fn start(&self) -> Instant {
        self.start
    }

    /// Returns true if a node still responded when an attempt at it timed out, so it is merely slow.
    pub fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Records an attempt that failed, whatever else its node does.
    pub fn record_failure(&mut self, now: Instant) {
        self.start = self.start.min(now);
    }

    pub fn record_timeout(&mut self, url: &str, sent: Instant, now: Instant) {
        self.timeouts.entry(url.to_owned()).or_insert(sent..now).end = now;
    }

    /// Leaves out time in which the client was not running.
    pub fn record_stall(&mut self, lost: Duration, now: Instant) {
        let ends = self.timeouts.values_mut().map(|timeouts| &mut timeouts.end);
        for time in ends.chain([&mut self.start, &mut self.first_start]) {
            *time = (*time + lost).min(now.max(*time));
        }
    }

    /// Moves the start past the timeouts whose nodes have responded since. `responded` returns the
    /// time of a URL's last response. Returns false once that has gone on for too long.
    pub fn excuse_timeouts(&mut self, responded: impl Fn(&str) -> Option<Instant>) -> bool {
        self.is_slow = false;
        for (url, timeouts) in &self.timeouts {
            if let Some(at) = responded(url).filter(|at| *at >= timeouts.start) {
                self.start = self.start.max(at.min(timeouts.end));
                self.is_slow |= at + CHECK_INTERVAL_MAX >= timeouts.end
                    && at >= timeouts.start + CHECK_INTERVAL_MAX;
            }
        }
        self.start < self.first_start + SLOW_FOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a window that starts at 0, and a clock in milliseconds.
    fn window() -> (Window, impl Fn(u64) -> Instant) {
        let zero = Instant::now();
        (Window::new(zero), move |ms| zero + Duration::from_millis(ms))
    }

    #[test]
    fn a_timeout_counts_unless_its_node_has_responded_since_the_attempt() {
        for (url, responded_ms, start_ms) in
            [("a", 400, 0), ("b", 1_000, 0), ("a", 1_000, 1_000), ("a", 2_900, 1_500)]
        {
            let (mut window, at) = window();
            window.record_failure(at(450));
            window.record_timeout("a", at(500), at(1_500));
            window.excuse_timeouts(|each| (each == url).then(|| at(responded_ms)));
            assert_eq!(window.start(), at(start_ms), "{url} at {responded_ms}");
            assert_eq!(window.is_slow(), start_ms > 0, "{url} at {responded_ms}");
        }
    }

    #[test]
    fn other_failures_count_although_the_node_responds() {
        let (mut window, at) = window();
        window.record_failure(at(2_000));
        window.excuse_timeouts(|_| Some(at(2_500)));
        assert_eq!(window.start(), at(0));
    }

    #[test]
    fn a_long_poll_that_fails_early_starts_the_window() {
        let (_, at) = window();
        let mut window = Window::new(at(5_000));
        window.record_failure(at(700));
        assert_eq!(window.start(), at(700));
    }

    #[test]
    fn a_stall_does_not_count() {
        let (mut window, at) = window();
        window.record_timeout("a", at(0), at(1_000));
        window.record_stall(Duration::from_secs(60), at(62_000));
        assert_eq!(window.start(), at(60_000));
        assert!(window.excuse_timeouts(|_| Some(at(62_000))));
        assert_eq!(window.start(), at(61_000));
    }

    #[test]
    fn timeouts_are_excused_for_thirty_seconds() {
        let (mut window, at) = window();
        for (now_ms, goes_on) in [(29_999, true), (30_000, false)] {
            window.record_timeout("a", at(now_ms - 1_500), at(now_ms));
            assert_eq!(window.excuse_timeouts(|_| Some(at(now_ms))), goes_on);
        }
    }
}
