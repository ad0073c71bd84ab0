//! One run: applies each step to the model and to the core, and compares them after it.

use std::collections::BTreeMap;
use std::ops::Bound;

use ratequeue_limiter::{self as core, LEVEL_SHARING, LeaseId, LogTime, RecordKey, State, caps};

use crate::history::History;
use crate::kinds::{Tally, kind_of, kind_of_event};
use crate::naive::{LeaseStage, Model, Resource};
use crate::steps::{Advance, Step, is_budget, translate};
use crate::twins::Twins;

pub struct Run {
    pub state: State,
    /// Copies of the state that are continually rebuilt and checkpointed, and must stay equal to
    /// it. They are slow, so only some runs have them.
    twins: Option<Twins>,
    pub model: Model,
    pub history: History,
    index: u64,
    /// The id in the core of each lease, indexed like the model's leases.
    pub ids: Vec<LeaseId>,
    /// The held and reserved cost of each concurrency limit after the previous entry, by resource
    /// and limit. It can be above a quota that was lowered.
    pub last_taken: BTreeMap<(usize, &'static str), u64>,
    tally: Tally,
    /// The sum of the digests after every entry.
    digests: u64,
}

/// The most ticks that a state may need to become idle.
const TICKS_MAX: usize = 500;

/// Returns the error `text` unless the condition holds.
pub fn ensure(holds: bool, text: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(text()) }
}

/// Returns a copy of the state, rebuilt from its records.
pub fn rebuilt(state: &State) -> Result<State, String> {
    State::from_records(state.to_records()).map_err(|bad| bad.to_string())
}

/// Runs steps at a feature level. Returns how often each case occurred, and the sum of the state
/// digests.
pub fn run(steps: &[Step], level: u32, twins: bool) -> Result<(Tally, u64), String> {
    let mut run = Run {
        state: State::at_level(level),
        twins: twins.then(|| Twins::at_level(level)),
        model: Model::at_level(level),
        history: History::default(),
        index: 0,
        ids: Vec::new(),
        last_taken: BTreeMap::new(),
        tally: Tally::new(),
        digests: 0,
    };

    for step in steps {
        run.step(step).map_err(|error| format!("at entry {}: {error}", run.index))?;
    }

    run.twins.as_mut().map_or(Ok(()), Twins::finish)?;
    check_becomes_idle(&mut run.state, run.index)?;
    let passed_over = run.model.leases.iter().filter(|lease| lease.passed_over).count() as u64;
    *run.tally.entry("passed over").or_default() += passed_over;
    Ok((run.tally, run.digests))
}

impl Run {
    fn step(&mut self, step: &Step) -> Result<(), String> {
        if step.reload {
            reload(&mut self.state)?;
            self.twins.as_mut().map_or(Ok(()), Twins::reload)?;
        }

        let now = self.state.now();
        let due = self.state.next_due();
        let stamp = match step.advance {
            Advance::By(us) => now.after_us(us),
            Advance::Back(us) => LogTime(now.0.saturating_sub(us)),
            Advance::Due(before) => LogTime(due.unwrap_or(now).0.saturating_sub(before)),
        };

        if step.advance == Advance::Due(0) && due.is_some() {
            self.check_tick_has_effect(stamp)?;
        }
        while let Some(at) = self.tick_before(stamp) {
            self.entry(at, &Step { commands: Vec::new(), ..*step })?;
        }
        self.entry(stamp, step)
    }

    /// Returns the time of a tick (an empty log entry) that must be applied before the entry at
    /// `stamp` to keep the model in step with the core, if one is needed.
    fn tick_before(&self, stamp: LogTime) -> Option<LogTime> {
        // Pools and budgets couple resources, so the order in which they became due matters.
        let due = self.state.next_due().filter(|due| *due < stamp);
        let has_pools = self.model.leases.iter().any(|lease| lease.pool.is_some());
        let is_coupled = match self.model.resources.iter().any(|it| is_budget(it.name)) {
            // A sequence with budgets spans days, so skip the ticks while only idle instances are
            // left.
            true => self.state.leases_live() > 0 || !self.model.blocks.is_empty(),
            false => has_pools,
        };
        if due.is_some() && is_coupled {
            return due;
        }

        // The model learns of evictions only between entries, so add a tick if the core may evict
        // an instance by `stamp`. That can happen at each eviction interval, and when the retention
        // of an expired lease ends, because the lease can then no longer report usage.
        let (now, interval) = (self.state.now().0, caps::INSTANCE_EVICTION_US);
        let has_instances = self.model.resources.iter().any(|resource| resource.template.is_some());
        let retention_ends = self.model.leases.iter().any(|lease| {
            lease.stage == LeaseStage::Expired
                && (now + 1..=stamp.0).contains(&(lease.ended_at + caps::REMEMBERED_US_MIN))
        });
        (has_instances && (stamp.0 / interval > now / interval || retention_ends)).then_some(stamp)
    }

