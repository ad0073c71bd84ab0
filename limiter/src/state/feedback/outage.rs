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
//! # Invariants
//!
//! - Without an overload in the last [`QUIET_MS`], an outage admits at most one probe a second.
//! - The overload of a request that has bypassed the queue changes neither a pause nor a pace.

use serde::{Deserialize, Serialize};

use crate::limit::Fit;
use crate::model::ids::LeaseSeq;
use crate::model::time::LogTime;
use crate::state::feedback::paces::Attempt;
use crate::state::feedback::pause::Backoff;
use crate::state::feedback::trial::Estimates;
use crate::state::resource::ResourceRecord;

/// The rejected witnesses that make an outage. A noise of 30 % does that in one run of 4,600.
const WITNESSES: usize = 7;
/// The milliseconds before the first probe, and for which a witness may lag behind a later request.
const PATIENCE_MS: u64 = 1_000;
/// An outage is in doubt after this many milliseconds without an overload.
const QUIET_MS: u64 = 10_000;

/// The state of a resource that has had an overload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overloads {
    /// The part of the throttled pause that other rejections have caused.
    pub limited: Backoff,
    pub run: Option<Run>,
    /// The end of the last outage. The overloads of earlier requests are outdated.
    pub ended: LogTime,
}

/// Overloads that no later request has followed with a success.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    began: LogTime,
    /// The time from which requests count. It moves on when the witnesses are replaced.
    since: LogTime,
    /// The estimates that the end of an outage restores.
    estimates: Estimates,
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

/// How likely a provider is to be down, least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Up,
    Suspect,
    Down,
}

impl Run {
    fn new(estimates: Estimates, now: LogTime) -> Self {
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

    fn is_certain(&self, now: LogTime) -> bool {
        self.certain_until.is_some_and(|until| now < until)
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

    fn count_overload(&mut self, seq: LeaseSeq, sent_at: LogTime, now: LogTime) {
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

impl ResourceRecord {
    pub(crate) fn run(&self) -> Option<&Run> {
        self.pause.as_ref()?.overloads.as_ref()?.run.as_ref()
    }

    pub(crate) fn run_mut(&mut self) -> Option<&mut Run> {
        self.pause.as_mut()?.overloads.as_mut()?.run.as_mut()
    }

    pub(crate) fn health(&self) -> Health {
        self.run()
            .map_or(Health::Up, |it| if it.is_outage() { Health::Down } else { Health::Suspect })
    }

    /// Returns true if a request should go elsewhere: there is an outage, and it needs no probe.
    pub(crate) fn is_shunned(&self, now: LogTime) -> bool {
        let is_probed = |run: &Run| run.is_outage() && !run.pending.is_empty();
        self.run().is_some_and(|run| run.is_certain(now) || is_probed(run))
    }

    /// The milliseconds since the first overload of the present outage, if there is one.
    pub(crate) fn outage_ms(&self, now: LogTime) -> Option<u64> {
        self.run().filter(|run| run.is_outage()).map(|run| now.since_us(run.began) / 1000)
    }

    /// Counts an overload, before it can cut a pace.
    pub(crate) fn count_overload(&mut self, seq: LeaseSeq, sent_at: LogTime, now: LogTime) {
        if let Some(run) = self.run_mut() {
            return run.count_overload(seq, sent_at, now);
        }
        let run = Run::new(self.estimates(), now);
        self.pause.get_or_insert_default().open_overloads().run = Some(run);
    }

    /// Returns true if an outage has ended since a request was sent.
    pub(crate) fn has_recovered_since(&self, sent_at: LogTime) -> bool {
        let overloads = self.pause.as_ref().and_then(|pause| pause.overloads.as_ref());
        overloads.is_some_and(|overloads| sent_at < overloads.ended)
    }

    /// Makes the present paces those that the end of an outage restores, except for some counters.
    pub(crate) fn keep_cuts(&mut self, except: &[u32]) {
        let present = self.estimates().into_iter().filter(|(id, _)| !except.contains(id));
        if let Some(run) = self.run_mut() {
            run.estimates.retain(|(id, _)| except.contains(id));
            run.estimates.extend(present);
        }
    }

    /// Ends a run that a success disproves. If it was an outage, that undoes its pause and its cuts.
    pub(crate) fn end_run(&mut self, seq: LeaseSeq, attempt: Attempt<'_>, now: LogTime) {
        let Some(run) = self.run_mut() else { return };
        if !run.forget(seq) && attempt.sent_at <= run.since {
            // Under noise, a run can go on for long. Its cuts so far have not come from an outage.
            if !run.is_outage() && attempt.sent_at > run.began {
                self.keep_cuts(&[]);
            }
            return;
        }
        let Some(pause) = &mut self.pause else { return };
        let run = pause.overloads.as_mut().and_then(|overloads| overloads.run.take());
        let Some(run) = run.filter(Run::is_outage) else { return };
        pause.end_outage(now);
        let is_limited = now < pause.throttled_until;
        self.restore(run.estimates, now);
        self.end_spacing(now);
        if is_limited {
            self.space_out(attempt.load, now);
        }
    }

    /// Returns the place of a rejected request in the pace, which it has bypassed.
    pub(crate) fn forgive_bypass(&mut self, attempt: Attempt<'_>, now: LogTime) {
        self.reject_charges(attempt, now);
        self.replace_rejected(attempt, now);
    }
}
