//! Adaptive resources under random commands.
//!
//! A model of the pace controller would only duplicate its code. This test reads each pace from the
//! core instead, and checks that the core admits neither too much nor too little at that pace:
//!
//! ```text
//!   books.rs  tracks the charges of a resource from its commands and events
//!   floor.rs  no grant exceeds the configured limit, a ceiling, or the quota or pace of a window
//!   cover.rs  no limit blocks a request without a reason, or for long after any feedback
//!   bound.rs  a reference model of a rate limit, which floor.rs and cover.rs share
//! ```
//! `tenants.rs` checks budgets in such a run, and `early_rejection.rs` early rejection.
//!
//! Every command and every due time gets its own log entry. The definition and the pace that are
//! read after an entry are therefore the ones under which its grants were made.

mod books;
mod bound;
mod cover;
pub mod early_rejection;
mod floor;
pub mod tenants;

use std::collections::BTreeMap;

use ratequeue_limiter::{
    self as core, Applied, BlockEvent, EventKind, LEVEL_MAX, LaneName, LaneSpec, LeaseId,
    LimitName, LimitSpec, LimitUsage, Load, LogTime, Phase, QueueHead, Refusal, ResourceName,
    ResourceSpec, Rule, State, caps,
};

use crate::kinds::Tally;
use crate::run::{check_becomes_idle, ensure, reload};
use crate::steps::translate::{self, resource_name};
use crate::steps::{Advance, Command, NAMES, Step, is_budget, is_template};
use crate::twins::Twins;
use books::{Changed, UsageBounds};
use tenants::Tenants;

/// The cases that a long run must cover. The first three are causes of a change of pace. "Held by"
/// means that a request was blocked, and a "long pace" is the pace of a window above a minute.
pub const KINDS: [&str; 12] = [
    "provider_limit",
    "throttled",
    "starting",
    "grant that fills a pace",
    "held by a pace",
    "held by a long pace",
    "held by a ceiling under a pace",
    "deferred",
    "recharged",
    "block opened",
    "withdrawn",
    "evicted",
];

/// The most ticks between two steps.
const TICKS_MAX: usize = 1_000;
/// The most ticks between two steps that get their own entry while no lease is live.
const IDLE_TICKS_MAX: usize = 20;

/// A lease, or a request that did not become one.
#[derive(Debug)]
struct Lease {
    load: Load,
    lane: String,
    priority: u8,
    /// An upper bound on its cost under any limit.
    max_cost: u64,
}

impl Lease {
    fn new(load: &Load, lane: Option<&LaneName>, priority: u8) -> Self {
        let lane = lane.map_or("default", LaneName::as_str).to_owned();
        Self { load: load.clone(), lane, priority, max_cost: load.total().max(1) }
    }
}

/// A rate limit after an entry.
struct Limit<'a> {
    name: &'a LimitName,
    spec: &'a LimitSpec,
    resource: &'a ResourceSpec,
    /// `None` for an instance that does not exist.
    usage: Option<&'a LimitUsage>,
}

impl Limit<'_> {
    /// Returns true for an adaptive limit with a window of at most a minute. The core estimates the
    /// pace of such a limit from rejections, and counts its usage in sliding windows.
    fn is_short_adaptive(&self) -> bool {
        self.resource.feedback.adaptive && bound::window_us(self.spec.rule) <= 60_000_000
    }

    fn pace(&self) -> u64 {
        self.usage.and_then(|usage| usage.pace).unwrap_or(self.spec.rule.quota())
    }

    /// Returns true if the limit has an open quota and takes its pace from the provider's headers.
    /// It may then refill like the provider's token bucket, and admit twice its pace in a window.
    fn may_refill(&self) -> bool {
        let cause = self.usage.and_then(|usage| usage.pace_cause);
        self.spec.rule.quota() >= caps::OPEN_QUOTA && cause == Some(core::PaceCause::ProviderLimit)
    }

    /// The units of the pace that are kept free, or 0 while the quota is unknown.
    fn headroom(&self) -> u64 {
        let is_unknown = self.pace() >= caps::OPEN_QUOTA && self.pace() == self.spec.rule.quota();
        if is_unknown { 0 } else { self.pace() * self.resource.feedback.headroom_percent / 100 }
    }

    fn lane(&self, lease: &Lease) -> &LaneSpec {
        self.resource.lane(&LaneName::new(&lease.lane).unwrap())
    }

    /// The rule of a lane's ceiling, which does not depend on the pace.
    fn ceiling(&self, lease: &Lease) -> Option<Rule> {
        let rule = bound::scaled(self.spec.rule, *self.lane(lease).max.get(self.name)?);
        Some(if self.is_short_adaptive() { bound::sliding(rule, rule.quota()) } else { rule })
    }
}

