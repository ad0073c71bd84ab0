//! Checks early rejection (`fail_fast`) by letting the request wait in a copy of the state.
//!
//! In the copy, `fail_fast` is off, the queue is empty, every block is returned, every held lease
//! is refunded, and each calendar resets a second early. A request that was rejected early must not
//! be granted even then. Conversely, if there is nothing to refund, no request may be queued that a
//! pause, a configured rate or a ceiling still blocks after its wait.

use ratequeue_limiter::{
    self as core, Acquire, Blocked, Command, Event, EventKind, LeaseId, LeaseState, LeaseView,
    LimitName, Load, LogTime, Patch, Refusal, Reply, ResourceName, State, caps,
};

use crate::run::{ensure, rebuilt};

/// The cases that a long run must cover. A *hopeless* request is one that was rejected early.
pub const KINDS: [&str; 11] = [
    "rejected early",
    "hopeless in a pause",
    "hopeless under a ceiling",
    "hopeless under a pace",
    "hopeless with overdraft",
    "hopeless before a reset",
    "hopeless beside blocks",
    "hopeless despite refunds",
    "hopeless in a pool",
    "queued and granted",
    "queued and blocked for another reason",
];

/// A way to refund the held leases. The replay tries each, because no single way always refunds the
/// most: only a lapse refunds the cost `one`, and only a release refunds the drained units of an
/// overdraft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refund {
    Lapse,
    Release,
    /// A release just before the wait ends.
    LateRelease,
}

/// A copy of the state in which one request waits for one resource.
struct Replay<'a> {
    state: State,
    index: u64,
    resource: &'a ResourceName,
}

/// Checks the decision to queue or reject a new acquire, given the state after it. Returns the
/// cases that occurred, for the coverage tally.
pub fn check(
    state: &State,
    acquire: &Acquire,
    events: &[Event],
) -> Result<Vec<&'static str>, String> {
    let is_rejected = events.iter().any(|event| matches!(event.kind, EventKind::Refused { .. }));
    let queued = events.iter().filter(|event| matches!(event.kind, EventKind::Queued { .. }));
    let queued: Vec<_> = queued.map(|event| &event.resource).collect();
    let mut covered_cases = Vec::new();
    if !is_rejected && queued.is_empty() {
        return Ok(covered_cases);
    }

    let members: Vec<_> = acquire.members().filter_map(|name| state.resource(name)).collect();
    let longest_ms = members.iter().map(|member| member.spec.queue.max_wait_ms).max().unwrap();
    let wait_ms = acquire.wait_ms.get().min(longest_ms);
    for member in &members {
        if !member.spec.fail_fast || wait_ms.min(member.spec.queue.max_wait_ms) == 0 {
            continue;
        }
        covered_cases.extend(match queued.contains(&&member.name) {
            true => Vec::from_iter(check_queued(state, &member.name, acquire, wait_ms)?),
            false => check_rejected(state, &member.name, acquire, wait_ms)?,
        });
    }
    Ok(covered_cases)
}

/// Checks that a rejected request would not have been granted by waiting.
fn check_rejected(
    state: &State,
    name: &ResourceName,
    acquire: &Acquire,
    wait_ms: u64,
) -> Result<Vec<&'static str>, String> {
    let (spec, usage) =
        (state.resource(name).unwrap().spec, state.usage(name, state.now()).unwrap());
    let lane_max_waiting =
        spec.lane(acquire.lane.as_ref().unwrap_or(&core::LaneName::DEFAULT)).max_waiting;
    let waiting = state.waiting(name, None, 1_000, state.now()).unwrap();
    let in_lane = waiting.iter().filter(|waiter| waiter.lane == acquire.lane).count();
    // A full queue or lane explains the rejection, so it was not an early one.
    if waiting.len() >= spec.queue.max_waiting as usize
        || lane_max_waiting.is_some_and(|max| in_lane >= max as usize)
    {
        return Ok(Vec::new());
    }

    let refunds = [Refund::Lapse, Refund::Release, Refund::LateRelease];
    let mut blocked = Blocked::default();
    // Without held leases, the three ways to refund are the same, so one is enough.
    for refund in refunds.into_iter().take(if usage.held > 0 { 3 } else { 1 }) {
        blocked = match Replay::new(state, name)?.wait(acquire, wait_ms, refund) {
            Ok(None) => {
                return Err(format!("{name} rejected early, but waiting succeeds with {refund:?}"));
            }
            Ok(Some(blocked)) => blocked,
            Err(
                Refusal::LoadExceedsCapacity { .. }
                | Refusal::DimensionNeeded { .. }
                | Refusal::Uncounted(_),
            ) => {
                return Ok(Vec::new());
            }
            Err(refusal) => return Err(format!("waiting in the copy failed: {refusal}")),
        };
    }
    let violated = || blocked.violated.iter().flatten().map(|limit| &spec.limits[limit]);
    let kinds = [
        ("rejected early", true),
        ("hopeless in a pause", blocked.pause.is_some()),
        ("hopeless under a ceiling", !blocked.ceilings.is_empty()),
        ("hopeless under a pace", usage.limits.iter().any(|limit| limit.pace.is_some())),
        ("hopeless with overdraft", violated().any(|limit| limit.overdraft)),
        ("hopeless before a reset", violated().any(|limit| limit.calendar().is_some())),
        ("hopeless beside blocks", usage.blocks > 0),
        ("hopeless despite refunds", usage.held > 0),
        ("hopeless in a pool", !acquire.alternatives.is_empty()),
    ];
    Ok(kinds.into_iter().filter_map(|(kind, is_met)| is_met.then_some(kind)).collect())
}

