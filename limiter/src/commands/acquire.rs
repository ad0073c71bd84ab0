//! The acquire command, which is granted, queued or refused.

use crate::collections::hash::hash_of;
use crate::lease::access::Legacy;
use crate::model::command::{Acquire, NO_CALL};
use crate::model::event::{EventKind, Rejection};
use crate::model::load::Load;
use crate::model::outcome::{LeaseState, Outcome, Refusal, Reply};
use crate::model::time::LogTime;
use crate::state::indexes::Retained;
use crate::state::lease::{DEFAULT_LANE, LeaseStage};
use crate::state::request::{NEW, Request};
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
        acquire.lane.take_if(|lane| lane.is_default());
        let body = hash_of(&acquire);
        match self.find_retry(entry, &acquire.request)? {
            Some(Retained::Lease(seq)) => return self.retry_acquire(entry, seq, body, call),
            Some(Retained::Change(_)) => return Err(Refusal::IdempotencyConflict),
            None => {}
        }

        let seq = if acquire.alternatives.is_empty() {
            let id = self.resolve_or_instantiate(entry, &acquire.resource)?;
            acquire.load = self.load_for(id, &acquire)?;
            self.with_resource(entry, id, Legacy::Settles, |state, entry| {
                match state.admission(id, &acquire, &acquire.load, entry.now) {
                    Ok(turn) => Ok(state.accept(entry, (id, None), turn, acquire, (body, call))?),
                    Err(refusal) => Err(state.refuse(entry, id, &acquire, refusal)?),
                }
            })?
        } else {
            self.acquire_any(entry, acquire, (body, call))?
        };
        self.lease_reply(seq, entry.now).map(Reply::Acquired)
    }

    /// Decides an acquire of a pool: the first resource that can grant it does, and otherwise it
    /// waits wherever it may.
    fn acquire_any(
        &mut self,
        entry: &mut Entry,
        mut acquire: Acquire,
        attempt: (u64, u64),
    ) -> Result<u64, Refusal> {
        let mut ids = Vec::new();
        for name in acquire.members() {
            let id = match self.resolve_or_instantiate(entry, name) {
                Err(Refusal::ResourceNotFound) => Err(Refusal::MemberNotFound(name.clone())),
                found => found,
            }?;
            self.touch(id);
            ids.push(id);
        }
        entry.work_left = self.settle_touched(entry, entry.work_left);
        ids.iter().for_each(|id| self.touch(*id));

        let (mut places, mut refusals) = (Vec::new(), Vec::new());
        for id in ids {
            let load = self.load_for(id, &acquire)?;
            match self.admission(id, &acquire, &load, entry.now) {
                Ok(Admission::Granted) => {
                    acquire.load = load;
                    return Ok(self.accept(
                        entry,
                        (id, None),
                        Admission::Granted,
                        acquire,
                        attempt,
                    )?);
                }
                Ok(Admission::Queued) => places.push(id),
                Err(refusal) => refusals.push((id, refusal)),
            }
        }
        if let Some((id, others)) = places.split_first() {
            let places = (*id, Some(others.to_vec()));
            let seq = self.accept(entry, places, Admission::Queued, acquire, attempt)?;
            entry.work_left = self.settle_touched(entry, entry.work_left);
            return Ok(seq);
        }
        let soonest = refusals.into_iter().min_by_key(|(_, refusal)| retry_after_ms(refusal));
        let (id, refusal) = soonest.ok_or_else(|| InvariantViolation::new("a pool is empty"))?;
        Err(self.refuse(entry, id, &acquire, refusal)?)
    }

    /// The load of an acquire as a resource spells it.
    fn load_for(&self, id: u64, acquire: &Acquire) -> Result<Load, InvariantViolation> {
        if !self.level().aliases_dimensions() || matches!(acquire.load, Load::Scalar(_)) {
            return Ok(acquire.load.clone());
        }
        let spec = &self.records.resource(id)?.spec;
        Ok(acquire.load.aliased(|name| spec.counts(name)))
    }

    /// Creates the lease of an acquire, and grants or enqueues it.
    fn accept(
        &mut self,
        entry: &mut Entry,
        (id, others): (u64, Option<Vec<u64>>),
        turn: Admission,
        acquire: Acquire,
        (body, call): (u64, u64),
    ) -> Result<u64, InvariantViolation> {
        let resource = self.records.resource(id)?;
        if self.level().counts_all_usage() && resource.spec.ignores(&acquire.load) {
            entry.emit(resource, EventKind::UsageWarning);
        }
        let seq = self.admit(entry, id, acquire, body, call, others)?;
        match turn {
            Admission::Granted => self.grant(entry, id, seq)?,
            Admission::Queued => self.enqueue(entry, seq)?,
        }
        Ok(seq)
    }

    /// Reports a refusal as an event, and returns it.
    fn refuse(
        &self,
        entry: &mut Entry,
        id: u64,
        acquire: &Acquire,
        refusal: Refusal,
    ) -> Result<Refusal, InvariantViolation> {
        if let Some(rejection) = Rejection::of(&refusal) {
            let (load, priority) = (acquire.load.total(), acquire.priority.get());
            let refused = EventKind::Refused { load, priority, rejection };
            entry.emit_in(self.records.resource(id)?, acquire.lane.as_ref(), refused);
        }
        Ok(refusal)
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

    /// Decides whether one resource grants an acquire at once, queues it or refuses it.
    fn admission(
        &mut self,
        id: u64,
        acquire: &Acquire,
        load: &Load,
        now: LogTime,
    ) -> Result<Admission, Refusal> {
        let lane = acquire.lane.as_ref().unwrap_or(&DEFAULT_LANE);
        if let Some(refusal) = self.records.resource(id)?.impossible_in(lane, load) {
            return Err(refusal);
        }
        self.open_lane(now, id, lane)?;

        let resource = self.records.resource(id)?;
        let request = Request { load, priority: acquire.priority.get(), lane, seq: NEW };
        let turn = if self.admits(id, resource, request, now) {
            Admission::Granted
        } else {
            let blocked = || self.blocked(id, resource, request, now);
            if acquire.wait_ms.get().min(resource.spec.queue.max_wait_ms) == 0 {
                return Err(match resource.paused(now) {
                    Some(pause) => Refusal::Paused { retry_after_ms: pause.retry_after_ms() },
                    None => Refusal::LimitExceeded(blocked()),
                });
            }
            if resource.live.queue.kept() >= u64::from(resource.spec.queue.max_waiting) {
                return Err(Refusal::QueueFull(blocked()));
            }
            let is_full =
                |max| self.lane(id, lane).is_some_and(|lane| lane.queue.kept() >= u64::from(max));
            if resource.spec.lane(lane).max_waiting.is_some_and(is_full) {
                return Err(Refusal::LaneQueueFull { lane: lane.clone(), blocked: blocked() });
            }
            Admission::Queued
        };
        if self.lease_space() == 0 { Err(Refusal::TooManyLeases) } else { Ok(turn) }
    }
}

/// The suggested delay of a refusal, or the maximum if a retry would not help.
#[expect(clippy::wildcard_enum_match_arm, reason = "few refusals have a delay")]
fn retry_after_ms(refusal: &Refusal) -> u64 {
    match refusal {
        Refusal::LimitExceeded(blocked)
        | Refusal::QueueFull(blocked)
        | Refusal::LaneQueueFull { blocked, .. } => blocked.retry_after_ms,
        Refusal::Paused { retry_after_ms } => *retry_after_ms,
        _ => u64::MAX,
    }
}
