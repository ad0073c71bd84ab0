//! Verifies the log of a stopped node against the bounds of its limits.
//!
//! The decisions come from [`ratequeue_raft::Replay`], and are recounted by code that is
//! independent of the limiter. Rate charges from before the starting checkpoint are unknown and not
//! counted. The leases and blocks of that checkpoint are. An instance or override is recounted from the
//! last change that it took from a template, and the ceilings and reserves of lanes from the last change
//! of their resource. Setting the usage restarts the count of that limit and of the lanes. The pace of a
//! window longer than a minute is not recounted. Each group is verified alone, so a view of a global
//! budget or a region's report counts as setting the usage. A grant that has bypassed an outage is exempt
//! from the pace and from a throttled pause, because decisions do not show the cause of either.
//!
//! `accounts/` verifies budgets, prices, daily usage and early rejections.

mod accounts;
mod blocks;
mod budgets;
mod decision;
mod definitions;
mod fast;
mod lanes;
mod limit;
mod meter;
mod pace;

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use ratequeue_limiter::{
    Cost, LEVEL_EDITS, LEVEL_FEEDBACK, LEVEL_PACE, LeaseId, LeaseView, Load, LogTime, PauseCause,
    Phase, ResourceName, ResourceSpec, State, caps as core_caps,
};
use ratequeue_raft::Replayed;
use serde::Serialize;

use accounts::Accounts;
use blocks::Blocks;
pub use decision::{BlockDecision, BudgetDecision, Decision, DecisionKind, cost_name, path_name};
use definitions::Inheriting;
use lanes::Lanes;
use limit::{Check, Count, Generations, Held, Peak, caps_debt};
use pace::Meters;

/// Maximum breaches that are listed. Further ones are only counted.
const BREACHES_NAMED_MAX: usize = 100;

/// The verification of one group's log.
#[derive(Debug, Default)]
pub struct Verifier {
    group: String,
    resources: BTreeMap<ResourceName, Ledger>,
    accounts: Accounts,
    /// The last entry that changed a template.
    template_changed: u64,
    /// Reports on deleted resources.
    gone: Vec<Report>,
    breaches: Vec<Breach>,
    breaches_len: u64,
    decisions: u64,
    fencing_token: u64,
    /// The state's last calendar generation before the present entry.
    generation: u64,
    /// The feature level before the present entry.
    level: u32,
    /// A time by which the feature level was at least 10.
    counts_loads_since: Option<LogTime>,
    /// The blocks that end in the present entry.
    ended_blocks: Vec<u64>,
}

/// The recount of one resource.
#[derive(Debug)]
struct Ledger {
    spec: Arc<ResourceSpec>,
    limits: BTreeMap<String, Count>,
    meters: Meters,
    lanes: Lanes,
    held: HashMap<LeaseId, Held>,
    blocks: Blocks,
    grants: u64,
    held_most: u64,
    /// No grant is allowed before this time.
    paused_until: LogTime,
    /// True if the last `paused` event was manual.
    is_paused_manually: bool,
    /// For an instance: the log index of the template version that is being counted, or 0 if
    /// that is unknown.
    template_index: Option<u64>,
    /// `None` for an instance, a copy, or a definition from below level 10.
    inheriting: Option<Inheriting>,
}

/// The result for one limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The resource.
    pub resource: String,
    /// The limit.
    pub limit: String,
    /// `concurrency`, `sliding_window`, `fixed_window` or `token_bucket`. A metered limit has a
    /// second report, `adaptive_window`. `lane_max` and `lane_reserve` report the grants that came
    /// closest to a ceiling, and to the reserve of another lane.
    pub rule: &'static str,
    /// The number of grants, including those that were charged to it as a budget.
    pub grants: u64,
    /// The most leases held at once.
    pub held_most: u64,
    /// The peak usage: units held at once, admitted in one window, or admitted beyond the refill.
    /// It includes what blocks reserved.
    pub most: u64,
    /// The highest bound that was in force.
    pub bound: u64,
    /// The entry that reached `most`.
    pub at_index: u64,
    /// The number of grants, blocks and refunds that violated the bound in force.
    pub breaches: u64,
}