/// Checks that a queued request should not have been rejected early. Skips the check if a held
/// lease or a block could still free capacity.
fn check_queued(
    state: &State,
    name: &ResourceName,
    acquire: &Acquire,
    wait_ms: u64,
) -> Result<Option<&'static str>, String> {
    let usage = state.usage(name, state.now()).unwrap();
    if usage.held + usage.blocks > 0 {
        return Ok(None);
    }
    // A request that fits at the very end of its wait may be queued, although it then times out.
    let mut replay = Replay::new(state, name)?;
    let blocked =
        replay.wait(acquire, wait_ms + 1, Refund::Lapse).map_err(|error| error.to_string())?;
    let Some(blocked) = blocked else { return Ok(Some("queued and granted")) };

    let spec = state.resource(name).unwrap().spec;
    let usage = replay.state.usage(name, replay.state.now()).unwrap();
    let is_rate = |limit: &LimitName| spec.limits[limit].rule.is_rate();
    // Look for a configured rate that still blocks the request. With lane reserves or a pace, a
    // limit can block for other reasons, so it counts only if the request exceeds its quota.
    let is_full = usage.limits.iter().filter(|limit| is_rate(&limit.name)).any(|limit| {
        let has_reserves = spec.lanes.values().any(|lane| lane.reserve.contains_key(&limit.name));
        // While the quota is unknown, `used` omits the debit.
        let granted_units = limit.used.checked_sub(limit.debited).unwrap_or(limit.used);
        let cost = acquire.load.cost(&limit.cost);
        let exceeds_quota = granted_units > 0
            && granted_units + cost > limit.quota.max(spec.limits[&limit.name].rule.capacity());
        blocked.violated.contains(&Some(limit.name.clone()))
            && (exceeds_quota || !(has_reserves || spec.feedback.adaptive))
    });
    let is_paused = usage.paused.as_ref().is_some_and(|pause| pause.remaining_ms.is_some());
    ensure(!is_paused && !is_full && !blocked.ceilings.iter().any(is_rate), || {
        format!("{name} queued a request that stays {blocked:?} at {usage:?}")
    })?;
    Ok(Some("queued and blocked for another reason"))
}

impl<'a> Replay<'a> {
    /// Copies the state, empties the queue, returns the blocks and turns `fail_fast` off.
    fn new(state: &State, resource: &'a ResourceName) -> Result<Self, String> {
        // The log index starts far above any index of the original run.
        let mut replay = Self { state: rebuilt(state)?, index: 1 << 40, resource };
        let waiting = state.waiting(resource, None, 1_000, state.now()).unwrap();
        if !waiting.is_empty() {
            let leases = waiting.iter().map(|lease| lease.id).collect();
            replay.apply(Command::Cancel(core::Cancel { leases })).unwrap();
        }
        for block in state.blocks_of(resource) {
            let mut sync = core::SyncBlocks::new(core::HolderId { node: block.node, process: 1 });
            sync.closes.push(core::CloseBlock { block: block.id, granted: block.settled });
            replay.apply(Command::SyncBlocks(sync)).unwrap();
        }

        let queue = core::QueuePatch { max_wait_ms: Patch::Set(60_000), ..Default::default() };
        let (queue, fail_fast) = (Patch::Set(queue), Patch::Reset);
        let patch = core::PatchResource::new(
            core::RequestId::new("patch").unwrap(),
            state.resource(resource).unwrap().template.unwrap_or(resource.clone()),
            core::ResourcePatch { queue, fail_fast, ..Default::default() },
        );
        replay.apply(Command::PatchResource(patch)).unwrap();
        Ok(replay)
    }

