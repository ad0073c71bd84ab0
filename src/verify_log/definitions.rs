//! Keeps the recount of a resource in step with the changes of its definition that have no event.
//!
//! An instance, an override and a member of a plan follow their templates when they are next used.
//! The log does not show each step, so their recount starts again with the resulting spec.

use ratequeue_limiter::{LimitName, LimitSpec, LogTime, ResourceSpec, State, caps};

use super::decision::Decision;
use super::limit::is_spend;
use super::{Ledger, Verifier};

/// The version of a definition that can inherit fields, as far as its recount has followed it.
#[derive(Debug, Clone, Copy)]
pub struct Inheriting {
    /// The log index of the version that is being counted; `None` if that is unknown.
    pub version: Option<u64>,
    /// No template has changed it between that index and this one.
    pub confirmed: u64,
}

impl Verifier {
    /// Starts a new count for a resource whose definition has changed with that of a template, or for
    /// a new instance. Returns false if the limits at the time of the decision are unknown.
    pub(super) fn follow_templates(&mut self, decision: &Decision, state: &State) -> bool {
        match decision.template {
            Some(_) => self.follow_instance(decision, state),
            None => self.follow_override(decision, state),
        }
    }

    fn follow_instance(&mut self, decision: &Decision, state: &State) -> bool {
        let name = &decision.resource;
        let Some(view) = state.resource(name).filter(|view| view.template.is_some()) else {
            return false;
        };
        let index = Some(view.effective_index);
        let ledger = self.resources.entry(name.clone());
        let ledger = ledger.or_insert_with(|| Ledger::new(view.spec.clone()));
        let is_known = view.effective_index < decision.index;
        if ledger.template_index != index {
            let held = ledger.held.keys().copied();
            let gone: Vec<_> = held.filter(|id| state.lease(*id, state.now()).is_none()).collect();
            gone.iter().for_each(|id| drop(ledger.held.remove(id)));
            ledger.drop_stale_blocks(name, state, &self.ended_blocks);
            ledger.change(view.spec, LogTime(decision.time_us), false, state.feature_level());
            ledger.inheriting = None;
            ledger.template_index = if is_known { index } else { Some(0) };
            if view.paused.is_none() {
                ledger.paused_until = LogTime(0);
            }
        }
        is_known
    }

    fn follow_override(&mut self, decision: &Decision, state: &State) -> bool {
        let name = &decision.resource;
        let Some(ledger) = self.resources.get_mut(name) else { return true };
        let is_doubtful =
            |it: &Inheriting| it.version.is_none() || it.confirmed < self.template_changed;
        let Some(known) = ledger.inheriting.filter(is_doubtful) else { return true };
        let Some(view) = state.resource(name).filter(|view| view.template.is_none()) else {
            return false;
        };
        if known.version != Some(view.effective_index) {
            ledger.drop_stale_blocks(name, state, &self.ended_blocks);
            ledger.change(view.spec, LogTime(decision.time_us), false, state.feature_level());
        }
        let version = Some(view.effective_index).filter(|index| *index < decision.index);
        ledger.inheriting = Some(Inheriting { version, confirmed: decision.index });
        version.is_some()
    }
}

/// Returns true if two limits have the same cost and period.
pub fn counts_alike(one: &LimitSpec, other: &LimitSpec) -> bool {
    one.cost == other.cost
        && one.rule.window_ms() == other.rule.window_ms()
        && one.calendar() == other.calendar()
}

/// The old and the new name of each limit that keeps its usage under another name, from level 10.
pub fn renames<'a>(
    before: &'a ResourceSpec,
    after: &'a ResourceSpec,
) -> Vec<(&'a LimitName, &'a LimitName)> {
    let is_absent = |(name, limit): &(&LimitName, &LimitSpec), other: &ResourceSpec| {
        other.limits.get(*name).is_none_or(|other| !counts_alike(limit, other))
    };
    let is_lasting = |limit: &LimitSpec| {
        let is_open = before.feedback.adaptive && limit.rule.quota() >= caps::OPEN_QUOTA;
        let is_long = limit.rule.window_ms() >= Some(caps::LASTING_WINDOW_MS_MIN) && !is_open;
        limit.rule.is_rate() && (is_long || is_spend(limit))
    };
    let mut added: Vec<_> = after.limits.iter().filter(|it| is_absent(it, before)).collect();
    let removed = before.limits.iter().filter(|it| is_lasting(it.1) && is_absent(it, after));
    let pairs = removed.filter_map(|(old, limit)| {
        let nth = added.iter().position(|(_, new)| counts_alike(limit, new))?;
        Some((old, added.remove(nth).0))
    });
    pairs.collect()
}