/// A violated bound.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Breach {
    /// The entry.
    pub index: u64,
    /// The resource.
    pub resource: String,
    /// The limit; `None` unless its bound was violated.
    pub limit: Option<String>,
    /// A description.
    pub detail: String,
}

impl Verifier {
    /// Starts verifying a log that continues from this state.
    #[must_use]
    pub fn new(group: &str, state: &State) -> Self {
        let mut verifier = Self {
            group: group.to_owned(),
            accounts: Accounts::new(group, state),
            generation: state.last_generation(),
            level: state.feature_level(),
            counts_loads_since: (state.feature_level() >= LEVEL_EDITS).then(|| state.now()),
            ..Self::default()
        };
        for name in state.copies() {
            verifier.accounts.resume(state, name, &[]);
            verifier.follow_copy(name, state);
        }
        let mut from: Bound<ResourceName> = Bound::Unbounded;
        loop {
            let page = state.resources(from.as_ref(), core_caps::WORK_PER_COMMAND_MAX);
            let Some(last) = page.last() else { return verifier };
            from = Bound::Excluded(last.name.clone());
            for view in page {
                let mut ledger = Ledger::new(view.spec);
                ledger.template_index = view.template.map(|_| view.effective_index);
                let inheriting = Inheriting { version: Some(view.effective_index), confirmed: 0 };
                ledger.inheriting = view.lineage.map(|_| inheriting);
                ledger.limits.values_mut().for_each(Count::resume);
                if let Some(pause) = view.paused {
                    ledger.pause(pause.remaining_ms, state.now());
                }
                let held = held_leases(state, &view.name);
                verifier.accounts.resume(state, &view.name, &held);
                ledger.load_held(held);
                ledger.blocks = Blocks::resume(state.blocks_of(&view.name));
                ledger.recount_reserved();
                ledger.meters.change(&ledger.spec, state.now(), false, !ledger.held.is_empty());
                ledger.meters.adopt_paces(&view.name, state);
                ledger.lanes.change(&ledger.spec, state.now());
                verifier.resources.insert(view.name, ledger);
            }
        }
    }

    /// Verifies an entry and returns its decisions. `state` is the state after it.
    pub fn observe(&mut self, replayed: &Replayed, state: &State) -> Vec<Decision> {
        let decisions = Decision::all(&self.group, replayed, state);
        let mut changes: HashMap<&ResourceName, u32> = HashMap::new();
        self.ended_blocks.clear();
        self.accounts.begin(replayed, state);
        for (decision, event) in decisions.iter().zip(&replayed.applied.events) {
            if decision.resource.is_template() {
                self.template_changed = decision.index;
            }
            let is_view = event.is_of_copy()
                && matches!(
                    decision.kind,
                    DecisionKind::Budget(BudgetDecision::BudgetSynced { .. })
                );
            if is_view || matches!(decision.kind, DecisionKind::LimitsChanged { .. }) {
                *changes.entry(&decision.resource).or_default() += 1;
            } else if let DecisionKind::Block(BlockDecision::BlockEnded { block, .. }) =
                decision.kind
            {
                self.ended_blocks.push(block);
            }
        }

        let (events, no_leases) = (decisions.iter().zip(&replayed.applied.events), HashMap::new());
        for (decision, event) in events.filter(|(decision, _)| !decision.resource.is_template()) {
            // A resource of the region has taken the name, and old bills still correct the copy.
            if event.is_of_copy() && state.defines(event.resource.as_str()) {
                continue;
            }
            // The limits between two changes in one entry are unknown.
            let is_checked = changes.get(&decision.resource).is_none_or(|changes| *changes < 2);
            let is_checked = self.follow_templates(decision, state) && is_checked;
            self.enter_periods(&decision.resource, state, false);
            let is_checked = is_checked && self.generation == state.last_generation();
            self.recount_parts(decision, state, is_checked);
            if let DecisionKind::Budget(effect) = &decision.kind {
                self.take_budget(decision, effect, state, is_checked);
            }
            let held = self.resources.get(&event.resource).map_or(&no_leases, |it| &it.held);
            self.accounts.take(event, held, state);
            self.take(decision, state, is_checked);
        }
        for (resource, detail) in self.accounts.finish(replayed, state) {
            self.add_breach(Breach {
                index: replayed.id.index,
                resource: resource.to_string(),
                limit: None,
                detail,
            });
        }
        // The decisions of an entry with a reset may belong to either period, so they count in none.
        if self.generation != state.last_generation() {
            decisions
                .iter()
                .for_each(|decision| self.enter_periods(&decision.resource, state, true));
        }
        for Decision { resource, .. } in &decisions {
            if let Some(ledger) = self.resources.get_mut(resource) {
                ledger.meters.adopt_paces(resource, state);
            }
        }
        (self.generation, self.level) = (state.last_generation(), state.feature_level());
        if self.level >= LEVEL_EDITS {
            self.counts_loads_since.get_or_insert(state.now());
        }
        self.decisions += decisions.len() as u64;
        decisions
    }