    fn apply(&mut self, command: Command) -> core::Outcome {
        self.apply_at(self.state.now(), command)
    }

    fn apply_at(&mut self, stamp: LogTime, command: Command) -> core::Outcome {
        self.index += 1;
        self.state.apply(self.index, stamp, vec![command]).outcomes.remove(0)
    }

    /// Lets a request wait. Returns the limits that still block it in the last microsecond of its
    /// wait, or `None` if it is granted.
    fn wait(
        &mut self,
        acquire: &Acquire,
        wait_ms: u64,
        refund: Refund,
    ) -> Result<Option<Blocked>, Refusal> {
        let last = self.state.now().after_us(wait_ms * 1000 - 1);
        let held = self.state.held(self.resource, None, 1_000, self.state.now()).unwrap();
        let acquire = Acquire {
            request: core::RequestId::new("replay").unwrap(),
            resource: self.resource.clone(),
            wait_ms: core::WaitMs::new(wait_ms).unwrap(),
            alternatives: Default::default(),
            terms: None,
            ..acquire.clone()
        };
        let Reply::Acquired(lease) = self.apply(Command::Acquire(acquire))? else { unreachable!() };

        if refund == Refund::LateRelease {
            self.pass_time(lease.id, last);
        }
        held.iter().rev().for_each(|held| self.refund(held, refund));
        self.pass_time(lease.id, last);
        match self.state.lease(lease.id, self.state.now()).unwrap().state() {
            LeaseState::Waiting => {
                Ok(Some(self.state.blockers(self.resource, lease.id, last).unwrap()))
            }
            LeaseState::Held => Ok(None),
            ended => Err(Refusal::LeaseEnded(ended)),
        }
    }

    /// Refunds as much of a lease as possible. Errors are ignored, because the lease may have been
    /// delivered, or may have expired meanwhile.
    fn refund(&mut self, held: &LeaseView, refund: Refund) {
        if let (Refund::Lapse, Some((call, _))) = (refund, self.state.caller(held.id)) {
            let calls = vec![(held.id, call)];
            let _ = self.apply(Command::Detach(core::Detach { calls, for_good: true }));
        }
        let zeros = held.load.dimensions().map(|(name, _)| (name.clone(), 0));
        let used = match held.load {
            Load::Scalar(_) => Load::Scalar(0),
            Load::Map(_) => Load::Map(std::sync::Arc::new(zeros.collect())),
        };
        let _ = self.apply(Command::Release(core::Release::new(held.id, Some(used))));
    }

    /// Advances time to `until`, or until the waiter stops waiting. Meanwhile begins calendar
    /// periods as the leader would, and sends the waiter's keepalives.
    fn pass_time(&mut self, waiter: LeaseId, until: LogTime) {
        while self.state.is_waiting(waiter) {
            let (now, margin_us) = (self.state.now(), caps::PERIOD_END_ERROR_MS * 1000);
            let first = self.state.periods().iter().min_by_key(|(_, period)| period.ends_at);
            let reset =
                first.map(|(_, period)| LogTime(period.ends_at.0.saturating_sub(margin_us)));
            if let Some((calendar, period)) = first.filter(|_| reset <= Some(now)) {
                // The first report for a calendar resets nothing. Let that period end at once, so
                // that the next report does.
                let remaining_ms = period.number.map_or(1, |_| calendar.period.length_ms());
                let (calendar, number) = (calendar.clone(), period.number.unwrap_or(0) + 1);
                let begin = core::BeginPeriod { calendar, number, remaining_ms };
                self.apply(Command::BeginPeriod(begin)).unwrap();
            } else if now < until {
                let times = [reset, self.state.next_due(), Some(now.after_ms(10_000))];
                let next = times.into_iter().flatten().fold(until, Ord::min);
                let keepalive = core::Keepalive { leases: vec![waiter] };
                self.apply_at(next, Command::Keepalive(keepalive)).unwrap();
            } else {
                return;
            }
        }
    }
}
