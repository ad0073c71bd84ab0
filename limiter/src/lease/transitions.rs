//! The transitions of a lease. No other module changes its stage.
//!
//! ```text
//!         create_lease                 grant
//!  (none) ----------> waiting -----------------------------> held
//!                    |  ^  |                                |  ^  |
//!          enqueue,  +--+  | end: cancelled, timed out,     +--+  | end: released, expired,
//!          keep_alive      |      rejected           set_deadline |      lapsed
//!                          |                                      |
//!                          +-------------> ended <----------------+
//!                                            |
//!                                            +---- evict -----> (none)
//! ```
//!
//! Each transition also updates the derived state: the resource's queue, held set and timers, the
//! request index and the eviction order. The held leases of a deleted resource are dropped without
//! an end (`drop_held`).

use crate::caps;
use crate::collections::index;
use crate::lease::budgets::Quote;
use crate::lease::late::await_report;
use crate::lease::measure::Measure;
use crate::model::block::GrantPath;
use crate::model::command::Acquire;
use crate::model::event::{Corrections, EndDetails, EventKind, Rejection, UsageChange};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::load::Load;
use crate::model::numbers::TtlMs;
use crate::model::outcome::{LeaseState, Refusal};
use crate::model::time::LogTime;
use crate::state::admission::terms::Terms;
use crate::state::lease::{
    Client, Ended, Holding, LeaseRecord, LeaseStage, OutageRole, Pool, Presence, Share,
};
use crate::state::store::indexes::Retained;
use crate::state::store::records::{EditLease, RecordKey};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// A new acquire, and what tells its retries from other requests.
#[derive(Debug)]
pub(crate) struct Submission {
    pub acquire: Acquire,
    /// The hash of the acquire.
    pub body: u64,
    /// The call number of the client's request.
    pub call: u64,
}

/// The identity of a grant.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GrantStamp {
    pub fencing_token: u64,
    pub log_index: u64,
    pub path: GrantPath,
}

/// The end state of a lease, and the details that its response needs.
#[derive(Debug)]
pub(crate) struct Ending {
    pub state: LeaseState,
    pub refusal: Option<Box<Refusal>>,
    pub corrections: Corrections,
    /// The usage reported by the release.
    pub used: Option<Load>,
    /// True if a report has corrected the share of the lease's lane.
    pub is_turn_corrected: bool,
    /// True if the provider throttled the lease, so that it does not count.
    pub is_waived: bool,
    /// The extent to which the release has the real usage.
    pub measure: Measure,
}

impl Ending {
    /// An end without further details.
    pub fn of(state: LeaseState) -> Self {
        Self {
            state,
            refusal: None,
            corrections: Corrections::default(),
            used: None,
            is_turn_corrected: false,
            is_waived: false,
            measure: Measure::default(),
        }
    }

    /// An end imposed by the server, with its reason.
    pub fn refused(state: LeaseState, refusal: Refusal) -> Self {
        Self { refusal: Some(Box::new(refusal)), ..Self::of(state) }
    }

    /// Returns true if a client may have done work under the lease.
    fn is_used(&self) -> bool {
        matches!(self.state, LeaseState::Released | LeaseState::Expired)
    }

    fn details(&self, lease: &LeaseRecord) -> Option<Box<EndDetails>> {
        if !self.is_used() {
            let refusal = self.refusal.as_deref().filter(|it| Rejection::of(it).is_some())?;
            let budget = refusal.budget()?.to_owned();
            return Some(Box::new(EndDetails { budget: Some(budget), ..EndDetails::default() }));
        }
        let usage = self.used.as_ref().unwrap_or(&lease.load);
        let dimensions = matches!(usage, Load::Map(_)).then(|| usage.clone());
        (dimensions.is_some() || lease.bill.is_some()).then(|| {
            Box::new(EndDetails {
                dimensions,
                spend: lease.spend(),
                is_waived: self.is_waived,
                budget: None,
            })
        })
    }
}

