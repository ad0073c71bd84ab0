//! A naive reference model of the limiter. It uses plain vectors, has no indexes or timer queues,
//! and shares no code with the *core*, the real limiter.
//!
//! It predicts the outcome of each command and the events of every lease. Its work per entry is
//! unbounded, but the sequences are too short to reach the core's bounds.
//!
//! A log entry is applied by `begin`, then `apply_command` for each command, and then `end`. Times
//! are microseconds of log time, unless a name ends in `_ms`. Leases and resources are identified
//! by their index in `Model::leases` and `Model::resources`. A *request* is a number that stands
//! for an idempotency key, and a *call* numbers one attempt of a request.

pub mod bill;
mod blocks;
mod budgets;
mod calendars;
mod changes;
pub mod daily;
mod early_rejection;
mod earmarks;
mod lanes;
mod leases;
pub mod limit;
mod names;
mod pools;
pub mod pricing;
mod reports;
mod shares;
mod templates;
mod turns;

use std::collections::{BTreeMap, VecDeque};

use crate::steps::{Acquire, Command, Cost, Kind, Limit, Load, Report, Spec};
use bill::Bill;
use blocks::{Block, Permit};
use calendars::Period;
use daily::Rows;
use lanes::Lanes;
use limit::{Charged, TrackedLimit, capacity, cost, max_cost};
use reports::{Pause, Progress};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStage {
    Waiting,
    Held,
    Released,
    Expired,
    Cancelled,
    TimedOut,
    Rejected,
    Lapsed,
}

/// The connection state of a lease's client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Attached,
    /// The client has disconnected, but its waiter can still be granted.
    Detached,
    /// The client has disconnected, and the queue skips its waiter until the client returns.
    PassedOver,
}

/// The outcome of a command, without the values that are estimates, such as a retry delay. A
/// `usize` is a lease, and the strings name limits unless noted otherwise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Waiting(usize),
    Held(usize),
    LimitExceeded(Vec<String>),
    QueueFull(Vec<String>),
    WaitTimeout,
    LoadExceeds(String),
    DimensionNeeded(String),
    /// The idempotency key was already used for a different command.
    Conflict,
    NoResource,
    NoLease,
    Expired,
    NotHeld(LeaseStage),
    Ended(LeaseStage),
    ResourceDeleted,
    Released {
        stage: LeaseStage,
        refunded: Vec<(String, u64)>,
        debited: Vec<(String, u64)>,
    },
    Extended(usize),
    /// The response to a reattach or a recharge: the lease, and the stage that its client sees.
    Attended(usize, LeaseStage),
    Put {
        created: bool,
        version: u64,
    },
    Patched {
        version: u64,
    },
    Deleted,
    /// The resource's actual version, or `None` if it does not exist.
    WrongVersion(Option<u64>),
    Invalid,
    Paused,
    Malformed,
    /// An acknowledgement without a result.
    Noted,
    LaneFull(Vec<String>),
    IsInstance,
    TemplateInUse,
    /// The name of a pool's resource that does not exist.
    NoMember(String),
    /// The budget that rejected the request, and its rejection.
    Budget(String, Box<Response>),
    /// The field that the name of a budget needs.
    Missing(String),
    Unpriced,
    /// No price covers the work. Names the price to add, if any would.
    NeedsPrice(Option<String>),
    Uncounted,
    /// The rejections by a pool's resources. The core may report any one of them, because its
    /// choice depends on estimates.
    OneOf(Vec<Response>),
    /// The leases that were created for settled or adopted permits.
    Permits(Vec<usize>),
}

impl Response {
    /// Returns true for a rejection by the earmarks on a budget.
    pub fn is_by_earmarks(&self) -> bool {
        let Self::Budget(_, fault) = self else { return false };
        matches!(&**fault, Self::LimitExceeded(by) if by[0].starts_with("earmark:"))
    }
}

