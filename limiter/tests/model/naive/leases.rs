//! Commands on leases: acquire, release, extend.

use std::collections::BTreeMap;

use super::{Answer, Happens, Lease, LeaseStage, Model, Presence, Progress};
use crate::steps::{Acquire, Report};

impl Model {
    pub(super) fn acquire(&mut self, acquire: &Acquire, call: u64) -> Answer {
        if let Some(lease) = self.of_request(acquire.request) {
            if self.leases[lease].acquire != *acquire {
                return Answer::Conflict;
            }
            self.call_for(lease, call);
            return self.acquired(lease);
        }

        if self.memos.iter().any(|memo| memo.request == acquire.request) {
            return Answer::Conflict;
        }

        if !acquire.alternatives.is_empty() {
            return self.acquire_any(acquire, call);
        }
        let Some(id) = self.find_or_instantiate(acquire.resource) else {
            return Answer::NoResource;
        };
        let lease = self.admission(id, acquire).map(|now| self.accept(acquire, call, &[id], now));
        self.turns(id);
        lease.map_or_else(|refusal| refusal, |lease| self.acquired(lease))
    }

    pub(super) fn acquired(&self, lease: usize) -> Answer {
        match self.leases[lease].shown() {
            LeaseStage::Waiting => Answer::Waiting(lease),
            LeaseStage::Held => Answer::Held(lease),
            ended => self.leases[lease].why.clone().unwrap_or(Answer::Ended(ended)),
        }
    }

    /// Returns true if a resource grants a request at once, and false if it queues it.
    pub(super) fn admission(&mut self, id: usize, acquire: &Acquire) -> Result<bool, Answer> {
        if let Some(answer) = self.impossible_for(id, acquire) {
            return Err(answer);
        }
        if let Some(answer) = self.billing_fault(id, acquire) {
            return Err(answer);
        }
        self.open_lane(id, acquire.lane);
        if self.admits(id, acquire) {
            return Ok(true);
        }

        let is_hopeless = self.is_hopeless(id, acquire);
        self.seen.extend(is_hopeless.then_some("hopeless"));
        let (spec, waiters) = (&self.resources[id].spec, self.places(id, |_| true));
        let in_lane = waiters.iter().filter(|id| self.leases[**id].acquire.lane == acquire.lane);
        let waits = acquire.wait_ms.min(spec.max_wait_ms) > 0 && !is_hopeless;
        if !waits && self.is_paused(id) {
            Err(Answer::Paused)
        } else if !waits {
            Err(Answer::LimitExceeded(self.violated(id, acquire)))
        } else if waiters.len() >= spec.max_waiting as usize {
            Err(Answer::QueueFull(self.violated(id, acquire)))
        } else if spec
            .lane(acquire.lane)
            .max_waiting
            .is_some_and(|max| in_lane.count() >= max as usize)
        {
            Err(Answer::LaneFull(self.violated(id, acquire)))
        } else {
            Ok(false)
        }
    }

    /// Creates a lease, and either grants it or adds it to the queue of each resource in `places`.
    pub(super) fn accept(
        &mut self,
        acquire: &Acquire,
        call: u64,
        places: &[usize],
        is_granted: bool,
    ) -> usize {
        self.numbers += 1;
        let lease = self.admit(acquire, call, places, self.numbers);
        if is_granted {
            self.grant(lease, false);
            return lease;
        }
        self.leases[lease].pool = (!acquire.alternatives.is_empty()).then(|| places[1..].to_vec());
        for id in places {
            self.activate_lane(*id, lease);
            self.events.push((*id, lease, Happens::Queued));
        }
        lease
    }

    /// Creates a lease that has yet to be granted or queued.
    pub(super) fn admit(
        &mut self,
        acquire: &Acquire,
        call: u64,
        places: &[usize],
        number: u64,
    ) -> usize {
        let (lease, spec) = (self.leases.len(), &self.resources[places[0]].spec);
        let max_wait_ms = places.iter().map(|id| self.resources[*id].spec.max_wait_ms).max();
        self.leases.push(Lease {
            acquire: acquire.clone(),
            number,
            resource: places[0],
            life: LeaseStage::Waiting,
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
            why: None,
            released: None,
            ended_at: 0,
            forgotten: false,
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

    pub(super) fn release(&mut self, request: u64, report: &Report) -> Answer {
        let Some(lease) = self.target(request) else { return Answer::NoLease };
        let id = self.leases[lease].resource;
        let (mut refunded, mut debited) = (Vec::new(), Vec::new());

        let life = match self.leases[lease].life {
            LeaseStage::Waiting => LeaseStage::Cancelled,
            LeaseStage::Held if self.is_malformed(id, report) => return Answer::Malformed,
            LeaseStage::Held if self.bills[&lease].is_unused(report) => {
                self.seen.push("released unused");
                self.leases[lease].claim_until = Some(self.now);
                self.lapse(lease);
                self.turns(id);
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
                        return Answer::Malformed;
                    }
                    if self.leases[lease].progress.is_archived {
                        self.seen.push("released after its retention");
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
                    self.turns(id);
                }
                return Answer::Expired;
            }
            // A release of a lease that was already released or cancelled always gets the same
            // response.
            LeaseStage::Released | LeaseStage::Cancelled => {
                let cancelled = Answer::Released { life: LeaseStage::Cancelled, refunded, debited };
                return self.leases[lease].released.clone().unwrap_or(cancelled);
            }
            ended @ (LeaseStage::TimedOut | LeaseStage::Rejected | LeaseStage::Lapsed) => {
                return Answer::Ended(ended);
            }
        };

        let answer = Answer::Released { life, refunded, debited };
        self.end_lease(lease, life, None);
        self.leases[lease].released = Some(answer.clone());
        loop {
            self.turns(id);
            let limits = self.resources[id].limits.values_mut().filter(|limit| limit.surplus > 0);
            if limits.map(|limit| limit.spend_surplus(self.now)).sum::<u64>() == 0 {
                break;
            }
        }
        self.resources[id].limits.values_mut().for_each(|limit| limit.surplus = 0);
        answer
    }

    pub(super) fn extend(&mut self, request: u64, ttl_ms: Option<u64>, report: &Report) -> Answer {
        let Some(lease) = self.target(request) else { return Answer::NoLease };
        let id = self.leases[lease].resource;
        match self.leases[lease].life {
            LeaseStage::Held if self.is_malformed(id, report) => Answer::Malformed,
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
                self.turns(id);
                Answer::Extended(lease)
            }
            LeaseStage::Expired => Answer::Expired,
            other => Answer::NotHeld(other),
        }
    }
}