impl State {
    /// Creates the lease for an acquire. The caller then grants or enqueues it. `others` are the
    /// further resources in whose queues the lease of a pool will wait.
    pub(crate) fn create_lease(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        Submission { acquire, body, call }: Submission,
        Terms { load, ttl_ms, wait_ms }: Terms,
        others: Option<Vec<ResourceId>>,
    ) -> Result<LeaseSeq, InvariantViolation> {
        debug_assert!(self.find_request(&acquire.request).is_none(), "a request has one lease");
        let resource = self.records.resource(id)?;
        debug_assert!(!resource.deleted, "nothing is admitted to a deleted resource");

        let warns = self.level().counts_all_usage() && !self.level().rejects_uncounted_loads();
        if warns && resource.spec.ignores(&load) {
            entry.emit(resource, EventKind::UsageWarning);
        }

        let pool =
            others.map(|others| Box::new(Pool { others, ttl_ms: acquire.ttl_ms.map(TtlMs::get) }));
        let share = (acquire.lane.is_some() || pool.is_some())
            .then(|| Box::new(Share { lane: acquire.lane, pool, ..Share::default() }));
        let resource_name = resource.name.clone();
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.leases_made += 1;
        let seq = LeaseSeq(meta.leases_made);

        let lease = LeaseRecord {
            tag: tag(index::hash(acquire.request.as_str()), seq),
            resource: id,
            resource_name,
            request: acquire.request,
            body,
            load,
            priority: acquire.priority.get(),
            ttl_ms,
            metadata: acquire.metadata,
            arrived: entry.now,
            stage: LeaseStage::Waiting {
                until: entry.now.after_ms(wait_ms),
                alive_until: entry.now.after_us(caps::KEEPALIVE_US),
            },
            client: Client::of_call(call),
            progress: None,
            share,
            is_fast: false,
            bill: None,
            terms: acquire.terms,
            outage: if acquire.try_in_outage { OutageRole::Tries } else { OutageRole::Waits },
        };
        self.insert_lease(seq, lease);
        Ok(seq)
    }

    /// Stores a new lease, which is not listed in any resource yet.
    pub(crate) fn insert_lease(&mut self, seq: LeaseSeq, lease: LeaseRecord) {
        let request_hash = self.indexes.requests.hash(lease.request.as_str());
        self.indexes.requests.insert(request_hash, Retained::Lease(seq).number());
        let replaced =
            self.records.leases.insert(seq, self.records.changes.create(seq.key(), lease));
        debug_assert!(replaced.is_none(), "the number of a lease is never used twice");
    }

    /// Puts a new lease at the end of its priority in each of its queues.
    pub(crate) fn enqueue(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        for id in self.records.lease(seq)?.places() {
            self.join_lane(id, seq);
            let EditLease { lease, resource, .. } = self.records.place_mut(seq, Some(id))?;
            debug_assert!(lease.is_waiting(), "only a waiting lease joins the queue");
            debug_assert!(
                !resource.live.queue.keeps(lease.priority, seq),
                "it joins the queue once"
            );

            resource.push_waiter(seq, lease);
            resource.live.timers.extend(lease.timer().map(|at| (at, seq)));
            let (load, priority) = (lease.load.total(), lease.priority);
            let queued = EventKind::Queued { lease: lease.id(seq), load, priority };
            entry.emit_in(resource, lease.named_lane(), queued);
        }
        Ok(())
    }

    /// Restarts the keepalive timer of a waiting lease.
    pub(crate) fn keep_alive(
        &mut self,
        now: LogTime,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let LeaseStage::Waiting { alive_until, .. } = &lease.stage else { return Ok(()) };
        let next = now.after_us(caps::KEEPALIVE_US);
        // An overdue lease that the work allowance has not reached yet is not revived.
        if next == *alive_until || lease.is_overdue(now) {
            return Ok(());
        }

        debug_assert!(next > *alive_until, "a keepalive never shortens the timer");
        self.edit_live(seq, |lease| {
            if let LeaseStage::Waiting { alive_until, .. } = &mut lease.stage {
                *alive_until = next;
            }
        })
    }