/// An event of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseEvent {
    Queued,
    Granted,
    /// A grant was delivered late, so it was refunded and waits to be charged again.
    Deferred,
    Recharged,
    /// A pool's lease left one of its queues.
    Withdrawn,
    Ended(LeaseStage),
}

#[derive(Debug, Clone)]
pub struct Lease {
    pub acquire: Acquire,
    /// The lease's sequence number. A permit's number is reserved when its block opens, so it can
    /// be lower than the numbers of earlier leases.
    pub number: u64,
    pub resource: usize,
    pub stage: LeaseStage,
    arrived: u64,
    /// The time at which its wait times out.
    pub until: u64,
    /// The time at which a waiter is cancelled unless it gets a keepalive.
    pub alive_until: u64,
    pub ttl_ms: u64,
    /// The time at which a held lease expires.
    pub deadline: u64,
    /// The call whose disconnect detaches the lease, or 0 if no disconnect does.
    call: u64,
    pub presence: Presence,
    /// True if the queue has ever skipped this lease because its client had disconnected.
    pub passed_over: bool,
    /// The time at which its grant lapses unless a client claims it.
    pub claim_until: Option<u64>,
    charges: BTreeMap<&'static str, Charged>,
    /// The reason why a waiting lease ended, as reported to its request.
    reason: Option<Response>,
    /// The response to its release, which a repeated release gets too.
    released: Option<Response>,
    pub ended_at: u64,
    pub is_evicted: bool,
    pub progress: Progress,
    /// The other resources in whose queues a pool's lease waits, besides `resource`.
    pub pool: Option<Vec<usize>>,
    lane_charges: Vec<Charged>,
    /// True if it was granted from its lane's reserve while it was not the lane's turn.
    is_out_of_turn: bool,
    /// `Some` if the lease was granted from a block. `salt` is then the salt of that block.
    pub permit: Option<Permit>,
    pub salt: u128,
    /// True if a retry of its request does not find it.
    is_unkeyed: bool,
}

#[derive(Debug)]
pub struct Resource {
    pub name: &'static str,
    pub spec: Spec,
    pub limits: BTreeMap<&'static str, TrackedLimit>,
    pub version: u64,
    pub deleted: bool,
    pub pause: Pause,
    pub lanes: Lanes,
    /// The template of an instance.
    pub template: Option<usize>,
    /// True if the core has evicted this instance. The model keeps its usage, so only puts, deletes
    /// and `rank` may depend on this.
    pub is_evicted: bool,
    /// The order of creation, in which resources that are due at the same time are advanced.
    rank: u64,
    /// True until the waiters have been checked against a new spec.
    is_changed: bool,
    /// The log entry in which the current spec took effect.
    changed_in: u64,
}

impl Resource {
    /// Returns true if a lease's charge outlasts its TTL, in a bill, in daily usage, or in a rate
    /// limit with a longer window.
    fn outlasts(&self, lease: &Lease) -> bool {
        let Spec { limits, billing, .. } = &self.spec;
        let is_longer = |it: &Limit| it.kind != Kind::Concurrency && it.window_ms > lease.ttl_ms;
        billing.is_billed() || billing.usage_days > 0 || limits.values().any(is_longer)
    }
}

/// A successful change of a resource, stored so that a retry gets the same response.
#[derive(Debug)]
struct RememberedRequest {
    request: u64,
    command: Command,
    response: Response,
    at: u64,
    /// True if the retention has been restarted, which happens at most once.
    renewed: bool,
}

