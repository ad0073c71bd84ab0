//! Applies what a holder learned from the provider. Feedback can only lower what is admitted.

use crate::model::event::EventKind;
use crate::model::feedback::{Feedback, WorkOutcome};
use crate::model::lease_id::LeaseId;
use crate::model::outcome::Refusal;
use crate::state::records::{EditLease, RecordKey};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Checks that every observed limit is a rate limit of the resource.
    pub(crate) fn check_feedback(&self, id: u64, feedback: &Feedback) -> Result<(), Refusal> {
        for name in feedback.observed.keys() {
            let problem = match self.records.resource(id)?.spec.limits.get(name) {
                Some(limit) if limit.rule.is_rate() => continue,
                Some(_) => "is a concurrency limit, and only rate limits can be observed",
                None => "is not a limit of this resource",
            };
            return Err(Refusal::Malformed(format!("observed: {name} {problem}")));
        }
        Ok(())
    }

    /// Lowers the limits to what the provider has left.
    pub(crate) fn apply_observed(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
        feedback: &Feedback,
    ) -> Result<(), InvariantViolation> {
        if feedback.observed.is_empty() {
            return Ok(());
        }
        let EditLease { lease: held, resource, changes, .. } = self.records.lease_mut(lease.seq)?;
        let record = changes.edit(RecordKey::Resource(held.resource), &mut resource.record);
        let headroom_percent = record.spec.feedback.headroom_percent;
        let mut debited = Vec::new();
        for mut limit in record.limits_mut() {
            if let Some(remaining) = feedback.observed.get(limit.name) {
                let (units, slack) = limit.observe(*remaining, headroom_percent, entry.now);
                entry
                    .surplus
                    .entry(limit.counter.id)
                    .and_modify(|surplus| *surplus = slack.min(*surplus));
                limit.list(units, &mut debited);
            }
        }
        if !debited.is_empty() {
            entry.emit(resource, EventKind::Observed { lease, debited });
        }
        Ok(())
    }

    /// Reports an outcome other than success, and pauses the resource for `Throttled`.
    pub(crate) fn apply_outcome(
        &mut self,
        entry: &mut Entry,
        id: LeaseId,
        feedback: &Feedback,
    ) -> Result<(), InvariantViolation> {
        let Some(outcome) = feedback.outcome.filter(|outcome| *outcome != WorkOutcome::Ok) else {
            return Ok(());
        };
        let (retry_after_ms, now) = (feedback.retry_after_ms, entry.now);
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(id.seq)?;
        let is_throttled = outcome == WorkOutcome::Throttled;
        // A resent extend, or a release that repeats its report, must not set_deadline the pause.
        let last = lease.progress.as_ref().and_then(|progress| progress.throttled);
        if is_throttled && last.is_some_and(|(until, delay)| now < until && delay == retry_after_ms)
        {
            return Ok(());
        }
        entry.emit(resource, EventKind::Reported { lease: id, outcome, retry_after_ms });

        let max_pause_ms = resource.spec.feedback.max_pause_ms;
        if !is_throttled || max_pause_ms == 0 {
            return Ok(());
        }
        let record = changes.edit(RecordKey::Resource(lease.resource), &mut resource.record);
        let pause = record.pause.get_or_insert_default();
        let is_longer = pause.throttle(retry_after_ms, max_pause_ms, now);
        let progress =
            changes.edit(RecordKey::Lease(id.seq), lease).progress.get_or_insert_default();
        progress.throttled = Some((pause.throttled_until, retry_after_ms));
        if let Some(view) = pause.view(now).filter(|_| is_longer) {
            entry.emit(resource, EventKind::Paused(view));
        }
        Ok(())
    }
}
