//! Commands on leases: acquire, release, extend.

use std::collections::BTreeMap;

use super::{Lease, LeaseEvent, LeaseStage, Model, Presence, Progress, Response};
use crate::steps::{Acquire, Report};

impl Model {
    /// Handles an acquire. A retry attaches to the lease that its request already has.
    pub(super) fn acquire(&mut self, acquire: &Acquire, call: u64) -> Response {
        if let Some(lease) = self.lease_of_request(acquire.request) {
            // A retry may have other terms, and those of the first attempt stay.
            let first = &self.leases[lease].acquire;
            if *first != (Acquire { terms: first.terms, ..acquire.clone() }) {
                return Response::Conflict;
            }
            self.attach(lease, call);
            return self.acquired(lease);
        }

        if self.remembered.iter().any(|request_record| request_record.request == acquire.request) {
            return Response::Conflict;
        }

        if !acquire.alternatives.is_empty() {
            return self.acquire_any(acquire, call);
        }
        let Some(id) = self.find_or_instantiate(acquire.resource) else {
            return Response::NoResource;
        };
        let lease = self
            .admission(id, acquire)
            .map(|is_granted| self.accept(acquire, call, &[id], is_granted));
        self.grant_waiters(id);
        lease.map_or_else(|rejection| rejection, |lease| self.acquired(lease))
    }

    /// Returns the response to an acquire, according to the current stage of its lease.
    pub(super) fn acquired(&self, lease: usize) -> Response {
        match self.leases[lease].visible_stage() {
            LeaseStage::Waiting => Response::Waiting(lease),
            LeaseStage::Held => Response::Held(lease),
            ended => self.leases[lease].reason.clone().unwrap_or(Response::Ended(ended)),
        }
    }

    /// Decides a new request on one resource. Returns `Ok(true)` if it can be granted at once,
    /// `Ok(false)` if it can be queued, and otherwise the rejection.
    pub(super) fn admission(&mut self, id: usize, acquire: &Acquire) -> Result<bool, Response> {
        if let Some(response) = self.permanent_rejection_in_lane(id, acquire) {
            return Err(response);
        }
        if let Some(response) = self.uncounted_rejection(id, &acquire.load) {
            return Err(response);
        }
        if let Some(response) = self.billing_rejection(id, acquire) {
            return Err(response);
        }
        self.open_lane(id, acquire.lane);
        if self.admits(id, acquire) {
            return Ok(true);
        }

        let cannot_meet_deadline = self.cannot_meet_deadline(id, acquire);
        self.covered_cases.extend(cannot_meet_deadline.then_some("rejected early"));
        let (spec, waiters) = (&self.resources[id].spec, self.waiters_where(id, |_| true));
        let in_lane = waiters.iter().filter(|id| self.leases[**id].acquire.lane == acquire.lane);
        let waits = acquire.wait_ms.min(spec.max_wait_ms) > 0 && !cannot_meet_deadline;
        if !waits && self.is_paused(id) {
            Err(Response::Paused)
        } else if !waits {
            Err(Response::LimitExceeded(self.violated(id, acquire)))
        } else if waiters.len() >= spec.max_waiting as usize {
            Err(Response::QueueFull(self.violated(id, acquire)))
        } else if spec
            .lane(acquire.lane)
            .max_waiting
            .is_some_and(|max| in_lane.count() >= max as usize)
        {
            Err(Response::LaneFull(self.violated(id, acquire)))
        } else {
            Ok(false)
        }
    }

    /// Creates a lease, and either grants it or adds it to the queue of each resource in `queues`.
    pub(super) fn accept(
        &mut self,
        acquire: &Acquire,
        call: u64,
        queues: &[usize],
        is_granted: bool,
    ) -> usize {
        self.numbers += 1;
        let lease = self.create_lease(acquire, call, queues, self.numbers);
        if is_granted {
            self.grant(lease, false);
            return lease;
        }
        self.leases[lease].pool = (!acquire.alternatives.is_empty()).then(|| queues[1..].to_vec());
        for id in queues {
            self.activate_lane(*id, lease);
            self.events.push((*id, lease, LeaseEvent::Queued));
        }
        lease
    }

    /// Creates a lease that has yet to be granted or queued.
    pub(super) fn create_lease(
        &mut self,
        acquire: &Acquire,
        call: u64,
        queues: &[usize],
        number: u64,
    ) -> usize {
        let (lease, spec) = (self.leases.len(), &self.resources[queues[0]].spec);
        let max_wait_ms = queues.iter().map(|id| self.resources[*id].spec.max_wait_ms).max();
        self.leases.push(Lease {
            acquire: acquire.clone(),
            number,
            resource: queues[0],
            stage: LeaseStage::Waiting,
            arrived: self.now,
            until: self.now + acquire.wait_ms.min(max_wait_ms.unwrap()) * 1000,
            alive_until: self.now + 15_000_000,
            ttl_ms: acquire.ttl_ms.unwrap_or(spec.default_ttl_ms).min(spec.max_ttl_ms),
            deadline: 0,
            call,
            presence: Presence::Attached,
            passed_over: false,
            claim_until: None,
            charges: BTreeMap::new(),
            reason: None,
            released: None,
            ended_at: 0,
            is_evicted: false,
            progress: Progress::default(),
            pool: None,
            lane_charges: Vec::new(),
            is_out_of_turn: false,
            permit: None,
            salt: 0,
            is_unkeyed: false,
        });
        lease
    }

