//! Advances a resource: ends overdue leases, rejects impossible waiters and grants those that fit.
//! The work is bounded, and later entries continue what is left over.

use crate::model::event::EventKind;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::outcome::Refusal;
use crate::state::lease::{OutageRole, Presence};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Advances a resource, if it exists. Returns the steps left. The caller reschedules it.
    pub(crate) fn advance(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        steps: usize,
    ) -> Result<usize, InvariantViolation> {
        let Some(resource) = self.records.resources.get(id) else { return Ok(steps) };
        let (mut left, is_shared) = (steps, resource.sharing.is_some());
        if resource.deleted {
            left = self.drain_deleted(entry, id, left)?;
        } else if !resource.live.queue.is_empty()
            || !resource.live.deferred.is_empty()
            || resource.is_due(entry.now)
        {
            self.end_pause(entry, id);
            left = self.expire(entry, id, left)?;
            left = self.sweep_lanes(entry.now, id, left)?;
            left = self.sweep(entry, id, left)?;
            left = self.recharge_deferred(entry, id, left)?;
            left = self.grant_queue(entry, id, left)?;
        }
        if is_shared {
            self.finish_lanes(entry.now, id)?;
            self.schedule_eviction(entry.now, id)?;
        }
        Ok(left)
    }

    /// Reports the end of a pause that has run out.
    fn end_pause(&mut self, entry: &mut Entry, id: ResourceId) {
        if let Some(resource) = self.records.resources.get_mut(id)
            && resource.resumes_at().is_some_and(|at| at <= entry.now)
        {
            let record = self.records.changes.edit(id.key(), &mut resource.record);
            let pause = record.pause.get_or_insert_default();
            (pause.is_active, pause.reason) = (false, None);
            entry.emit(resource, EventKind::Resumed);
        }
    }

    fn expire(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        mut steps: usize,
    ) -> Result<usize, InvariantViolation> {
        while steps > 0 {
            let first = self.records.resource(id)?.live.timers.first().copied();
            let Some((_, seq)) = first.filter(|(at, _)| *at <= entry.now) else { break };
            steps -= 1;
            if !self.end_overdue(entry, seq)? {
                return Err(InvariantViolation::new(
                    "a fired timer belongs to a lease that is not overdue",
                ));
            }
        }
        Ok(steps)
    }

    /// Continues the search for waiters that a change of the limits has made impossible.
    fn sweep(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        mut steps: usize,
    ) -> Result<usize, InvariantViolation> {
        while steps > 0 {
            let Some(resource) = self.records.resources.get_mut(id) else { break };
            let Some((priority, seq)) = resource.sweep.as_deref().copied() else { break };
            let next = resource.live.queue.at_or_after(priority, seq);
            debug_assert!(
                next.is_none_or(|next| next >= (priority, seq)),
                "a sweep only moves forward"
            );
            let cursor = next.map(|(priority, seq)| (priority, seq.next()));
            self.records.changes.edit(id.key(), &mut resource.record).sweep = cursor.map(Box::new);
            steps -= 1;

            let Some((_, seq)) = next else { break };
            self.reject_if_impossible(entry, seq, id)?;
        }
        Ok(steps)
    }

    /// Rejects a waiter of a resource that can never grant its load.
    pub(crate) fn reject_if_impossible(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        let (lease, resource) = (self.records.lease(seq)?, self.records.resource(id)?);
        let load = lease.load_in(&resource.spec);
        let refusal = resource.never_admits(lease.lane(), &load, self.level());
        refusal.map_or(Ok(()), |refusal| self.reject(entry, seq, id, refusal))
    }

    /// Grants waiters from the head of the queue while they fit, or rejects them if a budget does.
    fn grant_queue(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        mut steps: usize,
    ) -> Result<usize, InvariantViolation> {
        while steps > 0 {
            steps = self.refresh_lanes(entry.now, id, steps)?;
            let resource = self.records.resource(id)?;
            let head = Self::head(resource);
            // A head without a lease is a defect, which `next_waiter` would hide.
            head.map(|head| self.records.lease(head)).transpose()?;
            let next =
                head.and_then(|head| self.next_waiter(resource.with_id(id), head, entry.now));
            let bypasser = match next {
                Some((_, true)) => None,
                Some((_, false)) | None => self.next_bypasser(resource.with_id(id), entry.now),
            };
            let next = bypasser.map(|seq| (seq, true)).or(next).filter(|_| steps > 0);
            let Some((seq, fits)) = next else { break };
            let lease = self.records.lease(seq)?;
            if lease.client.presence == Presence::Detached && resource.spec.queue.claim_ms == 0 {
                self.skip_waiter(seq)?;
                steps -= 1;
                continue;
            }
            if !fits {
                if self.note_blocker(entry.now, id) {
                    continue;
                }
                break;
            }
            if bypasser.is_some()
                && self.has_healthier(resource, &lease.places(), Some(lease), entry.now)
            {
                self.avoid(seq, id)?;
                steps -= 1;
                continue;
            }
            match resource.spec.is_billed().then(|| self.quote_waiter(entry, id, seq)).transpose() {
                Ok(quote) => {
                    self.leave_pool(entry, seq, id)?;
                    if bypasser.is_some() {
                        self.records.edit_lease(seq)?.outage = OutageRole::Bypassed;
                    }
                    self.grant(entry, id, seq, quote)?;
                }
                Err(Refusal::Internal(_)) => {
                    return Err(InvariantViolation::new(
                        "the budgets of a waiter cannot be checked",
                    ));
                }
                Err(refusal) => self.reject(entry, seq, id, refusal)?,
            }
            steps -= 1;
        }

        Ok(steps)
    }

    /// Rejects the waiters of a deleted resource, drops its held leases, and finally removes it.
    fn drain_deleted(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        mut steps: usize,
    ) -> Result<usize, InvariantViolation> {
        while steps > 0 {
            let resource = self.records.resource(id)?;
            if let Some(seq) = resource.live.queue.any() {
                self.reject(entry, seq, id, Refusal::ResourceDeleted)?;
            } else if let Some(seq) = resource.live.held.first().copied() {
                self.drop_held(seq)?;
            } else if let Some(lane) =
                resource.live.lanes.as_ref().and_then(|lanes| lanes.all.first())
            {
                self.remove_lane(*lane);
            } else {
                self.remove_resource(id);
                return Ok(steps);
            }
            steps -= 1;
        }
        Ok(steps)
    }

    pub(crate) fn remove_resource(&mut self, id: ResourceId) {
        if let Some(resource) = self.records.resources.remove(id) {
            debug_assert!(
                resource.live.timers.is_empty(),
                "a resource is removed after its leases"
            );
            resource.due().map(|at| self.indexes.due.remove(&(at, id)));
            self.indexes.left_over.remove(&id);
            self.indexes.awaiting_reset.remove(&id);
            self.records.changes.remove(id.key(), resource.record);
        }
    }
}
