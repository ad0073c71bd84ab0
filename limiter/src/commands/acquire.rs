//! The acquire command, which is granted, queued or refused.

use smallvec::SmallVec;

use crate::caps;
use crate::lease::access::Legacy;
use crate::lease::budgets::Quote;
use crate::lease::transitions::Submission;
use crate::model::command::{Acquire, NO_CALL};
use crate::model::event::{EventKind, Rejection};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::name::{DEFAULT_LANE, LaneName};
use crate::model::outcome::{LeaseState, Outcome, Refusal, Reply};
use crate::model::payer::Payer;
use crate::state::admission::Request;
use crate::state::admission::terms::Terms;
use crate::state::lanes::Lane;
use crate::state::lease::{LeaseStage, OutageRole};
use crate::state::resource::ResourceRef;
use crate::state::store::indexes::Retained;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// The decision of one resource on an acquire that it does not refuse outright.
enum Admission {
    Granted {
        quote: Option<Box<Quote>>,
        is_bypass: bool,
    },
    Queued,
    /// The request cannot be granted within its wait.
    RejectedEarly(Box<Refusal>),
}

impl State {
    /// Decides an acquire. `call` identifies the client's request, or is [`NO_CALL`].
    pub(crate) fn acquire(
        &mut self,
        entry: &mut Entry,
        mut acquire: Acquire,
        call: u64,
    ) -> Outcome {
        let body = acquire.normalize(self.level());
        match self.find_retry(entry, &acquire.request)? {
            Some(Retained::Lease(seq)) => return self.retry_acquire(entry, seq, body, call),
            Some(Retained::Change(id)) => return Err(self.refuse_reused(id, body)),
            None => {}
        }

        let ids = self.resolve_members(entry, &acquire)?;
        let submission = Submission { acquire, body, call };
        let seq =
            self.with_resources(entry, &ids, |state, entry| state.submit(entry, &ids, submission))?;
        self.deliver(seq, entry.now).map(Reply::Acquired)
    }

    /// Offers a new acquire to its resources in order. The first that can grant it does. Otherwise
    /// it waits wherever it may, or gets the refusal that suggests the earliest retry.
    fn submit(
        &mut self,
        entry: &mut Entry,
        ids: &[ResourceId],
        submission: Submission,
    ) -> Result<LeaseSeq, Refusal> {
        let (acquire, is_pool) = (&submission.acquire, ids.len() > 1);
        let mut queued: Option<(ResourceId, Terms)> = None;
        let mut others = Vec::new();
        let mut refused: Option<(ResourceId, Refusal)> = None;
        let mut wait_ms = 0;
        let mut preferred = SmallVec::<[_; 4]>::from_slice(ids);
        if is_pool && acquire.try_in_outage {
            let resources = &self.records.resources;
            preferred.sort_by_key(|id| {
                resources.get(*id).is_some_and(|it| it.should_be_avoided(entry.now))
            });
        }
        for id in preferred {
            let terms = self.records.resource(id)?.spec.terms(acquire, self.level());
            let refusal = match self.admission(entry, id, ids, acquire, &terms) {
                Ok(Admission::Granted { quote, is_bypass }) => {
                    let seq = self.create_lease(entry, id, submission, terms, None)?;
                    if is_bypass {
                        self.records.edit_lease(seq)?.outage = OutageRole::Bypassed;
                    }
                    self.grant(entry, id, seq, quote)?;
                    return Ok(seq);
                }
                Ok(Admission::Queued) => {
                    wait_ms = wait_ms.max(terms.wait_ms);
                    others.extend(queued.is_some().then_some(id));
                    queued.get_or_insert((id, terms));
                    continue;
                }
                Ok(Admission::RejectedEarly(refusal)) => {
                    // Leaving this queue out must not shorten the wait in the others.
                    wait_ms = wait_ms.max(terms.wait_ms);
                    *refusal
                }
                // Another member would serve the request at the cost of another budget, or of none.
                Err(refusal) if refusal.lacks_tenant() => {
                    return Err(self.refuse(entry, id, acquire, refusal)?);
                }
                Err(refusal) => refusal,
            };
            refused.take_if(|(_, other)| retry_after_ms(&refusal) < retry_after_ms(other));
            refused.get_or_insert((id, refusal));
        }

        if let Some((id, mut terms)) = queued {
            terms.wait_ms = wait_ms;
            if is_pool {
                // The resource that grants it spells the load.
                terms.load = acquire.load.clone();
            }
            let seq = self.create_lease(entry, id, submission, terms, is_pool.then_some(others))?;
            self.enqueue(entry, seq)?;
            return Ok(seq);
        }
        let (id, refusal) = refused.ok_or_else(|| InvariantViolation::new("a pool is empty"))?;
        Err(self.refuse(entry, id, acquire, refusal)?)
    }

    /// Reports a refusal as an event, and returns it.
    fn refuse(
        &self,
        entry: &mut Entry,
        id: ResourceId,
        acquire: &Acquire,
        refusal: Refusal,
    ) -> Result<Refusal, InvariantViolation> {
        if let Some(rejection) = Rejection::of(&refusal) {
            let (load, priority) = (acquire.load.total(), acquire.priority.get());
            let budget = refusal.budget().map(str::to_owned);
            let refused = EventKind::Refused { load, priority, rejection, budget };
            entry.emit_in(self.records.resource(id)?, acquire.lane.as_ref(), refused);
        }
        Ok(refusal)
    }