    /// Charges a new or waiting lease to all limits of its only resource, `id`, and to the budgets of
    /// its quote, and makes it held. They must all fit.
    pub(crate) fn grant(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        seq: LeaseSeq,
        quote: Option<Box<Quote>>,
    ) -> Result<(), InvariantViolation> {
        let level = self.level();
        self.charge_lane(entry.now, id, seq)?;
        let EditLease { lease, resource, meta, changes } = self.records.lease_mut(seq)?;
        // Beside a reserve, a bucket with overdraft grants before it is full.
        debug_assert!(
            resource.fits(&lease.load, entry.now, level)
                || lease.outage == OutageRole::Bypassed
                || resource.limits().all(|limit| {
                    let loan = limit.counter.gate.as_ref().map_or(0, |gate| gate.loan_max());
                    let fit = limit.fit_with(limit.needed(&lease.load, level), loan);
                    fit.max(resource.pause_fit()).is_by(entry.now)
                })
                || (!resource.spec.lanes.is_empty()
                    && resource.limits().any(|limit| limit.spec.overdraft)),
            "the lease to grant does not fit"
        );
        let meta = changes.edit(RecordKey::Meta, meta);
        meta.fencing_token += 1;
        let (fencing_token, log_index) = (meta.fencing_token, entry.index);
        self.hold(entry, seq, GrantStamp { fencing_token, log_index, path: GrantPath::Committed })?;
        quote.map_or(Ok(()), |quote| self.charge_budgets(entry, seq, *quote))?;
        if self.records.lease(seq)?.terms.is_some() {
            let lease = self.records.edit_lease(seq)?;
            if lease.terms.take().is_some_and(|terms| terms.paid.is_some()) {
                // Even without prices, its release could state a spend.
                lease.bill.get_or_insert_default().is_paid = true;
            }
        }
        Ok(())
    }

    /// Makes a new or waiting lease held, and charges it.
    pub(crate) fn hold(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        GrantStamp { fencing_token, log_index, path }: GrantStamp,
    ) -> Result<(), InvariantViolation> {
        let level = self.level();
        let EditLease { lease: tracked, resource, changes, .. } = self.records.lease_mut(seq)?;
        if !tracked.is_waiting() {
            return Err(InvariantViolation::new("the lease to grant is not waiting"));
        }
        debug_assert!(!resource.deleted, "a deleted resource grants nothing");

        let lends = resource.spec.feedback.adaptive && resource.reserves().is_none();
        let consumer = (lends && level.lends_headroom())
            .then(|| resource.spec.consumer(tracked.lane(), tracked.priority));
        let timer = tracked.timer();
        let lease = changes.edit(seq.key(), tracked);
        let record = changes.edit(lease.resource.key(), &mut resource.record);
        let is_bypass = lease.outage == OutageRole::Bypassed;
        let charges = record.limits_mut().map(|mut limit| {
            // The rates of an adopted permit are charged by its settle or by the write-off.
            let is_unknown = path == GrantPath::Adopted && limit.spec.rule.is_rate();
            let cost = if is_unknown { 0 } else { limit.cost(&lease.load) };
            if let Some(gate) = limit.counter.gate.as_mut().filter(|_| !is_bypass) {
                gate.space_out_if_saturated(cost, lease.arrived, entry.now);
                gate.count_consumer(consumer, cost, entry.now);
            }
            entry.buckets.extend(limit.bucket_change(UsageChange::Charged(cost)));
            limit.charge(cost, entry.now)
        });
        let charges = charges.collect();
        if !is_bypass {
            lease.outage = OutageRole::Waits;
            record.pacer_mut().into_iter().for_each(|pacer| pacer.count_grant(entry.now));
        }
        if let Some(detector) = record.outage_detector_mut() {
            detector.count_grant(seq, entry.now);
        }
        // The client of a permit has been promised its TTL already.
        if level.bounds_carry_over() && !path.is_fast() {
            lease.ttl_ms = record.spec.lease.ttl_ms(Some(lease.ttl_ms));
        }
        let deadline = entry.now.after_ms(lease.ttl_ms);
        lease.stage = LeaseStage::Held(Holding {
            fencing_token,
            granted: entry.now,
            deadline,
            log_index,
            charges,
        });
        let was_queued = resource.live.queue.remove(lease.priority, seq);
        if lease.client.presence != Presence::Attached {
            let claim_until = Some(entry.now.after_ms(record.spec.queue.claim_ms));
            lease.client = Client { presence: Presence::Attached, claim_until, ..lease.client };
        } else if was_queued
            && level.claims_queued_grants()
            && record.spec.charges_outlast(lease.ttl_ms)
        {
            lease.client.claim_until = Some(deadline);
        }

        let is_new = resource.live.held.insert(seq);
        debug_assert!(is_new, "a lease is granted once");
        resource.add_held_cost(lease);
        timer.map(|at| resource.live.timers.remove(&(at, seq)));
        resource.live.timers.extend(lease.timer().map(|at| (at, seq)));
        debug_assert!(!lease.is_overdue(entry.now), "a new grant is not overdue");

        let granted = EventKind::Granted {
            lease: lease.id(seq),
            load: lease.load.total(),
            priority: lease.priority,
            fencing_token,
            waited_us: entry.now.since_us(lease.arrived),
            path,
        };
        entry.emit_in(resource, lease.named_lane(), granted);
        Ok(())
    }

