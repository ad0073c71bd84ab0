//! Ends leases whose timer has fired: a wait timeout, a missed keepalive, the TTL or `claim_ms`.

use crate::lease::lanes::accounts::Correction;
use crate::lease::transitions::Ending;
use crate::model::ids::LeaseSeq;
use crate::model::outcome::{LeaseState, Refusal};
use crate::state::lease::LeaseStage;
use crate::state::store::records::EditLease;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Ends a lease if it is overdue, by the timer that fired first. Returns true if it did.
    pub(crate) fn end_overdue(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<bool, InvariantViolation> {
        let Some(lease) = self.records.leases.get(seq).filter(|lease| lease.is_overdue(entry.now))
        else {
            return Ok(false);
        };

        match &lease.stage {
            LeaseStage::Waiting { until, alive_until } if until <= alive_until => {
                let (resource, level) = (self.records.resource(lease.resource)?, self.level());
                let load = lease.load_in(&resource.spec);
                let mut blocked = self.blocked(
                    resource.with_id(lease.resource),
                    lease.request_with(seq, &load),
                    entry.now,
                );
                if level.keeps_no_estimates() {
                    blocked.retry_after_ms = 0;
                }
                self.end(
                    entry,
                    seq,
                    Ending::refused(LeaseState::TimedOut, Refusal::WaitTimeout(blocked)),
                )?;
            }
            LeaseStage::Waiting { .. } => {
                self.end(entry, seq, Ending::of(LeaseState::Cancelled))?
            }
            LeaseStage::Held(holding)
                if lease.client.claim_until.is_some_and(|at| {
                    at < holding.deadline || self.level().refunds_undelivered()
                }) =>
            {
                self.lapse(entry, seq)?;
            }
            LeaseStage::Held(_) => {
                self.abort_deferral(entry, seq)?;
                self.end(entry, seq, Ending::of(LeaseState::Expired))?;
            }
            LeaseStage::Ended(_) => {
                return Err(InvariantViolation::new("an ended lease has a timer"));
            }
        }

        Ok(true)
    }

    /// Ends a grant that no client received. No work was done, so its charges are refunded.
    pub(crate) fn lapse(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let LeaseStage::Held(holding) = &lease.stage else {
            return Err(InvariantViolation::new("the lease to lapse is not held"));
        };

        let mut ending = Ending::of(LeaseState::Lapsed);
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        for mut limit in record.limits_mut() {
            let Some(charge) = limit.charge_in(&holding.charges) else { continue };
            let refunded = limit.refund(charge, charge.amount, lease.origin(), entry.now);
            limit.list(refunded, &mut ending.corrections.refunded);
            let age_us = entry.now.since_us(lease.origin().at);
            entry.buckets.extend(limit.bucket_refund(charge, charge.amount, age_us));
        }
        let id = lease.resource;
        self.correct_lane(entry.now, id, seq, |_| Some(Correction::Undelivered));
        self.refund_budgets(entry, seq)?;
        self.end(entry, seq, ending)
    }
}