    /// Handles a retry, which returns the same lease in its current stage.
    pub(super) fn retry_acquire(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        body: u64,
        call: u64,
    ) -> Outcome {
        let lease = self.records.lease(seq)?;
        if lease.body != body {
            return Err(Refusal::IdempotencyConflict);
        }

        self.with_resource(entry, lease.resource, Legacy::Advances, |state, entry| {
            state.end_overdue(entry, seq)?;
            // The waiter may have been skipped until now.
            entry.advance_on_exit |= call != NO_CALL;
            Ok(state.attach(entry, seq, call)?)
        })?;

        let lease = self.records.lease(seq)?;
        match &lease.stage {
            LeaseStage::Waiting { .. } | LeaseStage::Held(_) => {
                self.deliver(seq, entry.now).map(Reply::Acquired)
            }
            LeaseStage::Ended(end) => Err(match (&end.state, end.refusal.as_deref()) {
                (LeaseState::TimedOut | LeaseState::Rejected, Some(refusal)) => {
                    self.refusal_view(lease, refusal, entry.now)
                }
                (state, _) => Refusal::LeaseEnded(*state),
            }),
        }
    }

    /// Decides whether one of the members of an acquire grants it at once, queues it or refuses it.
    fn admission(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        members: &[ResourceId],
        acquire: &Acquire,
        terms: &Terms,
    ) -> Result<Admission, Refusal> {
        let (load, lane) = (&terms.load, acquire.lane.as_ref().unwrap_or(&DEFAULT_LANE));
        let (resource, now) = (self.records.resource(id)?, entry.now);
        if let Some(refusal) = resource.never_admits(lane, load, self.level()) {
            return Err(refusal);
        }
        let mut quote = None;
        if resource.spec.is_billed() {
            let mut result = self.quote(entry, id, load, Payer::of(acquire));
            if let Err(Refusal::Budget(refusal)) = &mut result {
                self.estimate_budget(refusal, id, load, now);
            }
            quote = Some(result?);
        }
        self.open_lane(now, id, lane)?;
        self.note_dimensions(id, lane, load)?;

        let resource = self.records.resource(id)?;
        let (priority, tries_in_outage) = (acquire.priority.get(), acquire.try_in_outage);
        let request = Request { load, priority, lane, seq: LeaseSeq::NEW, tries_in_outage };
        let turn = if self.admits(resource.with_id(id), request, now) {
            Admission::Granted { quote, is_bypass: false }
        } else if self.may_bypass(resource.with_id(id), request, members, now) {
            Admission::Granted { quote, is_bypass: true }
        } else {
            let blocked = || self.blocked(resource.with_id(id), request, now);
            let without_wait = || match resource.paused_for(request, now) {
                Some(pause) => Refusal::Paused { retry_after_ms: pause.retry_after_ms() },
                None => Refusal::LimitExceeded(blocked()),
            };
            if terms.wait_ms == 0 {
                return Err(without_wait());
            }
            let deadline = || now.after_ms(self.longest_wait_ms(members, acquire));
            if resource.spec.fail_fast
                && self.cannot_meet_deadline(resource.with_id(id), request, deadline())
            {
                return Ok(Admission::RejectedEarly(Box::new(without_wait())));
            }
            if !self.has_queue_space(resource.with_id(id), lane) {
                return Err(Refusal::QueueFull(blocked()));
            }
            let is_full =
                |max| self.lane(id, lane).is_some_and(|lane| lane.queue.kept() >= u64::from(max));
            if resource.spec.lane(lane).max_waiting.is_some_and(is_full) {
                return Err(Refusal::LaneQueueFull { lane: lane.clone(), blocked: blocked() });
            }
            Admission::Queued
        };
        if self.lease_space() == 0 { Err(Refusal::TooManyLeases) } else { Ok(turn) }
    }

    /// The longest wait that any member allows an acquire.
    fn longest_wait_ms(&self, members: &[ResourceId], acquire: &Acquire) -> u64 {
        let members = members.iter().filter_map(|id| self.records.resources.get(*id));
        members.map(|member| member.spec.terms(acquire, self.level()).wait_ms).fold(0, u64::max)
    }

    /// Returns true if a request may join the queue. One lane cannot fill it for those with few waiters.
    fn has_queue_space(&self, resource: ResourceRef<'_>, lane: &LaneName) -> bool {
        let (kept, max) = (resource.live.queue.kept(), u64::from(resource.spec.queue.max_waiting));
        let lane = || self.lane(resource.id, lane).filter(|_| !resource.has_level_4_lanes());
        let has_few = |lane: &Lane| lane.queue.kept() < max.div_ceil(caps::LANE_SPARE_DIVISOR);
        kept < max || (kept < 2 * max && lane().is_some_and(has_few))
    }
}

/// The suggested delay of a refusal, or the maximum if a retry would not help.
#[expect(clippy::wildcard_enum_match_arm, reason = "few refusals have a delay")]
fn retry_after_ms(refusal: &Refusal) -> u64 {
    match refusal {
        Refusal::LimitExceeded(blocked)
        | Refusal::QueueFull(blocked)
        | Refusal::LaneQueueFull { blocked, .. } => blocked.retry_after_ms,
        Refusal::Paused { retry_after_ms } | Refusal::NoLaneSpace { retry_after_ms } => {
            *retry_after_ms
        }
        Refusal::Budget(refusal) => retry_after_ms(&refusal.fault.refusal()),
        _ => u64::MAX,
    }
}
