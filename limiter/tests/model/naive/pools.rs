//! Pools: one lease that waits in several queues.
//!
//! A grant or a rejection on one resource of a pool can unblock the waiters of the others. The
//! affected resources are therefore queued in `Model::touched`, and then *advanced*: their overdue
//! leases end, and the waiters that fit are granted.

use super::{Lease, LeaseEvent, LeaseStage, Model, Response};
use crate::steps::Acquire;

impl Lease {
    /// Returns the resources that the lease belongs to. Only a waiting lease of a pool has several.
    pub fn resource_ids(&self) -> Vec<usize> {
        std::iter::once(self.resource).chain(self.pool.iter().flatten().copied()).collect()
    }

    /// Returns true if the lease belongs to the resource `id`.
    pub fn is_in(&self, id: usize) -> bool {
        self.resource == id || self.pool.as_ref().is_some_and(|others| others.contains(&id))
    }
}

/// Returns true for a rejection that is not retryable, unlike a full limit, a full queue or a
/// pause.
pub(super) fn is_permanent(rejection: &Response) -> bool {
    match rejection {
        Response::Budget(_, cause) => is_permanent(cause),
        Response::LimitExceeded(_)
        | Response::QueueFull(_)
        | Response::LaneFull(_)
        | Response::Paused => false,
        _ => true,
    }
}

impl Model {
    /// Acquires from a pool, whose members are `acquire.resource` and then its alternatives.
    ///
    /// The first member that is free grants the lease. Otherwise the lease waits in the queue of
    /// every member that accepts it. If all members reject it, returns the rejections of which the
    /// core must report one.
    pub(super) fn acquire_any(&mut self, acquire: &Acquire, call: u64) -> Response {
        let mut ids = Vec::new();
        for name in std::iter::once(&acquire.resource).chain(&acquire.alternatives) {
            let Some(id) = self.find_or_instantiate(name) else {
                return Response::NoMember((*name).to_owned());
            };
            ids.push(id);
        }
        self.touched.extend(&ids);

        let (mut queues, mut rejections) = (Vec::new(), Vec::new());
        let mut wait_ms = 0;
        for id in &ids {
            match self.admission(*id, acquire) {
                // This member can grant the request at once.
                Ok(true) => {
                    self.covered_cases
                        .extend((*id != ids[0]).then_some("granted by an alternative"));
                    return Response::Held(self.accept(acquire, call, &[*id], true));
                }
                // This member can queue the request, but a later one may still be free.
                Ok(false) => queues.push(*id),
                // No other member may serve a request whose tenant is unknown.
                Err(Response::Budget(name, fault)) if matches!(*fault, Response::Missing(_)) => {
                    self.covered_cases.push("pool without a tenant");
                    return Response::Budget(name, fault);
                }
                Err(rejection) => {
                    // A member that rejects the request early (`fail_fast`) still contributes its
                    // `max_wait_ms` to the pool's maximum wait.
                    if matches!(rejection, Response::LimitExceeded(_) | Response::Paused) {
                        wait_ms =
                            wait_ms.max(acquire.wait_ms.min(self.resources[*id].spec.max_wait_ms));
                    }
                    self.covered_cases.extend(
                        matches!(rejection, Response::Budget(..))
                            .then_some("member skipped for its budget"),
                    );
                    rejections.push(rejection);
                }
            }
        }
        if !queues.is_empty() {
            let lease = self.accept(acquire, call, &queues, false);
            self.leases[lease].until = self.leases[lease].until.max(self.now + wait_ms * 1000);
            self.advance_touched();
            return self.acquired(lease);
        }

        // Prefer the retryable rejections, which are more useful to the client. If there are none,
        // expect the first member's rejection.
        if rejections.iter().all(is_permanent) {
            rejections.truncate(1);
        } else {
            rejections.retain(|rejection| !is_permanent(rejection));
        }
        Response::OneOf(rejections)
    }

    /// Rejects a waiter on one resource. A pool's lease keeps waiting in its other queues.
    pub(super) fn reject(&mut self, lease: usize, id: usize, reason: Response) {
        if self.leases[lease].resource_ids().len() > 1 {
            self.covered_cases.push("rejected in one place");
            self.withdraw(lease, id);
        } else {
            self.end_lease(lease, LeaseStage::Rejected, Some(reason));
        }
    }

    /// Withdraws a pool's lease from every queue except that of `kept`, which then sets its TTL.
    pub(super) fn leave_pool(&mut self, lease: usize, kept: usize) {
        if self.leases[lease].pool.is_none() {
            return;
        }
        for id in self.leases[lease].resource_ids().into_iter().filter(|id| *id != kept) {
            self.withdraw(lease, id);
        }
        self.touched.push_back(kept);
        let (lease, spec) = (&mut self.leases[lease], &self.resources[kept].spec);
        lease.ttl_ms = lease.acquire.ttl_ms.unwrap_or(spec.default_ttl_ms).min(spec.max_ttl_ms);
        lease.pool = None;
    }

    /// Removes a pool's lease from the queue of the resource `id`.
    fn withdraw(&mut self, lease: usize, id: usize) {
        let mut others = self.leases[lease].resource_ids();
        others.retain(|other| *other != id);
        self.leases[lease].resource = others.remove(0);
        self.leases[lease].pool = Some(others);
        self.events.push((id, lease, LeaseEvent::Withdrawn));
        self.touched.push_back(id);
    }

    /// Marks every resource of a pool's lease to be advanced. Does nothing for other leases.
    pub(super) fn touch_pool(&mut self, lease: usize) {
        if self.leases[lease].pool.is_some() {
            self.touched.extend(self.leases[lease].resource_ids());
        }
    }

    /// Advances a resource, and then every other resource that is affected as a result.
    pub(super) fn advance_with_dependents(&mut self, id: usize) {
        self.touched.push_back(id);
        self.advance_touched();
    }

    /// Advances the marked resources, including those that are marked in the process.
    pub(super) fn advance_touched(&mut self) {
        while let Some(id) = self.touched.pop_front() {
            self.advance(id);
        }
    }
}