    /// Sets the deadline of a held lease.
    pub(crate) fn set_deadline(
        &mut self,
        now: LogTime,
        seq: LeaseSeq,
        deadline: LogTime,
    ) -> Result<(), InvariantViolation> {
        debug_assert!(deadline >= now, "a deadline is not in the past");
        if !self.records.lease(seq)?.is_held() {
            return Err(InvariantViolation::new("the lease to extend is not held"));
        }
        self.edit_live(seq, |lease| {
            if let LeaseStage::Held(holding) = &mut lease.stage {
                holding.deadline = deadline;
            }
        })
    }

    /// Edits a live lease within its stage, and updates its timer.
    pub(crate) fn edit_live(
        &mut self,
        seq: LeaseSeq,
        change: impl FnOnce(&mut LeaseRecord),
    ) -> Result<(), InvariantViolation> {
        let EditLease { lease, changes, .. } = self.records.lease_mut(seq)?;
        debug_assert!(!lease.is_ended(), "an ended lease stays as it is");
        let before = lease.timer();
        change(changes.edit(seq.key(), lease));

        let after = lease.timer();
        debug_assert!(after.is_some(), "a live lease has a timer");
        if before == after {
            return Ok(());
        }
        let is_pooled = lease.pool().is_some();
        for id in lease.places() {
            let timers = &mut self.records.resource_mut(id)?.live.timers;
            before.map(|at| timers.remove(&(at, seq)));
            timers.extend(after.map(|at| (at, seq)));
            if is_pooled {
                self.touch(id);
            }
        }
        Ok(())
    }

