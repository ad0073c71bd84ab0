//! Detects a provider's *outage*: a series of *overloads*, such as 503s or 529s, without a success.
//!
//! For example, a provider responds with 529 to everything. The first report starts a detector, which takes
//! the next seven grants as *samples*. Once all seven have been rejected too, it declares an outage. Requests
//! with `try_in_outage` then [bypass](crate::state::admission::bypass) the pause and the pace. The first
//! success ends the outage, and removes the detector.
//!
//! Samples count in the order of their grants. A provider rejects sooner than it responds, so in the
//! order of the reports every burst under [noise](super::noise) would look like an outage. For the same
//! reason, the success of a request that was sent before the first overload proves nothing.
//!
//! A pause or a slow pace would leave the detector without samples. So from a second after the first
//! overload, requests may bypass both as *probes*: one at first, two for each rejected probe, and one more
//! whenever the probes get no response.
//!
//! Without an overload in the last [`QUIET_MS`], an outage admits at most one probe a second.

use serde::{Deserialize, Serialize};

use crate::limit::Fit;
use crate::model::ids::LeaseSeq;
use crate::model::time::LogTime;
use crate::state::feedback::cut_evaluation::Estimates;

/// The number of rejected samples that shows an outage. At a noise of 30 %, one detector in 4,600 is wrong.
const SAMPLES: usize = 7;
/// The milliseconds before the first probe, and for which a sample may lag behind a later request.
const PATIENCE_MS: u64 = 1_000;
/// An outage becomes uncertain after this many milliseconds without an overload.
const QUIET_MS: u64 = 10_000;

/// The state of a resource from an overload until the success of a later request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OutageDetector {
    /// The time of the first overload.
    pub(super) began: LogTime,
    /// Only requests sent after this time count. It advances when the samples are replaced.
    pub(super) since: LogTime,
    /// The estimates that the end of an outage restores.
    pub(super) estimates: Estimates,
    /// The samples without a response, with the times of their grants, oldest first.
    pending: Vec<(LeaseSeq, LogTime)>,
    /// The number of rejected samples.
    rejected: usize,
    probes_from: LogTime,
    last_grant: LogTime,
    /// The time from which new samples are needed, because a slow pending sample is probably a success.
    replace_at: Option<LogTime>,
    /// `Some` in an outage: the time at which the outage becomes uncertain.
    certain_until: Option<LogTime>,
}

impl OutageDetector {
    pub(super) fn new(estimates: Estimates, now: LogTime) -> Self {
        Self {
            began: now,
            since: now,
            estimates,
            pending: Vec::new(),
            rejected: 0,
            probes_from: now.after_ms(PATIENCE_MS),
            last_grant: now,
            replace_at: None,
            certain_until: None,
        }
    }

    pub fn is_outage(&self) -> bool {
        self.certain_until.is_some()
    }

    pub(super) fn is_certain(&self, now: LogTime) -> bool {
        self.certain_until.is_some_and(|until| now < until)
    }

    /// Returns true if this is an outage, and a probe is under way.
    pub(super) fn is_probed(&self) -> bool {
        self.is_outage() && !self.pending.is_empty()
    }

    fn needs_sample(&self) -> bool {
        self.pending.len() + self.rejected < SAMPLES
    }

    /// The time from which the next request may bypass the queue.
    pub fn next_bypass(&self) -> Fit {
        if self.pending.len() <= self.rejected && self.needs_sample() {
            return Fit::At(self.probes_from);
        }
        let silence_ms = if self.needs_sample() { PATIENCE_MS } else { QUIET_MS };
        let next = self.last_grant.after_ms(silence_ms).max(self.probes_from);
        Fit::At(self.replace_at.map_or(next, |at| at.after_ms(PATIENCE_MS).min(next)))
    }

    pub fn count_grant(&mut self, seq: LeaseSeq, now: LogTime) {
        self.last_grant = now;
        if let Some(at) = self.replace_at.filter(|at| *at <= now) {
            self.since = now;
            self.discard_samples(at.after_ms(PATIENCE_MS));
        }
        if self.needs_sample() && !self.is_certain(now) {
            self.pending.push((seq, now));
        }
    }

    /// Removes a lease that has ended or reported from the samples. Returns true if it was a sample.
    pub fn remove_sample(&mut self, seq: LeaseSeq) -> bool {
        let nth = self.pending.iter().position(|(sample, _)| *sample == seq);
        nth.map(|nth| self.pending.remove(nth)).is_some()
    }

    fn discard_samples(&mut self, probes_from: LogTime) {
        self.pending.clear();
        (self.rejected, self.replace_at, self.probes_from) = (0, None, probes_from);
    }

    pub(super) fn count_overload(&mut self, seq: LeaseSeq, sent_at: LogTime, now: LogTime) {
        let is_sample = self.remove_sample(seq);
        if is_sample {
            (self.rejected, self.replace_at) = (self.rejected + 1, None);
        }
        if self.rejected == SAMPLES || (self.is_outage() && (is_sample || sent_at > self.since)) {
            self.discard_samples(now);
            self.certain_until = Some(now.after_ms(QUIET_MS));
        } else if self.pending.first().is_some_and(|(_, granted)| *granted <= sent_at) {
            self.replace_at.get_or_insert(now.after_ms(PATIENCE_MS));
        }
    }

    /// Counts a 429, which shows that the pace matters again.
    pub fn count_rate_limit(&mut self, now: LogTime) {
        self.discard_samples(now.after_ms(PATIENCE_MS));
        self.certain_until = self.certain_until.map(|until| until.min(now));
    }
}
