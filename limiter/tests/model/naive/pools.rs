//! Pools: one lease that waits in several queues.

use super::{Lease, LeaseEvent, LeaseStage, Model, Response};
use crate::steps::Acquire;

impl Lease {
    /// Returns the resources that the lease belongs to. Only a waiting lease of a pool has several.
    pub fn resource_ids(&self) -> Vec<usize> {
        std::iter::once(self.resource).chain(self.pool.iter().flatten().copied()).collect()
    }

    pub fn is_in(&self, id: usize) -> bool {
        self.resource == id || self.pool.as_ref().is_some_and(|others| others.contains(&id))
    }
}

/// Returns true for a rejection that is not retryable.
pub(super) fn is_final(rejection: &Response) -> bool {
    match rejection {
        Response::Budget(_, fault) => is_final(fault),
        Response::LimitExceeded(_)
        | Response::QueueFull(_)
        | Response::LaneFull(_)
        | Response::Paused => false,
        _ => true,
    }
}

impl Model {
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
                Ok(true) => {
                    self.covered_cases
                        .extend((*id != ids[0]).then_some("granted by an alternative"));
                    return Response::Held(self.accept(acquire, call, &[*id], true));
                }
                Ok(false) => queues.push(*id),
                Err(rejection) => {
                    // The `max_wait_ms` of a member that rejects the request early still counts
                    // toward the pool's maximum wait.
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
            self.settle_touched();
            return self.acquired(lease);
        }

        // Prefer a retryable rejection, which is more useful to the client.
        if rejections.iter().all(is_final) {
            rejections.truncate(1);
        } else {
            rejections.retain(|rejection| !is_final(rejection));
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

    /// Makes a pool's lease an ordinary waiter of one resource.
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

    fn withdraw(&mut self, lease: usize, id: usize) {
        let mut others = self.leases[lease].resource_ids();
        others.retain(|other| *other != id);
        self.leases[lease].resource = others.remove(0);
        self.leases[lease].pool = Some(others);
        self.events.push((id, lease, LeaseEvent::Withdrawn));
        self.touched.push_back(id);
    }

    /// Marks every resource of a pool's lease as needing to be settled.
    pub(super) fn touch_pool(&mut self, lease: usize) {
        if self.leases[lease].pool.is_some() {
            self.touched.extend(self.leases[lease].resource_ids());
        }
    }

    /// Settles a resource, and then every other resource that is affected as a result.
    pub(super) fn settle_with_dependents(&mut self, id: usize) {
        self.touched.push_back(id);
        self.settle_touched();
    }

    pub(super) fn settle_touched(&mut self) {
        while let Some(id) = self.touched.pop_front() {
            self.settle(id);
        }
    }
}
