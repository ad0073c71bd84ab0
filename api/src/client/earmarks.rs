//! The retries of an acquire that only the earmarks of other leases keep out of a budget.
//!
//! The server's queue never waits for a budget, so the client does. Its pauses grow with the time
//! that it has waited.

use std::time::Duration;

use rand::RngExt;

use crate::error::{ErrorCode, Problem};

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A pause lasts at most this fraction (1/n) of the time waited so far.
const PAUSE_PART: u32 = 4;

/// Returns the pause before the next acquire.
pub(super) fn pause(rejection: &Problem, waited: Duration) -> Duration {
    let asked = rejection.retry_after_ms.filter(|ms| *ms > 0).map(Duration::from_millis);
    let longest = (waited / PAUSE_PART).max(asked.unwrap_or(PAUSE_MIN)).min(PAUSE_MAX);
    longest.mul_f64(rand::rng().random_range(0.5..1.0))
}

/// Converts the last rejection of an acquire whose wait is over.
pub(super) fn timed_out(rejection: &Problem) -> Problem {
    let budget = rejection.budget.as_deref().unwrap_or_default();
    let detail = format!(
        "The rest of budget {budget} is still earmarked for running requests. \
         Wait longer, lower the maximum output, or raise the budget."
    );
    let Problem { resource, violated, retry_after_ms, budget, .. } = rejection.clone();
    let timeout = Problem::new(ErrorCode::WaitTimeout, detail);
    Problem { resource, violated, retry_after_ms, budget, ..timeout }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_grows_with_the_wait_up_to_a_bound() {
        for (asked, waited, longest) in
            [(None, 0, 100), (Some(300), 0, 300), (Some(100), 8_000, 2_000), (None, 600_000, 5_000)]
        {
            let mut rejection = Problem::new(ErrorCode::LimitExceeded, "");
            rejection.retry_after_ms = asked;
            let pause = pause(&rejection, Duration::from_millis(waited)).as_millis();
            assert!((longest / 2..=longest).contains(&pause), "{pause} ms after {waited} ms");
        }
    }
}
