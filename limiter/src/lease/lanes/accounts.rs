//! Books the transitions of a lease to its lane: its queue and its counters.
//! Nothing here has any effect on a resource without lanes.

use crate::collections::queue::LaneQueue;
use crate::lease::lanes::level_4;
use crate::lease::lanes::turns::Entitlement;
use crate::limit::gate::Origin;
use crate::limit::{Charge, Counter, Limit};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::spec::Rule;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lanes::parts::PartSizes;
use crate::state::lanes::standing::{Measure, UsageRatio};
use crate::state::lanes::{LaneClock, LaneRecord};
use crate::state::lease::{LeaseRecord, Share};
use crate::state::resource::Resource;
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
pub(super) struct EditLane<'a> {
    pub lease: &'a LeaseRecord,
    pub record: &'a mut LaneRecord,
    queue: &'a mut LaneQueue,
    held: &'a mut u64,
    pub resource: &'a Resource,
    pub clock: &'a LaneClock,
    /// True if another lane competes.
    pub has_rival: bool,
    now: LogTime,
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
        let (load, mut ceilings, mut reserves) = (&self.lease.load, Vec::new(), Vec::new());
        self.each_part(|mut limit, is_ceiling| {
            let mut cost = limit.cost(load);
            // What a lane takes beyond the bucket of its reserve is no debt of that bucket.
            if !is_ceiling && !is_reserved && limit.is_bucket() {
                cost = cost.min(limit.available(now));
            }
            let charges = if is_ceiling { &mut ceilings } else { &mut reserves };
            charges.extend(applies(limit.spec.rule).then(|| limit.charge(cost, now)));
            0
        });
        (ceilings.into(), reserves.into())
    }

    /// Runs `change` on each part, and tells it whether that is a ceiling. It returns the units of a
    /// refund that the part could not hold.
    fn each_part(&mut self, mut change: impl FnMut(Limit<'_, &mut Counter>, bool) -> u64) {
        let LaneRecord { name, ceilings, reserves, standing, .. } = &mut *self.record;
        let Some(standing) = standing else {
            let (spec, settings) = (&self.resource.spec, self.resource.spec.lane(name));
            for (amounts, counters, is_ceiling) in
                [(&settings.max, ceilings, true), (&settings.reserve, reserves, false)]
            {
                level_4::map_parts(spec, amounts, counters, |limit| change(limit, is_ceiling))
                    .for_each(drop);
            }
            return;
        };
        let sizes = PartSizes::new(self.resource, &standing.parts);
        for part in &mut standing.parts {
            let Some((name, spec)) = sizes.spec(part) else { continue };
            let is_ceiling = part.is_ceiling();
            let surplus = change(
                Limit { name, spec: &spec, counter: &mut part.counter, reserved: 0 },
                is_ceiling,
            );
            if part.banks() {
                part.correct_bank(spec.rule, surplus, self.now);
            }
        }
    }

    /// Banks the refill that the parts could not hold since the last edit, if the lane has waited.
    fn bank_refills(&mut self, has_waited: bool) {
        let standing = self.record.standing.as_mut();
        let Some(standing) = standing.filter(|own| own.parts.iter().any(|part| part.banks()))
        else {
            return;
        };
        let since = std::mem::replace(&mut standing.banked_at, self.now);
        let sizes = PartSizes::new(self.resource, &standing.parts);
        for part in standing.parts.iter_mut().filter(|part| part.banks()) {
            if let Some((_, spec)) = sizes.spec(part) {
                part.bank_refill(spec.rule, has_waited.then_some(since), self.now);
            }
        }
    }
}