    /// Applies one log entry to the core and to the model, and runs every check.
    fn entry(&mut self, stamp: LogTime, step: &Step) -> Result<(), String> {
        let now = self.state.now();
        self.index += 1;
        (self.model.targets, self.model.block_targets) =
            (self.targets(), self.model.blocks.clone());
        let lease_of = |request| self.model.targets.get(&request).map(|lease| self.ids[*lease]);
        let block_of = |name: &str, nth| {
            self.model.block_target(name, nth).map(|block| (block.first, block.settled, block.salt))
        };
        let translate = |command| translate::command(command, self.model.level, lease_of, block_of);
        let commands: Vec<_> = step.commands.iter().map(translate).collect();

        let is_supported = commands.iter().all(|command| command.level() <= self.model.level);
        ensure(is_supported, || "a command needs a higher level".to_owned())?;
        let applied = self.state.apply(self.index, stamp, commands.clone());
        // Computing the digest packs idle instances as a side effect. The twins compute it after
        // every entry. This state does so less often, so that unpacked instances are tested too.
        let is_hashed = self.model.level < LEVEL_SHARING || self.index.is_multiple_of(4);
        if is_hashed {
            self.digests = self.digests.wrapping_add(self.state.digest());
        }
        if let Some(twins) = &mut self.twins {
            let other = twins.apply(stamp, commands)?;
            ensure(other == applied, || format!("a twin returned {other:?}, not {applied:?}"))?;
            ensure(!is_hashed || twins.state.digest() == self.state.digest(), || {
                "a twin has a different digest".to_owned()
            })?;
        }

        self.model.begin(stamp.0);
        let responses: Vec<_> =
            step.commands.iter().map(|command| self.model.apply_command(command)).collect();
        // The core evicts at most this many old records per entry, plus one per event.
        let eviction_budget = if self.model.level > 1 { 1_000 } else { 64 };
        self.model.end(eviction_budget + applied.events.len());
        ensure(self.state.now() == now.max(stamp), || {
            format!("wrong log time: {}", self.state.now())
        })?;

        for ((command, response), outcome) in
            step.commands.iter().zip(&responses).zip(&applied.outcomes)
        {
            self.compare(response, outcome).map_err(|error| format!("{command:?}: {error}"))?;
        }

        self.note_evictions()?;
        let events =
            self.model.events.iter().map(|(_, _, lease_event)| kind_of_event(*lease_event));
        for kind in
            responses.iter().map(kind_of).chain(events).chain(self.model.covered_cases.drain(..))
        {
            *self.tally.entry(kind).or_default() += 1;
        }

        let deferred =
            self.model.leases.iter().filter(|lease| lease.visible_stage() != lease.stage);
        *self.tally.entry("waits to be recharged").or_default() += deferred.count() as u64;

        let limits = self.model.resources.iter().flat_map(|resource| resource.limits.values());
        let ended = limits.filter(|limit| limit.has_ended_debits(self.model.now));
        *self.tally.entry("debit ended").or_default() += ended.count() as u64;

        self.compare_events(&applied)?;
        self.check_history(&applied)?;
        self.check_concurrency(step)?;
        self.check_views()?;
        self.state.check().map_err(|broken| broken.to_string())?;
        let now = self.state.now();

        // No work may be overdue, except for giving usage rows their date in the next entry.
        let next = self.state.next_due();
        ensure(next.is_none_or(|at| at > now) || self.model.has_rows_to_date(), || {
            format!("work is left over: due {next:?}, now {now}")
        })?;
        // The leader may delay the tick for due work, but by at most `TICK_PATIENCE_US`.
        let tick = self.state.next_tick();
        let latest = next.map(|at| at.after_us(caps::TICK_PATIENCE_US));
        ensure(next <= tick && tick <= latest, || format!("due {next:?}, but a tick at {tick:?}"))
    }