struct Run {
    state: State,
    /// Copies of the state that are continually rebuilt and checkpointed, and must stay equal to
    /// it.
    twins: Option<Twins>,
    index: u64,
    bounds: BTreeMap<&'static str, UsageBounds>,
    leases: BTreeMap<LeaseId, Lease>,
    /// The resource that granted each lease.
    resource_of_lease: BTreeMap<LeaseId, &'static str>,
    /// The lease of each request number.
    requests: BTreeMap<u64, LeaseId>,
    /// The salt of each block, by block id. The ids of a block's permits derive from its salt.
    salts: BTreeMap<u64, u128>,
    /// `Some` if the steps have budgets.
    tenants: Option<Tenants>,
    /// The feature level at the start.
    level: u32,
    /// True once the leader has reported a date.
    has_date: bool,
    /// True if a lease ended before the leader reported a date.
    has_undated_end: bool,
    tally: Tally,
}

/// Runs steps at the highest feature level, and returns how often each case occurred.
pub fn run(steps: &[Step], twins: bool) -> Result<Tally, String> {
    run_from(LEVEL_MAX, steps, twins)
}

/// Runs steps from a given feature level. If that is below the highest level, the run upgrades to
/// the highest level halfway, and checks only the state's invariants, not the bounds.
pub fn run_from(level: u32, steps: &[Step], twins: bool) -> Result<Tally, String> {
    let mut run = Run::new(level, steps, twins);
    for (nth, step) in steps.iter().enumerate() {
        if nth == steps.len() / 2 && level < LEVEL_MAX {
            run.apply(run.state.now(), core::Command::RaiseLevel(LEVEL_MAX))?;
        }
        run.step(step).map_err(|error| format!("at entry {}: {error}", run.index))?;
    }
    run.twins.as_mut().map_or(Ok(()), Twins::finish)?;
    check_becomes_idle(&mut run.state, run.index)?;
    Ok(run.tally)
}

/// Runs steps at an earlier feature level, and returns the sum of the digests after each.
pub fn digests(level: u32, steps: &[Step]) -> Result<u64, String> {
    let mut run = Run::new(level, steps, false);
    steps.iter().try_fold(0, |sum, step| {
        run.step(step)?;
        Ok(run.state.digest().wrapping_add(sum))
    })
}

impl Run {
    fn new(level: u32, steps: &[Step], twins: bool) -> Self {
        let puts_budget = |command: &Command| matches!(command, Command::Put { resource, .. } if is_budget(resource));
        let has_budgets = steps.iter().flat_map(|step| &step.commands).any(puts_budget);
        Self {
            level,
            tenants: has_budgets.then(Tenants::new),
            state: State::at_level(level),
            twins: twins.then(|| Twins::at_level(level)),
            index: 0,
            bounds: NAMES.map(|name| (name, UsageBounds::default())).into(),
            leases: BTreeMap::new(),
            resource_of_lease: BTreeMap::new(),
            requests: BTreeMap::new(),
            salts: BTreeMap::new(),
            has_date: false,
            has_undated_end: false,
            tally: Tally::new(),
        }
    }

    fn step(&mut self, step: &Step) -> Result<(), String> {
        if step.reload {
            reload(&mut self.state)?;
            self.twins.as_mut().map_or(Ok(()), Twins::reload)?;
        }
        let now = self.state.now();
        // Ignore distant due times, which belong to evictions. Advancing that far would make the
        // rest of most sequences trivial.
        let due = self.state.next_due().filter(|due| due.since_us(now) < 2 * caps::PACE_KEPT_US);
        // Start at time 1, because the bounds in `books.rs` use time 0 to mean "never".
        let stamp = now.max(LogTime(1)).max(match step.advance {
            Advance::By(us) => now.after_us(us),
            Advance::Back(_) => now,
            Advance::Due(before) => LogTime(due.unwrap_or(now).0.saturating_sub(before)),
        });

        for ticks in 0.. {
            let Some(due) = self.state.next_due().filter(|due| *due <= stamp) else { break };
            ensure(ticks < TICKS_MAX, || format!("endless ticks: still due at {due}"))?;
            // The core repeatedly rechecks an instance whose calendar period is overdue, so skip
            // ahead if no lease is live.
            let is_idle = ticks > IDLE_TICKS_MAX && self.state.leases_live() == 0;
            self.apply_and_check(if is_idle { stamp } else { due }, &Command::Tick)?;
        }
        step.commands.iter().try_for_each(|command| {
            self.apply_and_check(stamp, command).map_err(|error| format!("{command:?}: {error}"))
        })
    }