impl State {
    /// The lane of a lease in one resource, which counts as changed.
    pub(super) fn edit_lane(&mut self, id: ResourceId, seq: LeaseSeq) -> Option<EditLane<'_>> {
        self.records.resources.get(id)?.live.lanes.as_ref()?;
        let (lane_id, now) = (self.lane_id(id, self.records.leases.get(seq)?.lane())?, self.now());
        self.catch_up_lane(lane_id, None);
        let (resource, lane) =
            (self.records.resources.get_mut(id)?, self.records.lanes.get_mut(lane_id)?);
        let order = resource.live.lanes.as_mut()?;
        let is_new = order.changed.last() != Some(&lane_id);
        order.changed.extend(is_new.then_some(lane_id));
        let (has_rival, has_waited, resource) =
            (order.has_rival(lane_id), lane.waits(), &*resource);
        let mut lane = EditLane {
            lease: self.records.leases.get(seq)?,
            record: self.records.changes.edit(lane_id.key(), &mut lane.record),
            queue: &mut lane.queue,
            held: &mut lane.held,
            resource,
            clock: resource.lane_clock()?,
            has_rival,
            now,
        };
        lane.bank_refills(has_waited);
        Some(lane)
    }

    /// Updates the sums over the reserves after the counters of a lease's lane have changed.
    fn recount_lane(&mut self, id: ResourceId, seq: LeaseSeq) -> Option<()> {
        let (reserves, name) =
            (self.records.resources.get(id)?.reserves()?, self.records.leases.get(seq)?.lane());
        reserves.position(name)?;
        self.recount_reserves(id, &name.clone(), self.lane_id(id, name)?)
    }

    /// Lists a held lease as deferred, or no longer. A correction or a charge of its lane goes with it.
    pub(crate) fn defer_in_lane(
        &mut self,
        id: ResourceId,
        seq: LeaseSeq,
        is_deferred: bool,
    ) -> Option<bool> {
        let lane = self.lane_id(id, self.records.leases.get(seq)?.lane())?;
        let deferred = &mut self.records.lanes.get_mut(lane)?.deferred;
        Some(if is_deferred { deferred.insert(seq) } else { deferred.remove(&seq) })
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
            lane.each_part(|mut limit, _| {
                limit.free(&lease.load);
                0
            });
            if lease.is_deferred() {
                self.defer_in_lane(id, seq, false);
            }
            self.recount_lane(id, seq);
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
            lease.is_fast
                || resource
                    .ceiling_fit(&resource.parts(lane, now, self.level()), &lease.load, false)
                    .is_by(now),
            "a ceiling is exceeded"
        );
        let is_reserved = self.reserved_fit(resource.with_id(id), lane, request, now).is_by(now);
        let (turn, is_next) = Self::turn_of(resource, lane, request);
        let (head, weight) =
            (resource.head_stride(lane, request), resource.spec.lane(&lane.name).weight);

        let mut lane = self.edit_lane(id, seq).ok_or_else(missing)?;
        lane.queue.remove(lane.lease.priority, seq);
        *lane.held += 1;
        let (ceilings, reserves) = lane.charge_parts(now, is_reserved, |_| true);

        let entitlement = match (is_next, lane.lease.is_fast) {
            (true, _) => Entitlement::Turn,
            (false, true) => Entitlement::Block,
            (false, false) => Entitlement::Reserve,
        };
        // At level 4, a grant from a reserve takes no virtual time.
        let is_out_of_turn = head.is_none() && entitlement == Entitlement::Reserve;
        let earns_no_credit = is_out_of_turn || (head.is_some() && !lane.has_rival);
        let load = lane.lease.load.clone();
        match head {
            Some(head) => lane.take_turn(turn, head, entitlement),
            None if is_out_of_turn => {}
            None => lane.record.times.set(turn.priority, turn.finish),
        }
        if is_next && let Some(clock) = self.records.edit_resource(id)?.lane_clock_mut() {
            // A ceiling, a cancellation or a new weight can put a turn behind the resource's time.
            let is_ahead = turn.finish > clock.times.get(turn.priority);
            clock.times.raise(turn.priority, turn.finish);
            if let (true, Some(fairness), Some(head)) = (is_ahead, &mut clock.fairness, head) {
                fairness.last_turn = head.ratio.of(head.stride) / u128::from(weight.max(1));
            }
        }
        self.recount_lane(id, seq);
        self.edit_binding(id, |binding, resource| {
            binding.note_grant(&load, resource.limits());
        });

        let paid = head.map(|head| (head.measure, head.ratio));
        let paid = paid.filter(|paid| *paid != (Measure::Report, UsageRatio::FULL));
        if earns_no_credit || paid.is_some() || !ceilings.is_empty() || !reserves.is_empty() {
            let EditLease { lease, changes, .. } = self.records.lease_mut(seq)?;
            changes.edit(seq.key(), lease).edit_share(|share| {
                (share.ceilings, share.reserves) = (ceilings, reserves);
                (share.earns_no_credit, share.paid) = (earns_no_credit, paid);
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
        self.recount_lane(id, seq);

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
        let level = self.level();
        let Some(mut lane) = self.edit_lane(id, seq) else { return };
        let (lease, none, is_level_4) =
            (lane.lease, Share::default(), lane.resource.has_level_4_lanes());
        let share = lease.share.as_deref().unwrap_or(&none);
        lane.each_part(|mut limit, is_ceiling| {
            let charges = if is_ceiling { &share.ceilings } else { &share.reserves };
            match (of(limit.counter.id), limit.charge_in(charges)) {
                (Some(Correction::Debit(units)), _) => _ = limit.debit(units, now, level),
                (Some(Correction::Unused(units)), Some(charge)) => {
                    // A reserve that was charged only a part of the load keeps what was used.
                    let uncharged = limit.cost(&lease.load).saturating_sub(charge.amount);
                    let units = if is_level_4 { units } else { units.saturating_sub(uncharged) };
                    return limit
                        .refund_unused(charge, units.min(charge.amount), Origin::default(), now)
                        .1;
                }
                (Some(Correction::Undelivered), Some(charge)) => {
                    _ = limit.refund(charge, charge.amount, Origin::default(), now)
                }
                (None, _) | (_, None) => {}
            }
            0
        });
        self.recount_lane(id, seq);
    }
}
