//! Invariants that the event history of any run must satisfy, independently of the model's
//! outcomes.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_limiter::{Event, EventKind, GrantPath, LeaseId, LeaseState, LogTime, ResourceName};

/// The facts about a lease that are known without querying the core.
#[derive(Debug, Clone, Copy)]
pub struct KnownLease {
    pub priority: u8,
    pub lane: &'static str,
    /// True for the lease of a pool, which may join several queues.
    pub is_pooled: bool,
    /// The time at which it expires if it is held.
    pub deadline: LogTime,
    /// The time at which its wait times out.
    pub until: LogTime,
    /// The deadline for claiming its grant.
    pub claim_until: Option<LogTime>,
    /// True if its client had disconnected, and its queue does not wait for claims.
    pub may_be_overtaken: bool,
}

#[derive(Debug, Clone)]
struct LeaseRecord {
    /// The resources in whose queues it waits, or the one that granted it.
    resources: Vec<ResourceName>,
    priority: u8,
    state: LeaseState,
}

/// The history so far.
#[derive(Debug, Default)]
pub struct History {
    now: LogTime,
    /// The fencing tokens of all grants.
    tokens: BTreeSet<u64>,
    leases: BTreeMap<LeaseId, LeaseRecord>,
}

fn ensure(holds: bool, text: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(text()) }
}

impl History {
    /// Records the events of an entry. `known` returns the parameters of a lease.
    pub fn record(
        &mut self,
        now: LogTime,
        events: &[Event],
        known: impl Fn(LeaseId) -> KnownLease,
    ) -> Result<(), String> {
        ensure(now >= self.now, || format!("log time went back from {} to {now}", self.now))?;
        self.now = now;
        for event in events {
            match event.kind {
                EventKind::Queued { lease, .. } => self.queued(event, lease, known(lease))?,
                EventKind::Granted { lease, fencing_token, path, .. } => {
                    let highest = self.tokens.last().copied().unwrap_or(0);
                    let is_in_order = fencing_token > highest || path.is_fast();
                    ensure(self.tokens.insert(fencing_token) && is_in_order, || {
                        format!("fencing token {fencing_token} is reused or below {highest}")
                    })?;
                    self.granted(event, lease, path, &known)?;
                }
                EventKind::Ended { lease, state, .. } => self.ended(lease, state, known(lease))?,
                EventKind::Withdrawn { lease } => self.withdrawn(event, lease)?,
                EventKind::Deleted => self.deleted(&event.resource),
                _ => {}
            }
            self.check_counts(event, &known)?;
        }

        Ok(())
    }

    /// Checks an event's counts of waiting and held leases. A waiter that is passed over (skipped
    /// because its client disconnected) does not count as waiting. The history knows only which
    /// waiters may be passed over, so it expects a range.
    fn check_counts(
        &self,
        event: &Event,
        lookup: &impl Fn(LeaseId) -> KnownLease,
    ) -> Result<(), String> {
        let Some(standing) = event.standing else { return Ok(()) };
        let (mut waiting, mut held) = (0..=0, 0);
        for (lease, record) in &self.leases {
            match record.state {
                _ if !record.resources.contains(&event.resource) => {}
                LeaseState::Waiting => {
                    let surely_waits = u64::from(!lookup(*lease).may_be_overtaken);
                    waiting = waiting.start() + surely_waits..=waiting.end() + 1;
                }
                LeaseState::Held => held += 1,
                _ => {}
            }
        }

        let is_match = waiting.contains(&standing.queue_depth) && standing.held == held;
        ensure(is_match, || {
            format!("expected {waiting:?} waiting and {held} held leases in {event:?}")
        })
    }

    /// Records that a lease is now in `state`, and only at the event's resource.
    fn begin(&mut self, event: &Event, lease: LeaseId, known: KnownLease, state: LeaseState) {
        let record = LeaseRecord {
            resources: vec![event.resource.clone()],
            priority: known.priority,
            state,
        };
        self.leases.insert(lease, record);
    }