    /// Moves the fixed windows of a resource to the current periods, or before those that are new.
    fn enter_periods(&mut self, name: &ResourceName, state: &State, leaves_new: bool) {
        let Some(ledger) = self.resources.get_mut(name) else { return };
        if state.copy_of(name).is_some() {
            return;
        }
        for (name, limit) in &ledger.spec.limits {
            let period = limit.calendar().and_then(|calendar| state.periods().get(&calendar));
            if let (Some(period), Some(count)) = (period, ledger.limits.get_mut(name.as_str())) {
                let has_returned = period.counts_from() < period.generation;
                let is_left = leaves_new && (period.generation > self.generation || has_returned);
                let period = if is_left { Generations::default() } else { period.into() };
                count.enter_period(period);
                ledger.lanes.enter_period(name, period.last);
            }
        }
    }

    /// Recounts the metered limits and the lanes, while the leases are those before the decision.
    fn recount_parts(&mut self, decision: &Decision, state: &State, is_checked: bool) {
        let rules = (self.level, is_bypass(decision, state));
        let broken = self.resources.get_mut(&decision.resource).map(|ledger| {
            let mut broken =
                ledger.meters.take(decision, &ledger.held, &ledger.blocks, is_checked, rules);
            broken.extend(ledger.lanes.take(decision, &ledger.spec, &ledger.held, is_checked));
            broken
        });
        self.record_breaches(decision, broken);
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each decision")]
    fn take(&mut self, decision: &Decision, state: &State, is_checked: bool) {
        let (name, at) = (&decision.resource, LogTime(decision.time_us));
        match &decision.kind {
            DecisionKind::LimitsChanged { .. } if decision.template.is_some() => {}
            DecisionKind::LimitsChanged { .. } => {
                if let Some(view) = state.resource(name) {
                    let ledger = self.resources.entry(name.clone());
                    let ledger = ledger.or_insert_with(|| Ledger::new(view.spec.clone()));
                    ledger.drop_stale_blocks(name, state, &self.ended_blocks);
                    // An instance that is overridden may have followed its template without an event.
                    let is_stale = ledger
                        .template_index
                        .take()
                        .is_some_and(|index| index < self.template_changed);
                    if is_stale && view.paused.is_none() {
                        ledger.paused_until = LogTime(0);
                    }
                    // The entry that raises the level to 10 may have followed either rules.
                    let level = state.feature_level();
                    let has_risen = self.level < LEVEL_EDITS && level >= LEVEL_EDITS;
                    ledger.change(view.spec, at, is_checked && !is_stale && !has_risen, level);
                    // A template may have changed it again, later in this entry.
                    let is_last = self.template_changed < decision.index;
                    let version = is_last.then_some(view.effective_index);
                    let inheriting = Inheriting { version, confirmed: decision.index };
                    ledger.inheriting = view.lineage.map(|_| inheriting);
                }
            }
            DecisionKind::Deleted => self.forget(name),
            DecisionKind::Block(step) => self.take_block(decision, step, is_checked),
            DecisionKind::Granted { id, fencing_token, load, path, .. } if path.is_fast() => {
                let Some(load) = load else { return };
                self.take_permit(decision, *id, *fencing_token, *path, load, is_checked);
            }
            DecisionKind::Granted { id, fencing_token, load, .. } => {
                self.take_tokens(decision, *fencing_token, 1);
                self.check_grant_not_paused(decision, state);
                let Some(load) = load else { return };
                if is_checked {
                    self.check_counted(decision, load);
                }
                let broken = self
                    .resources
                    .get_mut(name)
                    .map(|ledger| ledger.grant(*id, load.clone(), decision, is_checked));
                self.record_breaches(decision, broken);
            }
            DecisionKind::Ended { id, refunded, debited, .. } => {
                let broken = self
                    .resources
                    .get_mut(name)
                    .map(|ledger| ledger.end(*id, refunded, debited, at));
                self.record_breaches(decision, broken);
            }
            DecisionKind::Observed(_) if state.feature_level() >= LEVEL_PACE => {
                self.skip_debit(name)
            }
            DecisionKind::Debited(debit) | DecisionKind::Observed(debit) => {
                if let Some(ledger) = self.resources.get_mut(name) {
                    ledger.debit(&debit.units, at);
                }
            }
            DecisionKind::Deferred(refund) | DecisionKind::Refunded(refund) => {
                let ledger = self.resources.get_mut(name);
                let broken = ledger.map(|ledger| ledger.refund(refund.id, &refund.units, at));
                self.record_breaches(decision, broken);
            }
            DecisionKind::Recharged { id, .. } => {
                self.check_grant_not_paused(decision, state);
                let ledger = self.resources.get_mut(name);
                let broken =
                    ledger.map(|ledger| ledger.recharge(*id, decision.index, at, is_checked));
                self.record_breaches(decision, broken);
            }
            DecisionKind::Paused { remaining_ms, cause } => {
                self.pause(name, *remaining_ms, at);
                if let Some(ledger) = self.resources.get_mut(name) {
                    ledger.is_paused_manually = *cause == PauseCause::Manual.as_str();
                }
            }
            DecisionKind::Resumed => self.pause(name, Some(0), at),
            DecisionKind::UsageSet { limit, used } => {
                if let Some(ledger) = self.resources.get_mut(name) {
                    ledger.set_usage(limit, decision.lane.is_none().then_some(*used), at);
                }
            }
            DecisionKind::Queued { .. }
            | DecisionKind::Refused { .. }
            | DecisionKind::Budget(_)
            | DecisionKind::UsageWarning
            | DecisionKind::Paced { .. }
            | DecisionKind::Withdrawn { .. }
            | DecisionKind::Reported { .. } => {}
        }
    }

    /// Skips a debit that can end at any time, and so is no part of the configured limit. If the
    /// level rose in this entry, the limit itself may have been debited.
    fn skip_debit(&mut self, name: &ResourceName) {
        if let Some(ledger) = self.resources.get_mut(name).filter(|_| self.level < LEVEL_PACE) {
            ledger.limits.values_mut().for_each(Count::resume);
        }
    }

    /// Checks that `count` fencing tokens from `first` on are above all earlier ones.
    fn take_tokens(&mut self, decision: &Decision, first: u64, count: u64) {
        let before = self.fencing_token;
        if first <= before {
            self.breach(decision, None, format!("the fencing token {first} follows {before}"));
        }
        self.fencing_token = before.max(first.saturating_add(count.saturating_sub(1)));
    }

    fn pause(&mut self, name: &ResourceName, remaining_ms: Option<u64>, at: LogTime) {
        if let Some(ledger) = self.resources.get_mut(name) {
            ledger.pause(remaining_ms, at);
        }
    }

    fn check_not_paused(&mut self, decision: &Decision) {
        let ledger = self.resources.get(&decision.resource);
        if ledger.is_some_and(|ledger| decision.time_us < ledger.paused_until.0) {
            self.breach(decision, None, "granted during a pause".to_owned());
        }
    }

    /// Checks that no pause forbids the grant of a lease. In a bypass of an outage, only a manual pause does.
    fn check_grant_not_paused(&mut self, decision: &Decision, state: &State) {
        // A manual pause can end before the throttled one, without an event.
        let is_paused_manually = || {
            let pause = state.resource(&decision.resource).and_then(|view| view.paused);
            self.resources.get(&decision.resource).is_some_and(|it| it.is_paused_manually)
                && pause.is_some_and(|it| it.cause == PauseCause::Manual)
        };
        if !is_bypass(decision, state) || is_paused_manually() {
            self.check_not_paused(decision);
        }
    }

    /// Checks that a limit counts the load of a committed grant. A waiter from below level 10 is exempt.
    fn check_counted(&mut self, decision: &Decision, load: &Load) {
        let (DecisionKind::Granted { waited_us, .. }, Some(ledger), Some(since)) =
            (&decision.kind, self.resources.get(&decision.resource), self.counts_loads_since)
        else {
            return;
        };
        let counts = |cost: &Cost| *cost != Cost::One && load.mentions(cost);
        let costs = || ledger.spec.limits.values().map(|limit| &limit.cost);
        let is_counted = load.dimensions().next().is_none()
            || ledger.spec.is_billed()
            || costs().all(|cost| *cost == Cost::One)
            || costs().any(counts);
        if !is_counted && since.after_us(*waited_us) < LogTime(decision.time_us) {
            self.breach(decision, None, "granted a load that no limit counts".to_owned());
        }
    }

    fn record_breaches(&mut self, decision: &Decision, broken: Option<Vec<(String, String)>>) {
        for (limit, detail) in broken.into_iter().flatten() {
            self.breach(decision, Some(limit), detail);
        }
    }

    fn breach(&mut self, decision: &Decision, limit: Option<String>, detail: String) {
        let resource = decision.resource.to_string();
        self.add_breach(Breach { index: decision.index, resource, limit, detail });
    }

    fn add_breach(&mut self, breach: Breach) {
        self.breaches_len += 1;
        if self.breaches.len() < BREACHES_NAMED_MAX {
            self.breaches.push(breach);
        }
    }

    fn forget(&mut self, name: &ResourceName) {
        if let Some(ledger) = self.resources.remove(name) {
            self.gone.extend(ledger.reports(name));
        }
    }

    /// The number of decisions verified.
    #[must_use]
    pub fn decisions(&self) -> u64 {
        self.decisions
    }

    /// The result for each limit, by resource and limit. Deleted resources come last.
    #[must_use]
    pub fn reports(&self) -> Vec<Report> {
        let living = self.resources.iter().flat_map(|(name, ledger)| ledger.reports(name));
        living.chain(self.gone.iter().cloned()).collect()
    }

    /// The number of breaches, and the first ones.
    #[must_use]
    pub fn breaches(&self) -> (u64, &[Breach]) {
        (self.breaches_len, &self.breaches)
    }
}

/// Returns true for the grant or the recharge of a lease that has bypassed an outage.
fn is_bypass(decision: &Decision, state: &State) -> bool {
    matches!(decision.kind, DecisionKind::Granted { id, .. } | DecisionKind::Recharged { id, .. }
        if state.has_bypassed(id))
}

impl Ledger {
    fn new(spec: Arc<ResourceSpec>) -> Self {
        let limits = spec.limits.iter();
        let limits = limits.map(|(name, limit)| (name.to_string(), Count::new(limit)));
        Self {
            limits: limits.collect(),
            meters: Meters::default(),
            lanes: Lanes::default(),
            spec,
            held: HashMap::new(),
            blocks: Blocks::default(),
            grants: 0,
            held_most: 0,
            paused_until: LogTime(0),
            is_paused_manually: false,
            template_index: None,
            inheriting: None,
        }
    }