#[derive(Debug, Default)]
pub struct Model {
    /// The feature level, which selects the version of the rules.
    pub level: u32,
    pub now: u64,
    pub leases: Vec<Lease>,
    pub resources: Vec<Resource>,
    remembered: Vec<RememberedRequest>,
    limits_created: u64,
    /// The day assigned to the usage rows that were created before any date was known. Set from
    /// level 7 on.
    first_date: Option<i64>,
    /// Each request's lease at the start of the entry. A release in the entry refers to that lease.
    pub targets: BTreeMap<u64, usize>,
    /// The events of the current entry, as (resource, lease, event).
    pub events: Vec<(usize, usize, LeaseEvent)>,
    /// The rare cases that occurred in the current entry, for the coverage tally.
    pub covered_cases: Vec<&'static str>,
    resources_created: u64,
    /// The current periods, by period length and time zone.
    periods: BTreeMap<(u64, &'static str), Period>,
    /// The count of calendar resets so far.
    resets: u64,
    /// True once a resource has used the calendar of usage rows.
    has_dated_rows: bool,
    /// The resources that have yet to be advanced, because a pool's lease or a charge to a budget
    /// has changed them.
    touched: VecDeque<usize>,
    /// The count of log entries so far, which is also the number of the current entry.
    entries: u64,
    /// The count of lease numbers that were issued or reserved.
    numbers: u64,
    pub blocks: Vec<Block>,
    /// By resource, the time until which its blocks are recalled because they caused a rejection.
    recalled_until: BTreeMap<usize, u64>,
    /// The blocks as they were when the entry began.
    pub block_targets: Vec<Block>,
    /// The bill of each granted lease, by lease.
    pub bills: BTreeMap<usize, Bill>,
    /// Daily usage rows.
    pub rows: Rows,
    /// Monthly rows, by the first day of their month.
    pub months: Rows,
}

impl Model {
    pub fn at_level(level: u32) -> Self {
        Self { level, ..Self::default() }
    }

    /// Begins a log entry: advances the time, and runs the timers that are due.
    pub fn begin(&mut self, stamp: u64) {
        // A gap of more than 5 s may mean that the previous entry was committed late. Restart the
        // retention of the changes from the last 5 s before the gap, so that retries still find
        // them.
        if self.level > 3 && stamp > self.now + 5_000_000 {
            for request_record in &mut self.remembered {
                if !request_record.renewed && request_record.at + 5_000_000 >= self.now {
                    (request_record.at, request_record.renewed) = (stamp, true);
                }
            }
        }
        self.now = self.now.max(stamp);
        self.entries += 1;
        self.events.clear();
        self.run_block_timers();
        self.advance_all();
        self.sweep_rows();
    }

    fn advance_all(&mut self) {
        let mut ids: Vec<_> = (0..self.resources.len()).collect();
        ids.sort_by_key(|id| self.resources[*id].rank);
        ids.into_iter().for_each(|id| self.advance_with_dependents(id));
    }

    /// Ends a log entry: evicts at most `max_records` ended leases and stored changes that are at
    /// least 60 s old, oldest first. An expired lease whose bill awaits a usage report is archived
    /// instead, and is evicted 10 minutes after it ended.
    pub fn end(&mut self, max_records: usize) {
        for _ in 0..max_records {
            let lease = (0..self.leases.len())
                .filter(|id| self.is_evictable(*id))
                .min_by_key(|id| self.leases[*id].ended_at);
            let request_record = (!self.remembered.is_empty()).then_some(0);
            let lease_at = lease.map(|id| self.leases[id].ended_at);
            let request_record_at = request_record.map(|id| self.remembered[id].at);

            let is_old = |at: u64| at + 60_000_000 <= self.now;
            match (lease_at, request_record_at) {
                (Some(at), other) if other.is_none_or(|other| at <= other) && is_old(at) => {
                    let awaits = self.bills.get(&lease.unwrap()).is_some_and(|it| it.awaits_report);
                    let lease = &mut self.leases[lease.unwrap()];
                    lease.progress.is_archived = awaits && !lease.progress.released_late;
                    (lease.is_evicted, lease.is_unkeyed) = (!lease.progress.is_archived, true);
                }
                (other, Some(at)) if other.is_none_or(|other| at < other) && is_old(at) => {
                    _ = self.remembered.remove(0)
                }
                _ => break,
            }
        }
        for lease in self.leases.iter_mut().filter(|lease| lease.progress.is_archived) {
            lease.is_evicted = lease.ended_at + 600_000_000 <= self.now;
        }
    }

