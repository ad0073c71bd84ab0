//! Logs the invariant violations of the state machine, at a bounded rate.

use std::time::Instant;

use parking_lot::Mutex;

use crate::caps;

/// A violation in timed work can recur with every entry, so only one entry per interval is logged.
#[derive(Debug, Default)]
pub(super) struct ViolationLog {
    logged_at: Mutex<Option<Instant>>,
}

impl ViolationLog {
    /// Logs the violations of one entry, unless it has none or others were logged recently. Returns
    /// true if it did.
    pub fn log(&self, group: &str, index: u64, violations: &[String]) -> bool {
        let Some(first) = violations.first() else { return false };
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_some_and(|at| at.elapsed() < caps::VIOLATION_LOG_INTERVAL) {
            return false;
        }
        *logged_at = Some(Instant::now());
        let count = violations.len();
        tracing::error!(group, index, count, first, "invariant violation: please report this bug");
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_the_first_entry_with_a_violation_and_not_the_next() {
        let (log, violations) = (ViolationLog::default(), ["a lease is missing".to_owned()]);
        assert!(!log.log("g", 1, &[]));
        assert!(log.log("g", 2, &violations));
        assert!(!log.log("g", 3, &violations));
    }
}
