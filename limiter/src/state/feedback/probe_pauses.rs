//! Tests for a limit that the provider's headers omit. While the headers show free quota, rejections cut
//! the pace only after this test has found such a limit.
//!
//! A provider that rejects requests despite free quota is either busy, or has an unstated limit, usually
//! per second. *Probe pauses* distinguish the two. Each lasts one second, and cuts nothing. After each
//! pause, a limit accepts about the same number of requests, such as 9, 10, 10, 9, 11 and 10. A busy
//! provider accepts any number, such as 4, 1 and 0.
//!
//! During an outage, or while a window of a minute is full, the provider accepts nothing after a probe
//! pause. Its high share of rejections then marks it as *closed*. A rejection with a long delay needs no
//! probe pause, because it pauses the resource anyway. It cuts the pace only if the provider is closed.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::time::LogTime;

/// The number of pauses that shows a limit if all are followed by the same number of accepted requests. It takes
/// more if the numbers differ.
const EVEN_PAUSES: u64 = 5;
/// The rejections are noise if the lowest number is at most the mean divided by this. At a noise of
/// 10 %, that takes about five pauses. Twice as many would leave much of a saturated quota unused.
const UNEVEN_DIVISOR: u64 = 5;

/// The conclusion from the probe pauses so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// No test is under way.
    None,
    /// The test needs another pause.
    Open,
    Noise,
    Limit,
}

/// The rejections that contradict the provider's headers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProbePauses {
    /// True from a probe pause until the first rejection after it.
    is_counting: bool,
    /// The number of pauses in the current test.
    count: u64,
    /// The minimum and the sum of the numbers of requests accepted after each pause.
    fewest: u64,
    total: u64,
    /// The time until which rejections count as noise.
    noise_until: LogTime,
    /// True once the provider has shown a limit. It lasts while rejections are recent.
    has_limit: bool,
    /// True from when the provider is found to be closed until its next success.
    pub is_closed: bool,
    closed_at: Option<LogTime>,
}

impl ProbePauses {
    /// Returns true if the rejections are more credible than the headers.
    pub fn refute_headers(&self) -> bool {
        self.has_limit || self.is_closed
    }

    pub fn begin(&mut self) {
        self.is_counting = true;
    }

    pub fn is_noise(&self, now: LogTime) -> bool {
        now < self.noise_until
    }

    /// Counts a rejection, given the requests that were granted between the last pause and its request.
    pub fn count_rejection(&mut self, earlier: u64, now: LogTime) -> Finding {
        if std::mem::take(&mut self.is_counting) {
            self.fewest = if self.count == 0 { earlier } else { self.fewest.min(earlier) };
            (self.count, self.total) = (self.count + 1, self.total.saturating_add(earlier));
        }
        let even = self.fewest.saturating_mul(self.count);
        if self.count == 0 {
            Finding::None
        } else if even.saturating_mul(UNEVEN_DIVISOR) <= self.total {
            self.find_noise(now);
            Finding::Noise
        } else if even.saturating_mul(self.count) >= self.total.saturating_mul(EVEN_PAUSES) {
            *self =
                Self { has_limit: true, closed_at: self.recent_closure(now), ..Self::default() };
            Finding::Limit
        } else {
            Finding::Open
        }
    }

    fn find_noise(&mut self, now: LogTime) {
        let noise_until = now.after_ms(caps::REJECTION_REPEATS_MS);
        *self = Self { noise_until, closed_at: self.closed_at, ..Self::default() };
    }

    /// Reclassifies a limit as noise, unless the provider was closed too. Returns true if it did.
    /// Without this, a limit that was found by chance would last as long as the noise.
    pub fn withdraw_limit(&mut self, now: LogTime) -> bool {
        let is_from_pauses = self.has_limit && self.closed_at.is_none();
        if is_from_pauses {
            self.find_noise(now);
        }
        is_from_pauses
    }

    /// Records that the provider is closed. Returns true if it was also closed recently, which shows a window.
    pub fn close(&mut self, now: LogTime) -> bool {
        let has_limit = self.recent_closure(now).is_some();
        *self = Self { has_limit, is_closed: true, closed_at: Some(now), ..Self::default() };
        has_limit
    }

    fn recent_closure(&self, now: LogTime) -> Option<LogTime> {
        self.closed_at.filter(|at| now < at.after_ms(caps::REJECTION_REPEATS_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finds a limit by probe pauses, this many milliseconds after the provider was closed.
    fn limit_after_closure(ms: u64) -> (ProbePauses, LogTime) {
        let (mut probe_pauses, now) = (ProbePauses::default(), LogTime(0).after_ms(ms));
        assert!(!probe_pauses.close(LogTime(0)));
        let findings = (0..EVEN_PAUSES).map(|_| {
            probe_pauses.begin();
            probe_pauses.count_rejection(1, now)
        });
        assert_eq!(findings.fold(Finding::None, |_, finding| finding), Finding::Limit);
        (probe_pauses, now)
    }

    #[test]
    fn probe_pauses_end_when_one_is_followed_by_a_fifth_of_the_mean() {
        let mut probe_pauses = ProbePauses::default();
        let findings = [8, 20, 2].map(|accepted| {
            probe_pauses.begin();
            probe_pauses.count_rejection(accepted, LogTime(0))
        });
        assert_eq!(findings, [Finding::Open, Finding::Open, Finding::Noise]);
    }

    #[test]
    fn a_limit_is_withdrawn_unless_the_provider_was_recently_closed() {
        let (mut probe_pauses, now) = limit_after_closure(caps::REJECTION_REPEATS_MS - 1);
        assert!(!probe_pauses.withdraw_limit(now));
        let (mut probe_pauses, now) = limit_after_closure(caps::REJECTION_REPEATS_MS);
        assert!(probe_pauses.withdraw_limit(now));
    }
}