    /// Ends a live lease, which leaves the queue or frees its concurrency.
    pub(crate) fn end(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        mut ending: Ending,
    ) -> Result<(), InvariantViolation> {
        let state = ending.state;
        debug_assert!(!matches!(state, LeaseState::Waiting | LeaseState::Held), "it must end");
        let lease = self.records.lease(seq)?;
        let id = lease.resource;
        if lease.pool().is_some() {
            self.leave_pool(entry, seq, id)?;
        }
        if !ending.is_turn_corrected && state != LeaseState::Lapsed {
            self.correct_unreported(id, seq);
        }
        self.leave_lane(id, seq);
        let level = self.level();
        let EditLease { lease, resource, changes, .. } = self.records.lease_mut(seq)?;
        let timer = lease.timer();
        let fencing_token = match &lease.stage {
            LeaseStage::Waiting { .. } => {
                let existed = resource.live.queue.remove(lease.priority, seq);
                debug_assert!(existed, "a waiting lease is in the queue");
                None
            }
            LeaseStage::Held(holding) => {
                let existed = resource.live.held.remove(&seq);
                debug_assert!(existed, "a held lease is listed");
                resource.remove_held_cost(lease);
                resource.live.deferred.remove(&seq);
                let record = changes.edit(id.key(), &mut resource.record);
                record.limits_mut().for_each(|mut limit| limit.free(&lease.load));
                record.outage_detector_mut().map(|detector| detector.remove_sample(seq));
                Some(holding.fencing_token)
            }
            LeaseStage::Ended(_) => return Err(InvariantViolation::new("a lease ends twice")),
        };
        timer.map(|at| resource.live.timers.remove(&(at, seq)));
        resource.live.shrink();

        let rejection = ending.refusal.as_deref().and_then(Rejection::of);
        let lease = changes.edit(seq.key(), lease);
        ending.used = ending.used.or_else(|| lease.reported());
        let is_counted = resource.spec.keeps_usage(level) && ending.is_used() && !ending.is_waived;
        let (details, corrections) = (ending.details(lease), ending.corrections.boxed());
        if state == LeaseState::Expired {
            lease.bill.iter_mut().for_each(|bill| bill.end_earmarks(&mut self.indexes.bills));
            await_report(lease, changes.edit(id.key(), &mut resource.record), entry.now, level);
        } else if let Some(bill) = &mut lease.bill {
            bill.close(&mut self.indexes.bills);
        }
        lease.finish(Ended {
            state,
            at: entry.now,
            log_index: entry.index,
            refusal: ending.refusal,
            fencing_token,
            corrections: corrections.clone(),
        });
        debug_assert!(lease.timer().is_none(), "an ended lease has no timer");
        self.indexes.retained_bytes += lease.retained_bytes();
        self.indexes.ended.push(entry.now, seq);

        let ended = EventKind::Ended {
            lease: lease.id(seq),
            load: lease.load.total(),
            priority: lease.priority,
            state,
            rejection,
            corrections,
            used: ending.used.as_ref().map(Load::total),
            details,
        };
        entry.emit_in(resource, lease.named_lane(), ended);
        if is_counted { self.count_lease(seq, ending.used, &ending.measure) } else { Ok(()) }
    }

    /// Evicts an ended lease, which frees its request id. The caller updates the eviction order.
    pub(crate) fn evict(&mut self, seq: LeaseSeq) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        debug_assert!(lease.is_ended(), "only ended leases are evicted");
        self.indexes.retained_bytes =
            self.indexes.retained_bytes.saturating_sub(lease.retained_bytes());
        self.remove_lease(seq);
        Ok(())
    }

    /// Drops a held lease of a deleted resource. Its budgets keep their charges, so it counts in the
    /// usage rows like a lease that has expired.
    pub(crate) fn drop_held(&mut self, seq: LeaseSeq) -> Result<(), InvariantViolation> {
        if self.level().counts_dropped_leases() {
            self.count_lease(seq, self.records.lease(seq)?.reported(), &Measure::default())?;
        }
        self.leave_lane(self.records.lease(seq)?.resource, seq);
        let EditLease { lease, resource, .. } = self.records.lease_mut(seq)?;
        debug_assert!(
            resource.deleted && lease.is_held(),
            "only held leases of a deleted resource are dropped"
        );
        resource.live.held.remove(&seq);
        resource.live.deferred.remove(&seq);
        lease.timer().map(|at| resource.live.timers.remove(&(at, seq)));
        resource.live.shrink();
        self.remove_lease(seq);
        Ok(())
    }

    fn remove_lease(&mut self, seq: LeaseSeq) {
        if let Some(lease) = self.records.leases.remove(seq) {
            let request_hash = self.indexes.requests.hash(lease.request.as_str());
            self.indexes.requests.remove(request_hash, Retained::Lease(seq).number());
            if let Some(bill) = &mut self.records.changes.remove(seq.key(), lease).bill {
                bill.close(&mut self.indexes.bills);
            }
        }
    }
}

impl LeaseRecord {
    /// Enters the last stage, and drops what only a live lease needs.
    fn finish(&mut self, end: Ended) {
        if end.state != LeaseState::Expired {
            self.progress = None;
        }
        if self.share.is_some() {
            self.edit_share(|share| *share = Share { lane: share.lane.take(), ..Share::default() });
        }
        (self.stage, self.client, self.terms) = (LeaseStage::Ended(end), Client::default(), None);
    }
}

/// Derives a tag that cannot be guessed from the lease number without the request id.
fn tag(request_hash: u64, seq: LeaseSeq) -> u32 {
    let mixed = request_hash ^ seq.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    u32::try_from(mixed >> 32).unwrap_or(0)
}