    fn pause(&mut self, remaining_ms: Option<u64>, at: LogTime) {
        // The remaining time is rounded up, so its last millisecond is not checked.
        self.paused_until = at.after_ms(remaining_ms.unwrap_or(u64::MAX).saturating_sub(1));
    }

    /// Restarts the count of a limit at `used`, unless only a lane was set, and those of the lanes.
    fn set_usage(&mut self, limit: &str, used: Option<u64>, at: LogTime) {
        if let (Some(count), Some(used)) = (self.limits.get_mut(limit), used) {
            count.set(used, at);
        }
        self.lanes.change(&self.spec, at);
    }

    /// Counts the leases that are held before the first entry.
    fn load_held(&mut self, leases: Vec<LeaseView>) {
        for view in leases {
            // The grant time is needed only for rate charges, which are unknown here.
            self.held.insert(view.id, Held { load: view.load, granted: LogTime(0) });
        }
        self.recount_held();
    }

    /// Recounts the held leases under each concurrency limit.
    fn recount_held(&mut self) {
        for (name, limit) in &self.spec.limits {
            let held = self.held.values().map(|held| held.load.cost(&limit.cost));
            if let Some(count) = self.limits.get_mut(name.as_str()) {
                count.hold(held.fold(0, u64::saturating_add));
            }
        }
        self.held_most = self.held_most.max(self.held.len() as u64);
    }

