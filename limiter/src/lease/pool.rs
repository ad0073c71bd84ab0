//! The places of a waiter. An ordinary waiter has one. The lease of a pool has one in the queue of
//! each of its resources, under the same number, and leaves the others when one grants it.

use crate::lease::transitions::Ending;
use crate::model::event::EventKind;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::outcome::{LeaseState, Refusal};
use crate::state::store::records::EditLease;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Rejects a waiter of one resource. A pool's lease keeps waiting in its other queues.
    pub(crate) fn reject(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        id: ResourceId,
        refusal: Refusal,
    ) -> Result<(), InvariantViolation> {
        if self.records.lease(seq)?.others().is_empty() {
            self.end(entry, seq, Ending::refused(LeaseState::Rejected, refusal))
        } else {
            self.withdraw(entry, seq, id)
        }
    }

    /// Makes a pool's lease an ordinary waiter of one of its resources.
    pub(crate) fn leave_pool(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        kept: ResourceId,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let Some(ttl_ms) = lease.pool().map(|pool| pool.ttl_ms) else { return Ok(()) };
        for id in lease.places().into_iter().filter(|id| *id != kept) {
            self.withdraw(entry, seq, id)?;
        }
        self.touch(kept);

        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let lease = changes.edit(seq.key(), lease);
        lease.load = resource.spec.spell(&lease.load);
        lease.ttl_ms = resource.spec.lease.ttl_ms(ttl_ms);
        lease.edit_share(|share| (share.pool, share.avoided) = (None, Vec::new()));
        Ok(())
    }

    /// Takes a pool's lease out of one queue, which must not be its last.
    fn withdraw(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        let mut others: Vec<ResourceId> = self.records.lease(seq)?.places().into_vec();
        others.retain(|other| *other != id);
        if others.is_empty() {
            return Err(InvariantViolation::new("a waiter leaves its last queue"));
        }
        let first = others.remove(0);
        let first_name = self.records.resource(first)?.name.clone();
        self.records.resource_mut(first)?.live.queue.unmark_duplicate(seq);
        self.leave_lane(id, seq);
        self.touch(id);

        let EditLease { lease, resource, changes, .. } = self.records.place_mut(seq, Some(id))?;
        resource.live.queue.remove(lease.priority, seq);
        lease.timer().map(|at| resource.live.timers.remove(&(at, seq)));
        resource.live.shrink();
        let withdrawn = EventKind::Withdrawn { lease: lease.id(seq) };
        entry.emit_in(resource, lease.named_lane(), withdrawn);

        let lease = changes.edit(seq.key(), lease);
        (lease.resource, lease.resource_name) = (first, first_name);
        lease.edit_share(|share| share.pool.get_or_insert_default().others = others);
        Ok(())
    }

    /// Keeps a pool's lease from bypassing the queue of one resource. It still waits there.
    pub(crate) fn avoid(
        &mut self,
        seq: LeaseSeq,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        let EditLease { lease, resource, changes, .. } = self.records.place_mut(seq, Some(id))?;
        if let Some(flagged) = &mut resource.live.queue.flagged {
            flagged.remove(lease.priority, seq);
        }
        changes
            .edit(seq.key(), lease)
            .edit_share(|share| share.avoided.push(resource.name.clone()));
        Ok(())
    }

    /// Skips a waiter in all its queues, or stops doing so.
    pub(crate) fn set_skipped(
        &mut self,
        seq: LeaseSeq,
        is_skipped: bool,
    ) -> Result<(), InvariantViolation> {
        for id in self.records.lease(seq)?.places() {
            self.skip_in_lane(id, seq, is_skipped);
            let EditLease { lease, resource, .. } = self.records.place_mut(seq, Some(id))?;
            debug_assert!(lease.is_waiting(), "only a waiting lease can be skipped");
            if is_skipped {
                resource.live.queue.skip(lease.priority, seq);
            } else {
                resource.live.queue.unskip(lease.priority, seq);
            }
            if lease.pool().is_some() {
                self.touch(id);
            }
        }
        Ok(())
    }
}
