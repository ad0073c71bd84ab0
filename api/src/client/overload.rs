//! Recognition of overloaded nodes.
//!
//! An attempt that times out is normally repeated, and cleaned up if it was an acquire. That is
//! right for a node that hangs. For a node that is merely behind, it turns each call into many
//! requests, which keep the node behind after the surge has ended.
//!
//! So a node is *overloaded* while [`LATE_MAX`] attempts at it were late within [`WINDOW`], and its
//! cleanups are then deferred. An attempt keeps waiting instead of being repeated only if most
//! acquires are late, which a score tracks. Otherwise a retry is likely to succeed, as behind a load
//! balancer with one hung node. `sdk/conformance` has the cases.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const LATE_MAX: usize = 10;
const WINDOW: Duration = Duration::from_secs(10);
/// An overloaded node that is silent for this long may as well hang, so attempts leave time for
/// other nodes.
const SILENT_AFTER: Duration = Duration::from_secs(1);
const SCORE_MAX: u8 = 40;
const SCORE_PATIENT: u8 = 20;
const LATE_ADDS: u8 = 2;
const DECISION_SUBTRACTS: u8 = 3;

/// The recent attempts at one node.
#[derive(Debug, Default)]
pub(super) struct Overload {
    /// The times of the last late attempts, newest first.
    late: VecDeque<Instant>,
    score: u8,
    /// The time of the last response to anything but a probe.
    responded: Option<Instant>,
}

impl Overload {
    /// Records an attempt that timed out, or would have if it had not been given more time.
    pub fn record_late(&mut self, now: Instant) {
        if self.late.front().is_some_and(|last| now >= *last + WINDOW) {
            self.score = 0;
        }
        self.score = (self.score + LATE_ADDS).min(SCORE_MAX);
        self.late.push_front(now);
        self.late.truncate(LATE_MAX);
    }

    /// Records an acquire that was decided in time.
    pub fn record_decision(&mut self) {
        self.score = self.score.saturating_sub(DECISION_SUBTRACTS);
    }

    pub fn record_response(&mut self, now: Instant) {
        self.responded = Some(now);
    }

    pub fn applies(&self, now: Instant) -> bool {
        self.late.get(LATE_MAX - 1).is_some_and(|oldest| now < *oldest + WINDOW)
    }

    /// Returns true if the node is overloaded and still responds, so its timeouts are no sign of
    /// dead connections.
    pub fn is_slow(&self, now: Instant) -> bool {
        self.applies(now) && self.responded.is_some_and(|at| now < at + SILENT_AFTER)
    }

    /// Returns true if an attempt need not leave time for another one.
    pub fn deserves_patience(&self, now: Instant, is_only_node: bool) -> bool {
        self.score >= SCORE_PATIENT
            && if is_only_node { self.applies(now) } else { self.is_slow(now) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overload_lasts_while_ten_late_attempts_are_recent() {
        let (mut overload, start) = (Overload::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        for second in 0..10 {
            assert!(!overload.applies(at(second)));
            overload.record_late(at(second));
        }
        assert!(overload.applies(at(9)));
        assert!(!overload.applies(at(10)));
        overload.record_late(at(10));
        assert!(overload.applies(at(10)));
    }

    #[test]
    fn the_score_is_bounded_and_ends_with_the_late_attempts() {
        let (mut overload, now) = (Overload::default(), Instant::now());
        (0..200).for_each(|_| overload.record_late(now));
        for _ in 0..7 {
            assert!(overload.deserves_patience(now, true));
            overload.record_decision();
        }
        assert!(overload.applies(now) && !overload.deserves_patience(now, true));
        overload.record_late(now + WINDOW);
        assert_eq!(overload.score, 2);
    }
}
