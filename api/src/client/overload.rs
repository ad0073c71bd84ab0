//! Recognition of overloaded nodes.
//!
//! An attempt that times out is normally repeated, and cleaned up if it was an acquire. That is
//! right for a node that hangs. For a node that is merely behind, it turns each call into many
//! requests, which keep the node behind after the surge has ended.
//!
//! So a node is *overloaded* while [`LATE_MAX`] attempts at it were late within [`WINDOW`]. An
//! attempt at such a node keeps waiting instead of being repeated, and cleanups are deferred.
//! `sdk/conformance` has the cases.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

const LATE_MAX: usize = 10;
const WINDOW: Duration = Duration::from_secs(10);
/// An overloaded node that is silent for this long may as well hang, so attempts leave time for
/// other nodes.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(1);

/// The times of the last late attempts at one node.
#[derive(Debug, Default)]
pub(super) struct Overload(VecDeque<Instant>);

impl Overload {
    /// Records an attempt that timed out, or would have if it had not been given more time.
    pub fn record_late(&mut self, now: Instant) {
        self.0.push_front(now);
        self.0.truncate(LATE_MAX);
    }

    pub fn applies(&self, now: Instant) -> bool {
        self.0.get(LATE_MAX - 1).is_some_and(|oldest| now < *oldest + WINDOW)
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
}