    fn apply_and_check(&mut self, stamp: LogTime, step: &Command) -> Result<(), String> {
        let block_of = |name: &str, nth: usize| {
            let blocks = self.state.blocks_of(&resource_name(name));
            let block = blocks.iter().rev().nth(nth % blocks.len().max(1))?;
            Some((block.id, block.settled, self.salts[&block.id]))
        };
        let command =
            translate::command(step, self.level, |key| self.requests.get(&key).copied(), block_of);
        let applied = self.apply(stamp, command.clone())?;
        self.note_leases(step, &applied);
        if self.level < LEVEL_MAX {
            return Ok(());
        }
        let covered_cases = match (&mut self.tenants, &command) {
            (Some(tenants), _) => {
                tenants.apply_entry(&self.state, (step, &command), &applied)?;
                std::mem::take(&mut tenants.model.covered_cases)
            }
            (
                None,
                core::Command::Acquire(acquire) | core::Command::Call(core::Call { acquire, .. }),
            ) => early_rejection::check(&self.state, acquire, &applied.events)?,
            _ => Vec::new(),
        };
        covered_cases.into_iter().for_each(|kind| *self.tally.entry(kind).or_default() += 1);
        for name in NAMES {
            self.check(name, step, &command, &applied)
                .map_err(|error| format!("{name}/{error}"))?;
        }
        Ok(())
    }

    /// Applies a command, and checks the state and its twins.
    fn apply(&mut self, stamp: LogTime, command: core::Command) -> Result<Applied, String> {
        self.index += 1;
        // Two commands may leave work for the next entry: a level upgrade (converting lanes) and a
        // new date (dating usage rows).
        let leaves_work = match &command {
            core::Command::RaiseLevel(_) => true,
            core::Command::BeginPeriod(begin) => begin.calendar == core::Calendar::UTC_DAYS,
            _ => false,
        };
        self.has_date |= leaves_work && matches!(command, core::Command::BeginPeriod(_));
        let applied = self.state.apply(self.index, stamp, vec![command.clone()]);
        if let Some(twins) = &mut self.twins {
            let other = twins.apply(stamp, vec![command])?;
            let is_same = other == applied && twins.state.digest() == self.state.digest();
            ensure(is_same, || format!("a twin returned {other:?}, not {applied:?}"))?;
        }

        self.state.check().map_err(|broken| broken.to_string())?;
        // If a lease expired before the leader reported any date, its late report goes to today's
        // row. With the steps of level 6, that can be a row without spend, which the next entry
        // then adds to its month.
        self.has_undated_end |= !self.has_date
            && applied.events.iter().any(|event| matches!(event.kind, EventKind::Ended { .. }));
        let is_late_report = applied.outcomes == [Err(Refusal::LeaseExpired)];
        let leaves_work = leaves_work
            || (is_late_report && self.has_undated_end && self.level == core::LEVEL_ENDINGS);
        let due = self.state.next_due();
        ensure(
            self.state.defects() == 0 && (due.is_none_or(|due| due > stamp) || leaves_work),
            || format!("the state has a defect, or overdue work at {due:?}: {applied:?}"),
        )?;
        Ok(applied)
    }

    /// Notes the leases and blocks that an entry has created, so that later steps can name them.
    fn note_leases(&mut self, step: &Command, applied: &Applied) {
        for event in &applied.events {
            let kind = match (&event.kind, step) {
                (EventKind::Queued { lease, .. } | EventKind::Granted { lease, .. }, _) => {
                    let view = self.state.lease(*lease, self.state.now()).unwrap();
                    self.leases
                        .insert(*lease, Lease::new(&view.load, view.lane.as_ref(), view.priority));
                    let resource = NAMES.iter().find(|name| **name == event.resource.as_str());
                    self.resource_of_lease.extend(resource.map(|resource| (*lease, *resource)));
                    let request = match step {
                        Command::Adopt { request, .. } if view.is_fast => Some(*request),
                        // A request id is `r` followed by the request number.
                        _ => self.state.request(*lease).unwrap().as_str()[1..].parse().ok(),
                    };
                    self.requests.extend(request.map(|request| (request, *lease)));
                    continue;
                }
                (EventKind::Block(BlockEvent::Opened { block, .. }), Command::Sync(sync)) => {
                    self.salts.insert(*block, sync.open.as_ref().unwrap().salt);
                    "block opened"
                }
                (EventKind::Deferred { .. }, _) => "deferred",
                (EventKind::Recharged { .. }, _) => "recharged",
                (EventKind::Withdrawn { .. }, _) => "withdrawn",
                _ => continue,
            };
            *self.tally.entry(kind).or_default() += 1;
        }
    }