    fn is_evictable(&self, id: usize) -> bool {
        let lease = &self.leases[id];
        !lease.is_evicted
            && !lease.progress.is_archived
            && !matches!(lease.stage, LeaseStage::Waiting | LeaseStage::Held)
    }

    pub fn find(&self, name: &str) -> Option<usize> {
        self.resources.iter().position(|resource| resource.name == name && !resource.deleted)
    }

    /// Returns the current lease of a request.
    pub fn lease_of_request(&self, request: u64) -> Option<usize> {
        let is_known = |lease: &Lease| !lease.is_evicted && !lease.is_unkeyed;
        self.leases.iter().position(|lease| lease.acquire.request == request && is_known(lease))
    }

    /// Returns the waiters in queue order, without those that were passed over.
    pub fn queue(&self, resource: usize) -> Vec<usize> {
        self.waiters_where(resource, |presence| presence != Presence::PassedOver)
    }

    /// Returns the waiters whose connection state `include` accepts, in queue order.
    pub fn waiters_where(&self, resource: usize, include: impl Fn(Presence) -> bool) -> Vec<usize> {
        let mut queue: Vec<usize> = (0..self.leases.len())
            .filter(|id| {
                self.leases[*id].is_in(resource) && self.leases[*id].stage == LeaseStage::Waiting
            })
            .filter(|id| include(self.leases[*id].presence))
            .collect();
        queue.sort_by_key(|id| (self.leases[*id].acquire.priority, *id));
        queue
    }

    /// Returns the total cost of the held leases under a limit.
    pub fn held_cost(&self, resource: usize, name: &str) -> u64 {
        let spec = &self.resources[resource].limits[name].spec;
        let held = self.leases.iter().filter(|lease| {
            lease.resource == resource && lease.stage == LeaseStage::Held && !lease.is_evicted
        });
        held.map(|lease| cost(spec, &lease.acquire.load)).sum()
    }

    /// Returns the limits that have too little free capacity for a load now.
    fn blocking(&self, id: usize, load: &Load) -> Vec<String> {
        let limits = self.resources[id].limits.iter();
        let blocking =
            limits.filter(|(name, limit)| !self.fits(id, name, self.needed(&limit.spec, load)));
        blocking.map(|(name, _)| (*name).to_owned()).collect()
    }

    /// Returns true if a limit has the needed units free, besides those that blocks reserve.
    fn fits(&self, id: usize, name: &str, needed: u64) -> bool {
        let (limit, reserved) = (&self.resources[id].limits[name], self.reserved(id, name));
        let is_possible = reserved == 0 || needed + reserved <= capacity(&limit.spec);
        is_possible && limit.fits(needed + reserved, self.held_cost(id, name), self.now)
    }

    /// Returns the units that must be free. From level 2 on, a cost of 0 needs one free unit, which
    /// is not charged. Limits on spend are exempt.
    fn needed(&self, limit: &Limit, load: &Load) -> u64 {
        let cost = cost(limit, load);
        let needs_one_unit = limit.cost != Cost::Spend;
        if self.level > 1 && needs_one_unit { cost.max(1) } else { cost }
    }

    /// Returns the rejection for a load that no lane can ever be granted.
    fn permanent_rejection(&self, id: usize, load: &Load) -> Option<Response> {
        let limits = &self.resources[id].limits;
        let dimension =
            limits.iter().find(|(_, limit)| !matches!(limit.spec.cost, Cost::One | Cost::Load));
        if let (Load::Scalar(_), Some((name, _))) = (load, dimension) {
            return Some(Response::DimensionNeeded((*name).to_owned()));
        }
        let exceeded =
            limits.iter().find(|(_, limit)| cost(&limit.spec, load) > max_cost(&limit.spec));
        exceeded.map(|(name, _)| Response::LoadExceeds((*name).to_owned()))
    }