    fn change(&mut self, spec: Arc<ResourceSpec>, at: LogTime, is_known: bool, level: u32) {
        let is_level_4 = level >= LEVEL_FEEDBACK;
        let renames =
            if level >= LEVEL_EDITS { definitions::renames(&self.spec, &spec) } else { Vec::new() };
        let moved = renames
            .iter()
            .map(|(old, new)| Some((new.to_string(), self.limits.remove(old.as_str())?)));
        let moved: Vec<_> = moved.flatten().collect();
        self.limits.extend(moved);
        self.limits.retain(|name, _| spec.limits.keys().any(|kept| kept.as_str() == name));
        for (name, limit) in &spec.limits {
            let has_new_cost = self.spec.limits.get(name).is_some_and(|old| old.cost != limit.cost)
                && renames.iter().all(|(_, new)| *new != name);
            let carries_over = is_known && !(is_level_4 && has_new_cost);
            match self.limits.get_mut(name.as_str()) {
                Some(count) => {
                    count.change(limit, at, carries_over, is_level_4 && caps_debt(limit, level))
                }
                None => {
                    let mut count = Count::new(limit);
                    // It may have taken over the usage of another in a change that is unknown.
                    if !is_known && level >= LEVEL_EDITS {
                        count.resume();
                    }
                    self.limits.insert(name.to_string(), count);
                }
            }
        }
        // The refunds of an adaptive resource include units that only its slower pace took back, so
        // they are checked against the charge instead.
        if spec.feedback.adaptive {
            self.limits.values_mut().for_each(Count::resume);
        }
        self.spec = spec;
        self.meters.change(&self.spec, at, is_known, !self.held.is_empty());
        self.lanes.change(&self.spec, at);
        self.recount_held();
        self.recount_reserved();
    }