    /// Releases a held lease, or cancels a waiter. A lease that is reported as unused lapses
    /// instead. The first release of an expired lease returns `Expired`, but from level 4 on its
    /// report still counts.
    ///
    /// On a bucket with overdraft, the unused units may exceed the backlog. The rest (`surplus`) is
    /// then refunded as further waiters are granted, and whatever remains is dropped.
    pub(super) fn release(&mut self, request: u64, report: &Report) -> Response {
        let Some(lease) = self.target(request) else { return Response::NoLease };
        let id = self.leases[lease].resource;
        let (mut refunded, mut debited) = (Vec::new(), Vec::new());

        let stage = match self.leases[lease].stage {
            LeaseStage::Waiting => LeaseStage::Cancelled,
            LeaseStage::Held if self.is_malformed(id, report) => return Response::Malformed,
            LeaseStage::Held if self.bills[&lease].is_unused(report) => {
                self.covered_cases.push("released unused");
                self.leases[lease].claim_until = Some(self.now);
                self.lapse(lease);
                self.grant_waiters(id);
                return self.leases[lease].released.clone().unwrap();
            }
            LeaseStage::Lapsed if report.is_unused => {
                return self.leases[lease].released.clone().unwrap();
            }
            LeaseStage::Held => {
                self.abort_deferral(lease);
                self.count_success(lease, report);
                (refunded, debited) = self.report(lease, report, true);
                self.release_bill(lease, report);
                LeaseStage::Released
            }
            LeaseStage::Expired => {
                let is_first = !self.leases[lease].progress.released_late;
                if self.level > 3 && is_first && !self.resources[id].deleted {
                    if self.is_malformed(id, report) {
                        return Response::Malformed;
                    }
                    if self.leases[lease].progress.is_archived {
                        self.covered_cases.push("released after its retention");
                        self.report(
                            lease,
                            &Report { throttled: None, observed: None, ..*report },
                            false,
                        );
                    } else if !self.bills[&lease].is_unused(report) {
                        self.count_success(lease, report);
                        self.report(lease, report, false);
                    }
                    self.release_bill_late(lease, report);
                    self.leases[lease].progress.released_late = true;
                    self.grant_waiters(id);
                }
                return Response::Expired;
            }
            // A release of a lease that was already released or cancelled always gets the same
            // response.
            LeaseStage::Released | LeaseStage::Cancelled => {
                let cancelled =
                    Response::Released { stage: LeaseStage::Cancelled, refunded, debited };
                return self.leases[lease].released.clone().unwrap_or(cancelled);
            }
            ended @ (LeaseStage::TimedOut | LeaseStage::Rejected | LeaseStage::Lapsed) => {
                return Response::Ended(ended);
            }
        };

        let response = Response::Released { stage, refunded, debited };
        self.end_lease(lease, stage, None);
        self.leases[lease].released = Some(response.clone());
        loop {
            self.grant_waiters(id);
            let limits = self.resources[id].limits.values_mut().filter(|limit| limit.surplus > 0);
            if limits.map(|limit| limit.spend_surplus(self.now)).sum::<u64>() == 0 {
                break;
            }
        }
        self.resources[id].limits.values_mut().for_each(|limit| limit.surplus = 0);
        response
    }

    /// Applies a report to a held lease and restarts its TTL, unless the extend has only a report
    /// and no `ttl_ms`. An extend also proves that the client has received the lease.
    pub(super) fn extend(
        &mut self,
        request: u64,
        ttl_ms: Option<u64>,
        report: &Report,
    ) -> Response {
        let Some(lease) = self.target(request) else { return Response::NoLease };
        let id = self.leases[lease].resource;
        match self.leases[lease].stage {
            LeaseStage::Held if self.is_malformed(id, report) => Response::Malformed,
            LeaseStage::Held => {
                self.abort_deferral(lease);
                let spec = &self.resources[id].spec;
                if ttl_ms.is_some() || *report == Report::default() {
                    let ttl_ms = ttl_ms.unwrap_or(spec.default_ttl_ms).min(spec.max_ttl_ms);
                    self.leases[lease].deadline = self.now + ttl_ms * 1000;
                }
                self.leases[lease].progress.is_delivered = true;
                self.leases[lease].claim_until = None;
                self.leases[lease].call = 0;
                self.leases[lease].presence = Presence::Attached;
                self.report(lease, report, false);
                self.extend_bill(lease, report);
                self.grant_waiters(id);
                Response::Extended(lease)
            }
            LeaseStage::Expired => Response::Expired,
            other => Response::NotHeld(other),
        }
    }
}
