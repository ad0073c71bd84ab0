//! The acquire command, which is granted, queued or refused.

use crate::caps;
use crate::collections::hash::hash_of;
use crate::lease::access::Legacy;
use crate::model::command::{Acquire, NO_CALL};
use crate::model::event::{EventKind, Rejection};
use crate::model::outcome::{LeaseState, Outcome, Refusal, Reply};
use crate::model::time::LogTime;
use crate::state::estimate::blocked;
use crate::state::indexes::Retained;
use crate::state::lease::LeaseStage;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// The result of an acquire that is not refused.
enum Admission {
    Granted,
    Queued,
}

impl State {
    /// Decides an acquire. `call` identifies the client's request, or is [`NO_CALL`].
    pub(crate) fn acquire(
        &mut self,
        entry: &mut Entry,
        mut acquire: Acquire,
        call: u64,
    ) -> Outcome {
        let body = hash_of(&acquire);
        match self.find_retry(&acquire.request)? {
            Some(Retained::Lease(seq)) => return self.retry_acquire(entry, seq, body, call),
            Some(Retained::Change(_)) => return Err(Refusal::IdempotencyConflict),
            None => {}
        }

        let id = self.existing(&acquire.resource)?;
        if self.level().aliases_dimensions() {
            let spec = &self.records.resource(id)?.spec;
            acquire.load = acquire.load.aliased(|name| spec.counts(name));
        }
        let seq = self.with_resource(entry, id, Legacy::Settles, |state, entry| {
            let turn = match state.admission(id, &acquire, entry.now) {
                Ok(turn) => turn,
                Err(refusal) => {
                    state.emit_refused(entry, id, &acquire, &refusal)?;
                    return Err(refusal);
                }
            };
            let resource = state.records.resource(id)?;
            if state.level().counts_all_usage() && resource.spec.ignores(&acquire.load) {
                entry.emit(resource, EventKind::UsageWarning);
            }
            let seq = state.admit(entry, id, acquire, body, call)?;
            match turn {
                Admission::Granted => state.grant(entry, seq)?,
                Admission::Queued => state.enqueue(entry, seq)?,
            }
            Ok(seq)
        })?;
        self.lease_reply(seq, entry.now).map(Reply::Acquired)
    }

    fn emit_refused(
        &self,
        entry: &mut Entry,
        id: u64,
        acquire: &Acquire,
        refusal: &Refusal,
    ) -> Result<(), InvariantViolation> {
        let Some(rejection) = Rejection::of(refusal) else { return Ok(()) };
        let (load, priority) = (acquire.load.total(), acquire.priority.get());
        let resource = self.records.resource(id)?;
        entry.emit(resource, EventKind::Refused { load, priority, rejection });
        Ok(())
    }

    /// Handles a retry, which returns the same lease in its current stage.
    fn retry_acquire(&mut self, entry: &mut Entry, seq: u64, body: u64, call: u64) -> Outcome {
        let lease = self.records.lease(seq)?;
        if lease.body != body {
            return Err(Refusal::IdempotencyConflict);
        }

        self.with_resource(entry, lease.resource, Legacy::Settles, |state, entry| {
            state.end_overdue(entry, seq)?;
            // The waiter may have been skipped until now.
            entry.settle_on_exit |= call != NO_CALL;
            Ok(state.attach(entry, seq, call)?)
        })?;

        let lease = self.records.lease(seq)?;
        match &lease.stage {
            LeaseStage::Waiting { .. } | LeaseStage::Held(_) => {
                self.lease_reply(seq, entry.now).map(Reply::Acquired)
            }
            LeaseStage::Ended(end) => Err(match (&end.state, end.refusal.as_deref()) {
                (LeaseState::TimedOut | LeaseState::Rejected, Some(refusal)) => {
                    self.refusal_view(lease, refusal, entry.now)
                }
                (state, _) => Refusal::LeaseEnded(*state),
            }),
        }
    }

    /// Decides whether an acquire is granted at once, queued or refused.
    fn admission(&self, id: u64, acquire: &Acquire, now: LogTime) -> Result<Admission, Refusal> {
        let (resource, level) = (self.records.resource(id)?, self.level());
        if let Some(refusal) = resource.impossible(&acquire.load) {
            return Err(refusal);
        }

        let queue = &resource.live.queue;
        let is_behind = queue.blocks(acquire.priority.get()) || !resource.live.deferred.is_empty();
        let turn = if !is_behind && resource.fits(&acquire.load, now, level) {
            Admission::Granted
        } else {
            let blocked =
                || blocked(resource, &acquire.load, acquire.priority.get(), None, now, level);
            if acquire.wait_ms.get().min(resource.spec.queue.max_wait_ms) == 0 {
                return Err(match resource.paused(now) {
                    Some(pause) => Refusal::Paused { retry_after_ms: pause.retry_after_ms() },
                    None => Refusal::LimitExceeded(blocked()),
                });
            }
            if queue.kept() >= u64::from(resource.spec.queue.max_waiting) {
                return Err(Refusal::QueueFull(blocked()));
            }
            Admission::Queued
        };
        if self.leases_live() >= caps::LEASES_LIVE_MAX {
            Err(Refusal::TooManyLeases)
        } else {
            Ok(turn)
        }
    }
}
