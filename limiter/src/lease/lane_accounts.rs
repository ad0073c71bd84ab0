//! Books the transitions of a lease to its lane: its queue, its virtual time and its counters.
//! Nothing here has any effect on a resource without lanes.

use crate::collections::queue::LaneQueue;
use crate::limit::gate::Origin;
use crate::limit::{Charge, Counter, Limit};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::spec::{ResourceSpec, Rule};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lanes::{LaneClock, LaneRecord, map_parts_mut, virtual_cost};
use crate::state::lease::{LeaseRecord, Share};
use crate::state::store::records::EditLease;
use crate::state::violation::InvariantViolation;

/// A correction of a lease's charge under one limit.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Correction {
    Debit(u64),
    /// Units that a release reports as unused.
    Unused(u64),
    /// The whole charge, which no client received.
    Undelivered,
}

/// A lease together with its lane, for editing.
struct EditLane<'a> {
    lease: &'a LeaseRecord,
    record: &'a mut LaneRecord,
    queue: &'a mut LaneQueue,
    held: &'a mut u64,
    spec: &'a ResourceSpec,
    clock: &'a LaneClock,
}

impl EditLane<'_> {
    /// Raises the lane's virtual time to its floor at the lease's priority, if it has one.
    fn activate(&mut self) {
        let priority = self.lease.priority;
        if let Some(floor) = self.clock.floor(self.queue, priority) {
            self.record.times.raise(priority, floor);
        }
    }

    /// Charges the lease to the lane's ceilings and reserves whose rule `applies`, and returns the
    /// charges of each kind. `is_reserved` is true for a grant from the reserve.
    fn charge_parts(
        &mut self,
        now: LogTime,
        is_reserved: bool,
        applies: fn(Rule) -> bool,
    ) -> (Box<[Charge]>, Box<[Charge]>) {
        let (spec, load) = (self.spec, &self.lease.load);
        let charge = |amounts, counters, caps_buckets: bool| -> Box<[Charge]> {
            let charges = map_parts_mut(spec, amounts, counters, |mut limit| {
                let mut cost = limit.cost(load);
                if caps_buckets && limit.is_bucket() {
                    cost = cost.min(limit.available(now));
                }
                applies(limit.spec.rule).then(|| limit.charge(cost, now))
            });
            charges.flatten().collect()
        };
        let settings = spec.lane(&self.record.name);
        let ceilings = charge(&settings.max, &mut self.record.ceilings, false);
        // What a lane takes beyond the bucket of its reserve is no debt of that bucket.
        (ceilings, charge(&settings.reserve, &mut self.record.reserves, !is_reserved))
    }

    /// Runs `change` on each ceiling and reserve, with the lease's charges of that kind.
    fn each_part(&mut self, mut change: impl FnMut(Limit<'_, &mut Counter>, &[Charge])) {
        let (settings, none) = (self.spec.lane(&self.record.name), Share::default());
        let share = self.lease.share.as_deref().unwrap_or(&none);
        for (amounts, counters, charges) in [
            (&settings.max, &mut self.record.ceilings, &share.ceilings),
            (&settings.reserve, &mut self.record.reserves, &share.reserves),
        ] {
            map_parts_mut(self.spec, amounts, counters, |limit| change(limit, charges))
                .for_each(drop);
        }
    }
}

