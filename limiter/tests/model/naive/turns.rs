//! The effects of timeouts and client disconnects on a queue's leases, and the grants that follow.

use super::shares::Correction;
use super::{Lease, LeaseStage, Model, Presence, Response};

impl Model {
    /// Brings a resource up to the current time: ends its overdue leases, and then grants the
    /// waiters that fit.
    pub(super) fn advance(&mut self, id: usize) {
        if self.resources[id].deleted {
            return self.clear_deleted(id);
        }
        let now = self.now;
        let timer = |lease: &Lease| match lease.stage {
            LeaseStage::Waiting => lease.until.min(lease.alive_until),
            LeaseStage::Held => lease.deadline.min(lease.claim_until.unwrap_or(u64::MAX)),
            LeaseStage::Released
            | LeaseStage::Expired
            | LeaseStage::Cancelled
            | LeaseStage::TimedOut
            | LeaseStage::Rejected
            | LeaseStage::Lapsed => u64::MAX,
        };

        let mut due: Vec<usize> = (0..self.leases.len())
            .filter(|lease| {
                let lease = &self.leases[*lease];
                lease.is_in(id) && !lease.is_evicted && timer(lease) <= now
            })
            .collect();

        due.sort_by_key(|lease| (timer(&self.leases[*lease]), self.leases[*lease].number));
        for lease in due {
            match self.leases[lease].stage {
                LeaseStage::Held
                    if self.leases[lease]
                        .claim_until
                        .is_some_and(|at| at < self.leases[lease].deadline || self.level > 3) =>
                {
                    self.lapse(lease);
                }
                LeaseStage::Held => {
                    let deadline = self.leases[lease].deadline;
                    self.abort_deferral(lease);
                    self.leases[lease].deadline = deadline;
                    self.end_lease(lease, LeaseStage::Expired, None);
                    self.expire_bill(lease);
                }
                // A waiter times out, or is cancelled if its keepalive ran out first.
                _ if self.leases[lease].until <= self.leases[lease].alive_until => {
                    self.end_lease(lease, LeaseStage::TimedOut, Some(Response::WaitTimeout));
                }
                _ => self.end_lease(lease, LeaseStage::Cancelled, None),
            }
        }

        if std::mem::take(&mut self.resources[id].is_changed) {
            self.queue(id).into_iter().for_each(|lease| self.reject_if_impossible(lease, id));
        }
        self.grant_waiters(id);
    }

    /// Rejects the waiters of a deleted resource, and drops its held leases. From level 10 on, those
    /// count in the usage rows as if they had expired.
    fn clear_deleted(&mut self, id: usize) {
        let passed_over = self.waiters_where(id, |presence| presence == Presence::PassedOver);
        for lease in self.queue(id).into_iter().chain(passed_over) {
            self.reject(lease, id, Response::ResourceDeleted);
        }
        for lease in 0..self.leases.len() {
            let Lease { resource, stage, is_evicted, .. } = self.leases[lease];
            if resource != id || stage != LeaseStage::Held || is_evicted {
                continue;
            }
            self.leases[lease].is_evicted = true;
            if self.level > 9 {
                self.expire_bill(lease);
                let is_counted = self.bills[&lease].posted.is_some();
                self.covered_cases.extend(is_counted.then_some("dropped lease counted"));
            }
        }
    }

    /// Rejects a waiter whose load can never be granted under the resource's current spec.
    fn reject_if_impossible(&mut self, lease: usize, id: usize) {
        let acquire = &self.leases[lease].acquire;
        let uncounted = self.uncounted_rejection(id, &acquire.load);
        if let Some(reason) = self.permanent_rejection_in_lane(id, acquire).or(uncounted) {
            self.reject(lease, id, reason);
        }
    }

    /// Makes the queue skip a disconnected waiter until its client returns.
    fn pass_over(&mut self, lease: usize) {
        self.leases[lease].presence = Presence::PassedOver;
        self.leases[lease].passed_over = true;
        self.touch_pool(lease);
    }