    /// From level 10 on, rejects a map if the limits count dimensions, but none that it has. Prices,
    /// budgets and a limit on the load count every map.
    fn uncounted_rejection(&self, id: usize, load: &Load) -> Option<Response> {
        let spec = &self.resources[id].spec;
        let has = |costs: [Cost; 2]| spec.limits.values().any(|limit| costs.contains(&limit.cost));
        let is_uncounted = has([Cost::Spend, Cost::Output])
            && !has([Cost::Load, Cost::DimensionA])
            && !spec.billing.is_billed();
        (self.level > 9 && matches!(load, Load::Map { .. }) && is_uncounted)
            .then_some(Response::Uncounted)
    }

    fn end_lease(&mut self, lease: usize, stage: LeaseStage, reason: Option<Response>) {
        self.leave_pool(lease, self.leases[lease].resource);
        let now = self.now;
        let ended = &mut self.leases[lease];
        ended.stage = stage;
        ended.progress.deferral = None;
        ended.reason = reason;
        ended.ended_at = now;
        self.events.push((ended.resource, lease, LeaseEvent::Ended(stage)));
    }

    /// Makes a lease held, and charges its lane, the resource's limits and the budgets.
    fn grant(&mut self, lease: usize, was_queued: bool) {
        self.charge_lane(lease, was_queued);
        let granted = &mut self.leases[lease];
        granted.stage = LeaseStage::Held;
        let resource = granted.resource;
        if self.level > 3 && granted.permit.is_none() {
            granted.ttl_ms = granted.ttl_ms.min(self.resources[resource].spec.max_ttl_ms);
        }
        granted.deadline = self.now + granted.ttl_ms * 1000;
        granted.progress.charged_at = self.now;
        // A grant lapses unless it is claimed in time. A disconnected client has `claim_ms` for
        // that. From level 6 on, a connected waiter has its TTL, if the charge would outlast the
        // TTL.
        if granted.presence != Presence::Attached {
            granted.presence = Presence::Attached;
            granted.claim_until = Some(self.now + self.resources[resource].spec.claim_ms * 1000);
        } else if was_queued && self.level > 5 && self.resources[resource].outlasts(granted) {
            granted.claim_until = Some(granted.deadline);
        }
        for (name, limit) in &mut self.resources[resource].limits {
            let units = cost(&limit.spec, &granted.acquire.load);
            let charge = match granted.permit {
                None | Some(Permit::Reserved) => limit.charge(lease, units, self.now),
                // The load of an adopted permit is unknown, and is charged when it is settled.
                Some(Permit::Adopted) if limit.spec.kind != Kind::Concurrency => {
                    limit.count(lease, 0, self.now)
                }
                Some(_) => limit.count(lease, units, self.now),
            };
            granted.charges.insert(name, charge);
        }
        self.events.push((resource, lease, LeaseEvent::Granted));
        let acquire = self.leases[lease].acquire.clone();
        match self.leases[lease].permit {
            None => self.charge_budgets(lease, resource, &acquire),
            Some(permit) => self.bill_permit(lease, resource, &acquire, permit == Permit::Adopted),
        }
    }

    /// Applies one command of the current entry, and returns the expected response.
    pub fn apply_command(&mut self, command: &Command) -> Response {
        let response = self.execute(command);
        // If the command itself caused the grant, its response delivers the lease, so the client
        // need not claim it.
        if self.level > 5
            && let Response::Held(lease) | Response::Attended(lease, LeaseStage::Held) = response
        {
            let lease = &mut self.leases[lease];
            lease.claim_until.take_if(|at| *at == lease.deadline);
        }
        self.advance_touched();
        response
    }