    fn grant(
        &mut self,
        id: LeaseId,
        load: Load,
        decision: &Decision,
        is_checked: bool,
    ) -> Vec<(String, String)> {
        let (index, at) = (decision.index, LogTime(decision.time_us));
        let lane = self.spec.lanes.get(decision.lane.as_deref().unwrap_or("default"));
        let mut broken = Vec::new();
        for (name, limit) in &self.spec.limits {
            let Some(count) = self.limits.get_mut(name.as_str()) else { continue };
            let cost = load.cost(&limit.cost);
            // A reserve does not wait for the overdraft of another lane.
            let is_reserved = lane.is_some_and(|lane| lane.reserve.contains_key(name));
            let overdraft =
                if is_reserved { u64::MAX } else { lanes::overdraft(&self.spec, name, cost) };
            if let Check::Breach(detail) = count.charge(overdraft, id, cost, index, at, is_checked)
            {
                broken.push((name.to_string(), detail));
            }
        }
        self.add_held(id, Held { load, granted: at });
        broken
    }

    fn add_held(&mut self, id: LeaseId, held: Held) {
        self.grants += 1;
        self.held.insert(id, held);
        self.held_most = self.held_most.max(self.held.len() as u64);
    }

    fn end(
        &mut self,
        id: LeaseId,
        refunded: &BTreeMap<String, u64>,
        debited: &BTreeMap<String, u64>,
        at: LogTime,
    ) -> Vec<(String, String)> {
        let broken = self.refund(id, refunded, at);
        self.debit(debited, at);
        let Some(held) = self.held.remove(&id) else { return broken };
        for (name, limit) in &self.spec.limits {
            if let Some(count) = self.limits.get_mut(name.as_str()) {
                count.release(held.load.cost(&limit.cost));
            }
        }
        broken
    }