    /// Checks the effects of an entry on one resource.
    fn check(
        &mut self,
        name: &'static str,
        step: &Command,
        command: &core::Command,
        applied: &Applied,
    ) -> Result<(), String> {
        let (bounds, resource) = (self.bounds.get_mut(name).unwrap(), resource_name(name));
        let changed = change_to(step, name).filter(|_| applied.outcomes[0].is_ok());
        let existed = bounds.usage.is_some();
        bounds.refresh(&self.state, &resource, changed)?;
        bounds
            .covered_cases
            .extend((existed && bounds.usage.is_none() && changed.is_none()).then_some("evicted"));

        if let core::Command::Release(core::Release { lease, used, feedback, .. })
        | core::Command::Extend(core::Extend { lease, used, feedback, .. }) = command
            && self.resource_of_lease.get(lease) == Some(&name)
        {
            // A release's `counted` replaces `used` for windows up to `counted_window_ms`.
            let counted = |window_ms| match command {
                core::Command::Release(release)
                    if release.counted_window_ms.is_none_or(|ms| window_ms <= Some(ms)) =>
                {
                    release.counted.as_ref()
                }
                _ => None,
            };
            let usage = |window_ms| counted(window_ms).or(used.as_ref());
            bounds.report(*lease, &self.leases[lease], usage, feedback);
        }
        for event in applied.events.iter().filter(|event| event.resource == resource) {
            bounds.apply_event(&event.kind, &self.leases)?;
        }

        if let (
            core::Command::Acquire(acquire) | core::Command::Call(core::Call { acquire, .. }),
            Err(refusal),
        ) = (command, &applied.outcomes[0])
            && acquire.resource == resource
            && acquire.alternatives.is_empty()
            && let Refusal::LimitExceeded(blocked) | Refusal::QueueFull(blocked) = refusal
        {
            let violated: Vec<_> = blocked.violated.iter().flatten().cloned().collect();
            let request = Lease::new(&acquire.load, acquire.lane.as_ref(), acquire.priority.get());
            bounds.check_blocked(&request, &violated, &blocked.ceilings)?;
        }
        if let Some(head) = self.state.queue_head(&resource, self.state.now()) {
            bounds.check_blocked(&self.leases[&head.lease], &head.violated, &head.ceilings)?;
            check_estimate(&self.state, &resource, &head)?;
        }
        bounds.covered_cases.drain(..).for_each(|kind| *self.tally.entry(kind).or_default() += 1);
        Ok(())
    }
}

/// Checks the `retry_after_ms` of the first waiter in a queue without pools, blocks, pauses, lanes
/// or calendars. It must be the time until the waiter fits, or at most 61 s (about one window)
/// more.
fn check_estimate(state: &State, name: &ResourceName, head: &QueueHead) -> Result<(), String> {
    let (lease, usage) = (state.lease(head.lease, state.now()), state.usage(name, state.now()));
    let (lease, usage) = (lease.unwrap(), usage.unwrap());
    let is_plain = lease.any_of.is_empty()
        && (usage.blocks, &usage.paused) == (0, &None)
        && state.lane_usage(name, 1).is_empty()
        // `retry_after_ms` anticipates the next calendar reset, but `fits_in_ms` does not.
        && usage.limits.iter().all(|limit| limit.resets_in_ms.is_none());
    let (Phase::Waiting(waiter), Some(fits_in_ms), true) =
        (&lease.phase, head.fits_in_ms, is_plain)
    else {
        return Ok(());
    };
    let expected = fits_in_ms.min(caps::DURATION_MS_MAX)..=fits_in_ms.saturating_add(61_000);
    ensure(expected.contains(&waiter.retry_after_ms), || {
        format!("{head:?} has a wrong wait estimate in {waiter:?}")
    })
}

/// The effect that a command has on a resource if it succeeds.
fn change_to(command: &Command, name: &str) -> Option<Changed> {
    let (resource, changed) = match command {
        Command::Put { resource, .. } | Command::Patch { resource, .. } => {
            (resource, Changed::Definition)
        }
        Command::Delete { resource, .. } => (resource, Changed::Deleted),
        Command::Resume { resource, .. } => (resource, Changed::Resumed),
        _ => return None,
    };
    // A change to a template that creates no budgets may affect the instances `u:a` and `u:b`.
    (*resource == name || (is_template(resource) && !is_budget(resource) && name.starts_with("u:")))
        .then_some(changed)
}