    /// Checks that an empty entry at the due time changes something. If the state reported a due
    /// time too early, the leader would keep appending useless ticks.
    fn check_tick_has_effect(&self, due: LogTime) -> Result<(), String> {
        let mut copy = rebuilt(&self.state)?;
        let applied = copy.apply(self.index + 1, due, Vec::new());
        // Lanes and instances are unblocked and evicted without an event.
        let records = |state: &State| {
            state
                .to_records()
                .filter(|(key, _)| matches!(key, RecordKey::Resource(_) | RecordKey::Lane(_)))
                .collect::<Vec<_>>()
        };
        let is_shared = |resource: &Resource| resource.lanes.is_on || resource.template.is_some();
        // The blocks of a deleted resource also change without an event.
        let blocks = |state: &State| {
            let blocks = state.to_records().filter(|(key, _)| matches!(key, RecordKey::Block(_)));
            blocks.collect::<Vec<_>>()
        };
        let has_effect = !applied.events.is_empty()
            || copy.usage_rows() < self.state.usage_rows()
            || copy.monthly_rows() < self.state.monthly_rows()
            || self.model.has_rows_to_date()
            || blocks(&copy) != blocks(&self.state)
            || (self.model.resources.iter().any(is_shared)
                && records(&copy) != records(&self.state));
        ensure(has_effect, || format!("nothing happens at the due time {due}"))
    }

    /// Maps each request to its latest lease. Includes evicted leases, which the core must not
    /// find.
    fn targets(&self) -> BTreeMap<u64, usize> {
        self.model
            .leases
            .iter()
            .enumerate()
            .map(|(lease, view)| (view.acquire.request, lease))
            .collect()
    }
}

/// Checks that the state becomes idle without clients: the ticks eventually stop, and every lane
/// and every unpaused instance is evicted.
pub fn check_becomes_idle(state: &mut State, index: u64) -> Result<(), String> {
    // Each entry also reports a new period of every calendar, numbered from 100. The first report
    // for a calendar resets nothing, so apply at least two entries (100 and 101).
    for (index, number) in (index + 1..).zip(100..).take(TICKS_MAX) {
        let begin = |calendar: &core::Calendar| {
            let calendar = calendar.clone();
            core::Command::BeginPeriod(core::BeginPeriod { calendar, number, remaining_ms: 1 })
        };
        let (due, resets) = (state.next_due(), state.periods().keys().map(begin).collect());
        if due == Some(LogTime(u64::MAX)) {
            // An instance has overspent a bucket by more than can ever drain.
            return Ok(());
        }
        if due.is_none() && number > 101 {
            let lane = state.to_records().find(|(key, _)| matches!(key, RecordKey::Lane(_)));
            let views = state.resources(Bound::Unbounded, 10);
            let instance =
                views.iter().find(|view| view.template.is_some() && view.paused.is_none());
            return ensure(lane.is_none() && instance.is_none(), || {
                format!("never evicted: {lane:?} {instance:?}")
            });
        }
        state.apply(index, due.unwrap_or_default(), resets);
    }
    Err(format!("endless ticks: still due at {:?}", state.next_due()))
}

/// Replaces a state with one that is loaded from its records.
pub fn reload(state: &mut State) -> Result<(), String> {
    let mut rebuilt = rebuilt(state)?;
    ensure(rebuilt.digest() == state.digest(), || {
        "the rebuilt state has a different digest".to_owned()
    })?;

    ensure(rebuilt.bytes() == state.bytes(), || {
        "the rebuilt state has a different size".to_owned()
    })?;
    ensure(rebuilt.next_due() == state.next_due(), || {
        "the rebuilt state has a different next_due".to_owned()
    })?;

    ensure(rebuilt.records() == state.records(), || {
        "the rebuilt state has different records".to_owned()
    })?;
    *state = rebuilt;
    Ok(())
}