    fn refund(
        &mut self,
        id: LeaseId,
        units: &BTreeMap<String, u64>,
        at: LogTime,
    ) -> Vec<(String, String)> {
        let granted = self.held.get(&id).map_or(at, |held| held.granted);
        self.refund_charge((id, granted), units, at)
    }

    fn refund_charge(
        &mut self,
        (id, granted): (LeaseId, LogTime),
        units: &BTreeMap<String, u64>,
        at: LogTime,
    ) -> Vec<(String, String)> {
        let held = self.held.get(&id);
        let mut broken = Vec::new();
        for (name, units) in units {
            let Some(count) = self.limits.get_mut(name) else { continue };
            let limit = self.spec.limits.iter().find(|(own, _)| own.as_str() == name);
            let charge = held.zip(limit).map(|(held, (_, limit))| held.load.cost(&limit.cost));
            let check = match charge.filter(|_| self.spec.feedback.adaptive) {
                Some(charge) if *units > charge => count.excess_refund(*units, charge),
                Some(_) | None => count.refund(id, granted, *units, at),
            };
            if let Check::Breach(detail) = check {
                broken.push((name.clone(), detail));
            }
        }
        broken
    }

    fn debit(&mut self, units: &BTreeMap<String, u64>, at: LogTime) {
        for (name, units) in units {
            if let Some(count) = self.limits.get_mut(name) {
                count.debit(*units, at);
            }
        }
    }

    /// Charges a deferred lease again. It has kept its slots.
    fn recharge(
        &mut self,
        id: LeaseId,
        index: u64,
        at: LogTime,
        is_checked: bool,
    ) -> Vec<(String, String)> {
        let Some(held) = self.held.get_mut(&id) else { return Vec::new() };
        held.granted = at;
        let mut broken = Vec::new();
        for (name, limit) in self.spec.limits.iter().filter(|(_, limit)| limit.rule.is_rate()) {
            let Some(count) = self.limits.get_mut(name.as_str()) else { continue };
            let cost = held.load.cost(&limit.cost);
            let overdraft = lanes::overdraft(&self.spec, name, cost);
            if let Check::Breach(detail) = count.charge(overdraft, id, cost, index, at, is_checked)
            {
                broken.push((name.to_string(), detail));
            }
        }
        broken
    }

    fn reports(&self, resource: &ResourceName) -> Vec<Report> {
        let report = |(limit, rule, most): (&String, &'static str, Peak)| Report {
            resource: resource.to_string(),
            limit: limit.clone(),
            rule,
            grants: self.grants,
            held_most: self.held_most,
            most: most.units,
            bound: most.bound,
            at_index: most.index,
            breaches: most.breaches,
        };
        let counts = self.limits.iter().flat_map(|(name, count)| {
            let meter = self.meters.most(name).map(|most| (name, "adaptive_window", most));
            let lanes = self.lanes.most(name).map(move |(rule, most)| (name, rule, most));
            [(name, count.rule(), count.most())].into_iter().chain(meter).chain(lanes)
        });
        counts.map(report).collect()
    }
}

fn held_leases(state: &State, name: &ResourceName) -> Vec<LeaseView> {
    let mut held = state.held(name, None, usize::MAX, state.now()).unwrap_or_default();
    held.retain(|view| matches!(view.phase, Phase::Held(_)));
    held
}

#[cfg(test)]
mod tests;