impl State {
    /// The lane of a lease in one resource, which counts as changed.
    fn edit_lane(&mut self, id: ResourceId, seq: LeaseSeq) -> Option<EditLane<'_>> {
        self.records.resources.get(id)?.live.lanes.as_ref()?;
        let lane_id = self.lane_id(id, self.records.leases.get(seq)?.lane())?;
        let (resource, lane) =
            (self.records.resources.get_mut(id)?, self.records.lanes.get_mut(lane_id)?);
        let changed = &mut resource.live.lanes.as_mut()?.changed;
        changed.extend((changed.last() != Some(&lane_id)).then_some(lane_id));
        Some(EditLane {
            lease: self.records.leases.get(seq)?,
            record: self.records.changes.edit(lane_id.key(), &mut lane.record),
            queue: &mut lane.queue,
            held: &mut lane.held,
            spec: &resource.record.spec,
            clock: resource.record.lane_clock()?,
        })
    }

    pub(crate) fn join_lane(&mut self, id: ResourceId, seq: LeaseSeq) {
        if let Some(mut lane) = self.edit_lane(id, seq) {
            lane.activate();
            lane.queue.push(lane.lease.priority, seq, lane.lease.load.total());
        }
    }

    pub(crate) fn skip_in_lane(&mut self, id: ResourceId, seq: LeaseSeq, is_skipped: bool) {
        if let Some(mut lane) = self.edit_lane(id, seq) {
            lane.activate();
            lane.queue.set_skipped(lane.lease.priority, seq, is_skipped);
        }
    }

    /// Takes a live lease out of its lane, which frees the concurrency of a held one.
    pub(crate) fn leave_lane(&mut self, id: ResourceId, seq: LeaseSeq) {
        let Some(mut lane) = self.edit_lane(id, seq) else { return };
        let lease = lane.lease;
        if lease.is_held() {
            *lane.held = lane.held.saturating_sub(1);
            lane.each_part(|mut limit, _| limit.free(&lease.load));
        } else {
            lane.queue.remove(lease.priority, seq);
        }
    }

    /// Charges the lane of a lease that is about to be granted.
    pub(crate) fn charge_lane(
        &mut self,
        now: LogTime,
        id: ResourceId,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        let resource = self.records.resource(id)?;
        if resource.live.lanes.is_none() {
            return Ok(());
        }
        let missing = || InvariantViolation::new("the lane of a lease is missing");
        let lease = self.records.lease(seq)?;
        let (lane, request) = (
            self.lane(id, lease.lane()).ok_or_else(missing)?,
            lease.request_with(seq, &lease.load),
        );
        debug_assert!(
            lease.is_fast || lane.ceiling_fit(&resource.spec, &lease.load).is_by(now),
            "a ceiling is exceeded"
        );
        let is_reserved = self.reserved_fit(resource, lane, request, now).is_by(now);
        let (turn, is_next) = Self::turn_of(resource, lane, request);

        let mut lane = self.edit_lane(id, seq).ok_or_else(missing)?;
        lane.queue.remove(lane.lease.priority, seq);
        *lane.held += 1;
        let (ceilings, reserves) = lane.charge_parts(now, is_reserved, |_| true);

        // A fast grant takes virtual time even if it overtook a waiter.
        let is_out_of_turn = !is_next && !lane.lease.is_fast;
        if !is_out_of_turn {
            lane.record.times.set(turn.priority, turn.finish);
        }
        if is_next && let Some(clock) = self.records.edit_resource(id)?.lane_clock_mut() {
            // A refund, a cancellation or a new weight can put a turn behind the resource's time.
            clock.times.raise(turn.priority, turn.finish);
        }
        if is_out_of_turn || !ceilings.is_empty() || !reserves.is_empty() {
            let EditLease { lease, changes, .. } = self.records.lease_mut(seq)?;
            changes.edit(seq.key(), lease).edit_share(|share| {
                (share.ceilings, share.reserves, share.is_out_of_turn) =
                    (ceilings, reserves, is_out_of_turn);
            });
        }
        Ok(())
    }

    /// Charges the rates of a deferred lease to its lane again.
    pub(crate) fn recharge_lane(
        &mut self,
        now: LogTime,
        id: ResourceId,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        let Some(mut lane) = self.edit_lane(id, seq) else { return Ok(()) };
        let (ceilings, reserves) = lane.charge_parts(now, false, |rule| rule.is_rate());

        let EditLease { lease, changes, .. } = self.records.lease_mut(seq)?;
        let lease = changes.edit(seq.key(), lease);
        lease.edit_share(|share| (share.ceilings, share.reserves) = (ceilings, reserves));
        Ok(())
    }

    /// Applies corrections, by the id of their limit's counter, to the lane of a lease.
    pub(crate) fn correct_lane(
        &mut self,
        now: LogTime,
        id: ResourceId,
        seq: LeaseSeq,
        of: impl Fn(u32) -> Option<Correction>,
    ) {
        let Some(mut lane) = self.edit_lane(id, seq) else { return };
        lane.each_part(|mut limit, charges| {
            match (of(limit.counter.id), limit.charge_in(charges)) {
                (Some(Correction::Debit(units)), _) => _ = limit.debit(units, now),
                (Some(Correction::Unused(units)), Some(charge)) => {
                    limit.refund_unused(charge, units.min(charge.amount), Origin::default(), now);
                }
                (Some(Correction::Undelivered), Some(charge)) => {
                    _ = limit.refund(charge, charge.amount, Origin::default(), now)
                }
                (None, _) | (_, None) => {}
            }
        });
    }

    /// Corrects the virtual time of a lease's lane from one scalar usage to another.
    pub(crate) fn correct_virtual_time(
        &mut self,
        id: ResourceId,
        seq: LeaseSeq,
        before: u64,
        after: u64,
    ) {
        let Some(EditLane { lease, record, spec, clock, .. }) = self.edit_lane(id, seq) else {
            return;
        };
        if after == before
            || (after < before && lease.share.as_ref().is_some_and(|share| share.is_out_of_turn))
        {
            return;
        }
        let cost = |load| virtual_cost(load, spec.lane(&record.name).weight);
        let time =
            record.times.find(lease.priority).unwrap_or_else(|| clock.times.get(lease.priority));
        let time = time.saturating_add(cost(after)).saturating_sub(cost(before));
        record.times.set(lease.priority, time);
        record.idle_until = None;
    }
}