    /// Ends a grant that no client has claimed, and refunds the charges that still count.
    pub(super) fn lapse(&mut self, lease: usize) {
        let id = self.leases[lease].resource;
        let mut refunded = Vec::new();
        for (name, limit) in &mut self.resources[id].limits {
            if let Some(charge) =
                self.leases[lease].charges.get(name).filter(|charge| charge.uid == limit.uid)
            {
                let units = limit.refund(charge, charge.units, self.now);
                refunded.extend((units > 0).then(|| ((*name).to_owned(), units)));
            }
        }
        self.leases[lease].released =
            Some(Response::Released { stage: LeaseStage::Lapsed, refunded, debited: Vec::new() });
        self.correct_lane(lease, |_| Some(Correction::Undelivered));
        self.lapse_bill(lease);
        self.end_lease(lease, LeaseStage::Lapsed, None);
    }

    /// Attaches a client's retry, with the call number `call`, to a lease. This claims a grant, and
    /// returns a waiter that was passed over to the queue.
    pub(super) fn attach(&mut self, lease: usize, call: u64) {
        self.keep_alive(Some(lease));
        if !matches!(self.leases[lease].stage, LeaseStage::Waiting | LeaseStage::Held) {
            return;
        }

        let id = self.leases[lease].resource;
        let undelivered =
            self.leases[lease].progress.deferral.is_some() && self.leases[lease].call != 0;
        let held = matches!(self.leases[lease].stage, LeaseStage::Held) && !undelivered;
        let claimed = self.leases[lease].claim_until.take().is_none();
        let old_presence = std::mem::replace(&mut self.leases[lease].presence, Presence::Attached);

        // A lease that is held and claimed may belong to another client. If this call disconnects,
        // that must not affect the other client, so store 0, which matches no call.
        if held && claimed && self.leases[lease].call != call {
            self.leases[lease].call = 0;
        } else if call != 0 || old_presence != Presence::Attached || !claimed {
            self.leases[lease].call = call;
        }

        if old_presence == Presence::PassedOver {
            let queues = self.leases[lease].resource_ids();
            queues.iter().for_each(|id| self.activate_lane(*id, lease));
            self.touch_pool(lease);
            queues.into_iter().for_each(|id| self.reject_if_impossible(lease, id));
        }

        self.grant_waiters(id);
    }

    /// Handles a client that disconnected before it got its response. A waiter keeps its position,
    /// and a held lease lapses unless it is claimed within `claim_ms`. If `claim_ms` is 0, the
    /// waiter is passed over, and the held lease lapses at once.
    pub(super) fn detach(&mut self, lease: usize) {
        let id = self.leases[lease].resource;
        let claim_ms = self.resources[id].spec.claim_ms;
        let detached = &mut self.leases[lease];

        match detached.stage {
            LeaseStage::Waiting if detached.presence == Presence::Attached => {
                detached.presence = Presence::Detached;
                self.keep_alive(Some(lease));
                if claim_ms == 0 {
                    self.pass_over(lease);
                } else {
                    self.touched.extend(self.leases[lease].pool.iter().flatten());
                }
            }
            LeaseStage::Held
                if detached
                    .claim_until
                    .is_none_or(|at| at == detached.deadline && self.level > 5) =>
            {
                detached.claim_until = Some(self.now + claim_ms * 1000);
                if claim_ms == 0 {
                    self.lapse(lease);
                }
            }
            _ => {}
        }

        self.grant_waiters(id);
    }

    /// Recharges a resource's deferred leases, and then grants its waiters in turn while they fit.
    pub(super) fn grant_waiters(&mut self, id: usize) {
        if self.resources[id].deleted {
            return;
        }
        let may_grant = self.recharge_deferred(id);
        loop {
            self.refresh_lanes(id);
            let Some((lease, fits)) = self.next_waiter(id).filter(|_| may_grant) else { return };
            if self.leases[lease].presence == Presence::Detached
                && self.resources[id].spec.claim_ms == 0
            {
                self.pass_over(lease);
            } else if !fits {
                return;
            } else if let Some(reason) =
                self.billing_rejection(id, &self.leases[lease].acquire.clone())
            {
                self.covered_cases.push(match self.leases[lease].resource_ids().len() {
                    1 => "rejected by a budget after waiting",
                    _ => "queue left for a budget",
                });
                let is_earmarked = reason.is_by_earmarks();
                self.covered_cases.extend(is_earmarked.then_some("earmarked after waiting"));
                self.reject(lease, id, reason);
            } else {
                self.leave_pool(lease, id);
                self.grant(lease, true);
            }
        }
    }
}
