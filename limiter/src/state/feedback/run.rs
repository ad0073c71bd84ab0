//! Recognizes an *outage*: a run of overloads without a success.
//!
//! For example, a provider responds with 529 to everything. The first report begins a run, and the next
//! seven grants are its *witnesses*. Once all of them have been rejected too, it is an outage, and requests
//! with `try_in_outage` [bypass](crate::state::admission::bypass) its pause and the pace. The first
//! success ends it.
//!
//! Witnesses count in the order of their grants. A provider rejects sooner than it responds, so in the
//! order of the reports every burst under [noise](super::noise) would be an outage. For the same reason,
//! the success of a request from before the run proves nothing.
//!
//! A pause or a slow pace would withhold the witnesses. So from a second after the first overload, requests
//! may bypass them as *probes*: one at first, two for each that is rejected, and one more whenever those hang.
//!
//! Without an overload in the last [`QUIET_MS`], an outage admits at most one probe a second.

use serde::{Deserialize, Serialize};

use crate::limit::Fit;
use crate::model::ids::LeaseSeq;
use crate::model::time::LogTime;
use crate::state::feedback::trial::Estimates;

/// The rejected witnesses that make an outage. A noise of 30 % does that in one run of 4,600.
const WITNESSES: usize = 7;
/// The milliseconds before the first probe, and for which a witness may lag behind a later request.
const PATIENCE_MS: u64 = 1_000;
/// An outage is in doubt after this many milliseconds without an overload.
const QUIET_MS: u64 = 10_000;

/// Overloads that no later request has followed with a success.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(super) began: LogTime,
    /// The time from which requests count. It moves on when the witnesses are replaced.
    pub(super) since: LogTime,
    /// The estimates that the end of an outage restores.
    pub(super) estimates: Estimates,
    /// The witnesses without a response, with the times of their grants, oldest first.
    pending: Vec<(LeaseSeq, LogTime)>,
    /// The witnesses that were rejected.
    rejected: usize,
    probes_from: LogTime,
    last_grant: LogTime,
    /// The time from which new witnesses are needed, because one of the present ones is probably a success.
    replace_at: Option<LogTime>,
    /// `Some` in an outage: the time until which it is beyond doubt.
    certain_until: Option<LogTime>,
}

impl Run {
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

    fn needs_witness(&self) -> bool {
        self.pending.len() + self.rejected < WITNESSES
    }

    /// The time from which the next request may bypass the queue.
    pub fn opens(&self) -> Fit {
        if self.pending.len() <= self.rejected && self.needs_witness() {
            return Fit::At(self.probes_from);
        }
        let silence_ms = if self.needs_witness() { PATIENCE_MS } else { QUIET_MS };
        let next = self.last_grant.after_ms(silence_ms).max(self.probes_from);
        Fit::At(self.replace_at.map_or(next, |at| at.after_ms(PATIENCE_MS).min(next)))
    }

    pub fn count_grant(&mut self, seq: LeaseSeq, now: LogTime) {
        self.last_grant = now;
        if let Some(at) = self.replace_at.filter(|at| *at <= now) {
            self.since = now;
            self.dismiss_witnesses(at.after_ms(PATIENCE_MS));
        }
        if self.needs_witness() && !self.is_certain(now) {
            self.pending.push((seq, now));
        }
    }

    /// Forgets a witness that has ended, or has reported. Returns true if the lease was one.
    pub fn forget(&mut self, seq: LeaseSeq) -> bool {
        let nth = self.pending.iter().position(|(witness, _)| *witness == seq);
        nth.map(|nth| self.pending.remove(nth)).is_some()
    }

    fn dismiss_witnesses(&mut self, probes_from: LogTime) {
        self.pending.clear();
        (self.rejected, self.replace_at, self.probes_from) = (0, None, probes_from);
    }

    pub(super) fn count_overload(&mut self, seq: LeaseSeq, sent_at: LogTime, now: LogTime) {
        let is_witness = self.forget(seq);
        if is_witness {
            (self.rejected, self.replace_at) = (self.rejected + 1, None);
        }
        if self.rejected == WITNESSES || (self.is_outage() && (is_witness || sent_at > self.since))
        {
            self.dismiss_witnesses(now);
            self.certain_until = Some(now.after_ms(QUIET_MS));
        } else if self.pending.first().is_some_and(|(_, granted)| *granted <= sent_at) {
            self.replace_at.get_or_insert(now.after_ms(PATIENCE_MS));
        }
    }

    /// Counts a 429, which shows that the pace matters again.
    pub fn count_limit(&mut self, now: LogTime) {
        self.dismiss_witnesses(now.after_ms(PATIENCE_MS));
        self.certain_until = self.certain_until.map(|until| until.min(now));
    }
}
