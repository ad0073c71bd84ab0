//! Evaluates whether cutting the pace has ended the rejections. If it has not, no quota caused them, and
//! the cuts are undone.
//!
//! A quota accepts the same rate however much is sent. For example, workers send 150 requests a minute,
//! and the provider accepts 120 of them. If 120 is its quota, a cut to 110 ends the rejections. If the
//! provider still rejects single requests at 110, those rejections are *unexplained*. After a few of them
//! the evaluation fails: the pace is restored, and the share of rejections becomes the [noise](super::noise).
//!
//! A rejection counts only after two accepted requests. A full window and an outage also reject at any
//! rate, and an empty bucket accepts one request now and then.

use serde::{Deserialize, Serialize};

use crate::limit::pace::{Estimate, Round};
use crate::model::numbers::scale;
use crate::model::time::LogTime;
use crate::state::feedback::noise::Count;

/// The number of unexplained rejections that shows the cuts to be useless. Half as many make them doubtful.
const UNEXPLAINED_MAX: u64 = 4;
/// A cut has worked once this many requests have passed without a rejection, apart from noise.
const CALM_REQUESTS: u64 = 200;
/// A rate is clearly lower than another below this percentage of it, since loads differ.
const SLOWER_PERCENT: u64 = 95;
const HOUR_US: u64 = 3_600_000_000;

/// The estimate of each limit with a gate, by the id of its counter.
pub(crate) type Estimates = Vec<(u32, Option<Estimate>)>;

/// A series of cuts, none of which has ended the rejections yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CutEvaluation {
    /// The state before the first cut.
    pub estimates: Estimates,
    /// The unexplained rejections, and the accepted requests that led up to them.
    pub unexplained: Count,
    /// True once a streak has followed a cut, although most requests succeeded.
    pub has_relapsed: bool,
    /// The number of requests accepted in the current round, up to its last rejection.
    counted: u64,
    /// The highest rate that the provider accepted between two reactions, per hour.
    best: u64,
}

impl CutEvaluation {
    pub fn new(estimates: Estimates) -> Self {
        Self { estimates, ..Self::default() }
    }

    /// Returns true if the last cut has worked, given the requests that were accepted since.
    pub fn has_passed(&self, accepted: u64, is_noisy: bool) -> bool {
        accepted >= CALM_REQUESTS + if is_noisy { 0 } else { self.counted }
    }

    /// Counts a rejection, given the last round, its beginning, and the requests accepted since.
    pub fn count_rejection(
        &mut self,
        last: &Round,
        began: LogTime,
        accepted: u64,
        sent_at: LogTime,
    ) {
        // Requests in flight count as accepted, so only now is it known that the provider was closed.
        if last.rejected > 1 && last.accepted.is_some_and(|accepted| accepted * 2 < last.rejected) {
            self.unexplained = Count::default();
        }
        // Either count may be off by one request.
        let before = last.accepted.unwrap_or(0).saturating_sub(1);
        self.best = self.best.max(scale(before, HOUR_US, last.at.since_us(began)));
        let rate = scale(accepted + 1, HOUR_US, sent_at.since_us(last.at));

        let sent = accepted.saturating_sub(self.counted);
        self.counted += sent;
        if sent > 1 && rate < scale(self.best, SLOWER_PERCENT, 100) {
            self.unexplained = self.unexplained.plus(Count { sent, rejected: 1 });
        }
    }

    pub fn end_round(&mut self) {
        self.counted = 0;
    }

    pub fn is_doubtful(&self) -> bool {
        self.unexplained.rejected >= UNEXPLAINED_MAX / 2
    }

    pub fn shows_noise(&self) -> bool {
        self.unexplained.rejected >= UNEXPLAINED_MAX
    }
}
