//! Moves the rate charges of a late grant to the time of its delivery.
//!
//! Grants made during a stall reach their clients together, which would exceed the limits as the
//! provider sees them. A late lease is therefore *deferred*: its rate charges are refunded, and it
//! is charged again, ahead of the queue, as soon as they fit. While its lane's ceiling holds it back,
//! it delays only that lane.
//!
//! A retry does not prove that the first response was lost, so a client may already be using the
//! lease. It therefore keeps its slots, its fencing token and at least its deadline. If it is
//! extended, released or expires while deferred, the refund is taken back. The charges to its lane
//! move along with those to the limits.

use crate::lease::lanes::accounts::Correction;
use crate::model::event::EventKind;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::lease_id::LeaseId;
use crate::state::lease::{Deferral, LeaseStage};
use crate::state::store::records::EditLease;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Defers a held lease if it is late.
    pub(crate) fn defer_if_late(
        &mut self,
        entry: &mut Entry,
        id: LeaseId,
    ) -> Result<(), InvariantViolation> {
        let (seq, now) = (id.number(), entry.now);
        let lease = self.records.lease(seq)?;
        let LeaseStage::Held(holding) = &lease.stage else { return Ok(()) };
        if lease.is_deferred() || !self.grant_view(lease, holding, now).is_late() {
            return Ok(());
        }

        let (deadline, origin, place) = (holding.deadline, lease.origin(), lease.resource);
        self.correct_lane(now, place, seq, |_| Some(Correction::Undelivered));
        self.defer_in_lane(place, seq, true);
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let lease = changes.edit(seq.key(), lease);
        let LeaseStage::Held(holding) = &mut lease.stage else { return Ok(()) };
        let mut deferral = Deferral { ttl_left_us: deadline.since_us(now), refunded: [].into() };
        let mut refunded = Vec::new();
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        for mut limit in record.limits_mut() {
            let Some(charge) = limit.charge_in(&holding.charges) else { continue };
            let units = limit.refund(charge, charge.amount, origin, now);
            deferral.refunded.insert(charge.id, units);
            limit.list(units, &mut refunded);
        }
        holding.charges.iter_mut().for_each(|charge| charge.close());
        lease.edit_share(|share| (share.ceilings, share.reserves) = Default::default());
        lease.progress.get_or_insert_default().deferral = Some(deferral);
        resource.live.deferred.insert(seq);
        entry.emit(resource, EventKind::Deferred { lease: id, refunded });

        let waits_until = now.after_ms(resource.spec.queue.max_wait_ms);
        self.set_deadline(now, seq, deadline.max(waits_until))
    }

    /// Recharges deferred leases in order while they fit. Returns the steps left.
    pub(crate) fn recharge_deferred(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        mut steps: usize,
    ) -> Result<usize, InvariantViolation> {
        while steps > 0 {
            let resource = self.records.resource(id)?;
            if !resource.has_level_4_lanes() && !resource.live.deferred.is_empty() {
                steps = self.refresh_lanes(entry.now, id, steps)?;
            }
            let resource = self.records.resource(id)?;
            let Some(seq) = resource.first_deferred().filter(|_| steps > 0) else { break };
            if self.recharge_at(seq, entry.now).is_none_or(|at| at > entry.now) {
                break;
            }
            let lease = self.records.lease(seq)?;
            if resource.impossible_in(lease.lane(), &lease.load).is_some() {
                self.abort_deferral(entry, seq)?;
            } else {
                self.charge_again(entry, seq)?;
                self.recharge_lane(entry.now, id, seq)?;
            }
            steps -= 1;
        }
        Ok(steps)
    }

    fn charge_again(&mut self, entry: &mut Entry, seq: LeaseSeq) -> Result<(), InvariantViolation> {
        let needs_claim =
            self.level().claims_queued_grants() && self.records.lease(seq)?.is_undelivered();
        self.take_deferral(entry, seq)?;
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let lease = changes.edit(seq.key(), lease);
        let LeaseStage::Held(holding) = &mut lease.stage else {
            return Err(InvariantViolation::new("a deferred lease is not held"));
        };
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        let charges = record.limits_mut().filter_map(|mut limit| {
            if limit.spec.rule.is_rate() {
                Some(limit.charge(limit.cost(&lease.load), entry.now))
            } else {
                limit.charge_in(&holding.charges).cloned()
            }
        });
        holding.charges = charges.collect();
        // Its client may be between two polls, like that of a grant from the queue.
        if needs_claim && record.spec.charges_outlast(lease.ttl_ms) {
            lease.client.claim_until.get_or_insert(holding.deadline);
        }
        lease.progress.get_or_insert_default().recharged_at = Some(entry.now);
        entry.emit(resource, EventKind::Recharged { lease: lease.id(seq) });
        Ok(())
    }

    /// Ends the deferral of a lease, if any, by debiting what was refunded.
    pub(crate) fn abort_deferral(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        let Some(deferral) = self.take_deferral(entry, seq)? else { return Ok(()) };
        let level = self.level();
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        let (mut debited, mut of_lane) = (Vec::new(), deferral.refunded.clone());
        for mut limit in record.limits_mut() {
            let refunded = deferral.refunded.get(&limit.counter.id).copied().unwrap_or(0);
            let units = limit.debit(refunded, entry.now, level);
            // The meters gave back the whole charge, even if a bucket had drained.
            let drained = limit.cost(&lease.load).saturating_sub(refunded);
            limit.counter.gate.iter_mut().for_each(|gate| gate.debit_meters(drained, entry.now));
            // So did the lane's parts of a metered limit, which are windows too.
            if limit.counter.gate.as_ref().is_some_and(|gate| gate.is_metered()) {
                of_lane.entry(limit.counter.id).and_modify(|units| *units += drained);
            }
            limit.list(units, &mut debited);
        }
        entry.emit(resource, EventKind::Debited { lease: lease.id(seq), debited });
        let id = lease.resource;
        self.correct_lane(entry.now, id, seq, |limit| {
            of_lane.get(&limit).copied().map(Correction::Debit)
        });
        Ok(())
    }

    /// Takes a lease out of the deferred set, counts the attempt, and restarts its TTL.
    fn take_deferral(
        &mut self,
        entry: &Entry,
        seq: LeaseSeq,
    ) -> Result<Option<Deferral>, InvariantViolation> {
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        if !lease.is_deferred() {
            return Ok(None);
        }
        resource.live.deferred.remove(&seq);
        let progress = changes.edit(seq.key(), lease).progress.get_or_insert_default();
        progress.recharges += 1;
        let deferral = progress.deferral.take();
        let ttl_left_us = deferral.as_ref().map_or(0, |deferral| deferral.ttl_left_us);
        let id = lease.resource;
        self.defer_in_lane(id, seq, false);
        self.set_deadline(entry.now, seq, entry.now.after_us(ttl_left_us))?;
        Ok(deferral)
    }
}
