//! Headers outweigh rejections: while they show free quota, only a limit that has been observed cuts
//! the pace.
//!
//! A provider that rejects requests despite such headers is busy, or has a limit that they omit,
//! usually one per second. A *rest* tells which: a pause of one second, which cuts nothing. After each
//! rest a limit accepts about the same number of requests, such as 9, 10, 10, 9, 11 and 10. A busy
//! provider accepts any number, such as 4, 1 and 0.
//!
//! An outage and a full window of a minute accept nothing after a rest. They show in the share of
//! rejections instead, which makes the provider *closed*. A rejection with a long delay needs no rest:
//! it pauses the resource anyway, and only that share can make it cut.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::time::LogTime;

/// The rests that show a limit if all are followed by the same number of accepted requests. It takes
/// more if the numbers differ.
const EVEN_RESTS: u64 = 5;
/// The rejections are noise if the lowest number is at most the mean divided by this. At a noise of
/// 10 %, that takes about five rests. Twice as many would leave much of a saturated quota unused.
const UNEVEN_DIVISOR: u64 = 5;

/// The conclusion from the rests so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Finding {
    /// No test is under way.
    None,
    /// The test needs another rest.
    Open,
    Noise,
    Limit,
}

/// The rejections that contradict the provider's headers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Rests {
    /// True from a rest until the first rejection after it.
    is_counting: bool,
    /// The rests of the present test, and the fewest and all requests that were accepted after them.
    count: u64,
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

impl Rests {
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

    /// Counts a rejection, given the requests that were granted between the last rest and its request.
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
        } else if even.saturating_mul(self.count) >= self.total.saturating_mul(EVEN_RESTS) {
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

    /// Takes a limit for noise after all, unless the provider was closed too. Returns true if
    /// there was one. Otherwise one run of luck in hours of noise would last as long as the noise.
    pub fn withdraw_limit(&mut self, now: LogTime) -> bool {
        let is_from_rests = self.has_limit && self.closed_at.is_none();
        if is_from_rests {
            self.find_noise(now);
        }
        is_from_rests
    }

    /// Records that the provider is closed. Returns true if it was so recently too, like a window.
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

    /// Finds a limit by even rests, this many milliseconds after the provider was closed.
    fn limit_after_closure(ms: u64) -> (Rests, LogTime) {
        let (mut rests, now) = (Rests::default(), LogTime(0).after_ms(ms));
        assert!(!rests.close(LogTime(0)));
        let findings = (0..EVEN_RESTS).map(|_| {
            rests.begin();
            rests.count_rejection(1, now)
        });
        assert_eq!(findings.fold(Finding::None, |_, finding| finding), Finding::Limit);
        (rests, now)
    }

    #[test]
    fn rests_end_when_one_is_followed_by_a_fifth_of_the_mean() {
        let mut rests = Rests::default();
        let findings = [8, 20, 2].map(|accepted| {
            rests.begin();
            rests.count_rejection(accepted, LogTime(0))
        });
        assert_eq!(findings, [Finding::Open, Finding::Open, Finding::Noise]);
    }

    #[test]
    fn a_limit_is_withdrawn_unless_the_provider_was_recently_closed() {
        let (mut rests, now) = limit_after_closure(caps::REJECTION_REPEATS_MS - 1);
        assert!(!rests.withdraw_limit(now));
        let (mut rests, now) = limit_after_closure(caps::REJECTION_REPEATS_MS);
        assert!(rests.withdraw_limit(now));
    }
}