    fn queued(&mut self, event: &Event, lease: LeaseId, known: KnownLease) -> Result<(), String> {
        if let Some(record) = self.leases.get_mut(&lease) {
            let is_new = known.is_pooled && !record.resources.contains(&event.resource);
            record.resources.push(event.resource.clone());
            return ensure(is_new, || format!("{lease} joined the queue again"));
        }
        ensure(self.leases.keys().all(|other| other.seq < lease.seq), || {
            format!("{lease} is not numbered above all earlier leases")
        })?;
        self.begin(event, lease, known, LeaseState::Waiting);
        Ok(())
    }

    /// Records that a pool's lease has left one queue. It must still wait in another.
    fn withdrawn(&mut self, event: &Event, lease: LeaseId) -> Result<(), String> {
        let resources =
            &mut self.leases.get_mut(&lease).ok_or("an unknown lease is withdrawn")?.resources;
        let before = resources.len();
        resources.retain(|resource| *resource != event.resource);
        ensure(before > 1 && resources.len() == before - 1, || {
            format!("invalid withdrawal: {lease} now waits in {resources:?}")
        })
    }

    /// Records a grant, and checks its order. Unless the grant is fast, it must not overtake a
    /// waiter of the same lane that has a higher priority, or the same priority and an earlier
    /// arrival. A pool's lease must have left its other queues.
    fn granted(
        &mut self,
        event: &Event,
        lease: LeaseId,
        path: GrantPath,
        lookup: &impl Fn(LeaseId) -> KnownLease,
    ) -> Result<(), String> {
        let known = lookup(lease);
        let before = self.leases.get(&lease).map(|record| record.state);
        ensure(before.is_none_or(|state| state == LeaseState::Waiting), || {
            format!("{lease} was granted in the state {before:?}")
        })?;
        let is_elsewhere = |record: &LeaseRecord| record.resources != [event.resource.clone()];
        ensure(!self.leases.get(&lease).is_some_and(is_elsewhere), || {
            format!("{lease} still waits elsewhere")
        })?;
        let order = (known.priority, lease.seq);
        let overtaken = self.leases.iter().find(|(other, record)| {
            let is_ahead =
                record.resources.contains(&event.resource) && (record.priority, other.seq) < order;
            let must_go_first =
                |other: KnownLease| other.lane == known.lane && !other.may_be_overtaken;
            record.state == LeaseState::Waiting && is_ahead && must_go_first(lookup(**other))
        });
        ensure(overtaken.is_none() || path.is_fast(), || {
            format!("{lease} overtook {overtaken:?}")
        })?;
        self.begin(event, lease, known, LeaseState::Held);
        Ok(())
    }

    fn ended(
        &mut self,
        lease: LeaseId,
        state: LeaseState,
        known: KnownLease,
    ) -> Result<(), String> {
        let now = self.now;
        let Some(record) = self.leases.get_mut(&lease) else {
            return Err(format!("{lease} ended before it began"));
        };

        let is_valid = match state {
            LeaseState::Released => record.state == LeaseState::Held,
            LeaseState::Expired => record.state == LeaseState::Held && now >= known.deadline,
            LeaseState::Lapsed => {
                record.state == LeaseState::Held
                    && known.claim_until.is_some_and(|at| now >= at.min(known.deadline))
            }
            LeaseState::TimedOut => record.state == LeaseState::Waiting && now >= known.until,
            LeaseState::Cancelled | LeaseState::Rejected => record.state == LeaseState::Waiting,
            LeaseState::Waiting | LeaseState::Held => false,
        };

        ensure(is_valid, || {
            format!("{lease} must not go from {:?} to {state:?} at {now}: {known:?}", record.state)
        })?;
        record.state = state;
        Ok(())
    }

    /// Drops the held leases of a deleted resource, which get no events.
    fn deleted(&mut self, resource: &ResourceName) {
        self.leases.retain(|_, record| {
            !record.resources.contains(resource) || record.state != LeaseState::Held
        });
    }
}