    fn execute(&mut self, command: &Command) -> Response {
        match command {
            Command::Acquire(acquire, call) => {
                let response = self.acquire(acquire, *call);
                self.recall_after(acquire, &response);
                response
            }
            Command::Reattach { request, call } => {
                let Some(lease) = self.target(*request) else { return Response::NoLease };
                self.attach(lease, *call);
                Response::Attended(lease, self.leases[lease].visible_stage())
            }
            Command::Detach { calls, for_good } => {
                for (request, call) in calls {
                    let Some(lease) = self.target(*request) else { continue };
                    let id = self.leases[lease].resource;
                    let is_current_call = *call != 0 && self.leases[lease].call == *call;
                    if *for_good && is_current_call {
                        self.abandon(*request);
                    } else if is_current_call {
                        self.detach(lease);
                    }
                    self.grant_waiters(id);
                }
                Response::Noted
            }
            Command::Release { request, report } => self.release(*request, report),
            Command::Extend { request, ttl_ms, report } => self.extend(*request, *ttl_ms, report),
            Command::Recharge { request } => {
                let Some(lease) = self.target(*request) else { return Response::NoLease };
                self.defer_if_late(lease);
                Response::Attended(lease, self.leases[lease].visible_stage())
            }
            Command::BeginPeriod { period_ms, zone, number, remaining_ms } => {
                self.begin_period((*period_ms, *zone), *number, *remaining_ms);
                Response::Noted
            }
            Command::Sync(sync) => self.sync(sync),
            Command::Adopt { request, resource, block, skip, is_forged } => {
                let target = self.block_target(resource, *block).filter(|_| !is_forged).cloned();
                self.adopt(*request, target.as_ref(), *skip)
            }
            Command::Cancel { requests } => self.cancel(requests),
            Command::Keepalive { requests } => {
                for request in requests {
                    self.keep_alive(self.target(*request));
                }
                Response::Noted
            }
            Command::Tick => Response::Noted,
            Command::Put { request, .. }
            | Command::Patch { request, .. }
            | Command::Pause { request, .. }
            | Command::Resume { request, .. }
            | Command::Delete { request, .. } => self.change_once(*request, command),
        }
    }

    /// Cancels waiters, and ends the grants that no client has received. Starts at the back of the
    /// queue, because cancelling the head first could grant one of the other waiters.
    fn cancel(&mut self, requests: &[u64]) -> Response {
        let order = |id: usize| {
            let lease = &self.leases[id];
            (
                (lease.stage == LeaseStage::Waiting).then_some(lease.acquire.priority),
                lease.number,
                id,
            )
        };
        let leases = requests.iter().filter_map(|request| self.target(*request));
        let mut leases: Vec<_> = leases.map(order).collect();
        leases.sort_unstable();
        for (waiting_priority, _, id) in leases.into_iter().rev() {
            let lease = &self.leases[id];
            let resource = lease.resource;
            let undelivered = lease.progress.deferral.is_some() && lease.call != 0;
            if waiting_priority.is_some() || lease.claim_until.is_some() || undelivered {
                self.abandon(lease.acquire.request);
            }
            self.grant_waiters(resource);
        }
        Response::Noted
    }

    /// Ends a lease that no client has received.
    fn abandon(&mut self, request: u64) {
        let lease = self.targets[&request];
        if self.level > 3 && self.leases[lease].stage == LeaseStage::Held {
            self.leases[lease].claim_until = Some(self.now);
            self.lapse(lease);
            self.grant_waiters(self.leases[lease].resource);
        } else if matches!(self.leases[lease].stage, LeaseStage::Waiting | LeaseStage::Held) {
            self.release(request, &Report::default());
        }
    }

    /// Returns the lease that a request had at the start of the entry, unless it is evicted.
    fn target(&self, request: u64) -> Option<usize> {
        self.targets.get(&request).copied().filter(|lease| !self.leases[*lease].is_evicted)
    }

    /// Gives a waiter another 15 s before it is cancelled for lack of a keepalive.
    fn keep_alive(&mut self, lease: Option<usize>) {
        if let Some(lease) = lease.filter(|lease| self.leases[*lease].stage == LeaseStage::Waiting)
        {
            let Lease { until, alive_until, .. } = self.leases[lease];
            self.leases[lease].alive_until = self.now + 15_000_000;
            if until.min(alive_until) != until.min(self.now + 15_000_000) {
                self.touch_pool(lease);
            }
        }
    }
}
