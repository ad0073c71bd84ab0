//! Applies a [run](super::run) of overloads to its resource. If the run becomes an outage, its end lifts
//! the pause and restores the paces.
//!
//! The overload of a request that has bypassed the queue changes neither a pause nor a pace.

use crate::model::ids::LeaseSeq;
use crate::model::time::LogTime;
use crate::state::feedback::paces::Attempt;
use crate::state::feedback::run::Run;
use crate::state::resource::ResourceRecord;

/// How likely a provider is to be down, least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Up,
    Suspect,
    Down,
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
        self.run().is_some_and(|run| run.is_certain(now) || run.is_probed())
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
