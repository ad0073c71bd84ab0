//! Applies the decisions of an adaptive resource to the recounts of its metered limits.
//!
//! The pace is the limiter's own estimate, so it is taken from the `paced` events, and from the
//! state where it changes without one. The usage that it bounds is recounted.

use std::collections::{BTreeMap, HashMap};

use ratequeue_limiter::{
    Cost, GrantPath, LeaseId, LeaseState, LogTime, PaceCause, ResourceName, ResourceSpec, State,
    WorkOutcome,
};

use super::blocks::{Blocks, amount};
use super::decision::{BlockDecision, Decision, DecisionKind};
use super::limit::{Check, Held, Peak};
use super::meter::Meter;

/// The recounts of a resource's metered limits, by name.
#[derive(Debug, Default)]
pub struct Meters(BTreeMap<String, Meter>);

impl Meters {
    /// Switches to a new spec. Usage carries over if it is known.
    pub fn change(&mut self, spec: &ResourceSpec, at: LogTime, is_known: bool, has_leases: bool) {
        let mut old = std::mem::take(&mut self.0);
        for (name, limit) in &spec.limits {
            let Some(mut meter) = Meter::new(limit, spec.feedback) else { continue };
            if let Some(old) = old.remove(name.as_str()) {
                meter.succeed(old, is_known);
            }
            if has_leases {
                meter.start_after(at);
            }
            self.0.insert(name.to_string(), meter);
        }
    }

    /// The peak usage of a limit, if it is metered.
    pub fn most(&self, limit: &str) -> Option<Peak> {
        self.0.get(limit).map(Meter::most)
    }

    /// Reads the paces that are unknown from the state after an entry.
    pub fn adopt_paces(&mut self, name: &ResourceName, state: &State) {
        if !self.0.values().any(Meter::lacks_pace) {
            return;
        }
        for usage in state.usage(name, state.now()).into_iter().flat_map(|usage| usage.limits) {
            if let Some(meter) = self.0.get_mut(usage.name.as_str())
                && meter.lacks_pace()
            {
                meter.adopt_pace(&usage);
            }
        }
    }

    /// Applies a decision, given the leases and blocks before it. Returns the breaches by limit.
    #[expect(clippy::too_many_lines, reason = "one arm for each decision")]
    pub fn take(
        &mut self,
        decision: &Decision,
        leases: &HashMap<LeaseId, Held>,
        blocks: &Blocks,
        is_checked: bool,
        (level, is_bypass): (u32, bool),
    ) -> Vec<(String, String)> {
        let (index, at) = (decision.index, LogTime(decision.time_us));
        let held = |id: &LeaseId| leases.get(id);
        let mut broken = Vec::new();
        for (name, meter) in &mut self.0 {
            if decision.template.is_some() && leases.is_empty() {
                meter.forget_pace_if_idle(at);
            }
            let reserved = blocks.reserved(meter.limit());
            let check_units = |meter: &mut Meter, units| match is_bypass {
                true => meter.check_quota(units, reserved, at),
                false => meter.check(units, reserved, level, at),
            };
            let mut check = |meter: &mut Meter, units: &dyn Fn(&Cost) -> u64| {
                let units = if is_checked { units(&meter.limit().cost) } else { 0 };
                if let Check::Breach(detail) = check_units(meter, units) {
                    broken.push((name.clone(), detail));
                }
            };

            match &decision.kind {
                DecisionKind::Granted { id, load: Some(load), path, .. } => {
                    if !path.is_fast() {
                        check(meter, &|cost| load.cost(cost));
                    }
                    if *path != GrantPath::Adopted {
                        meter.charge(*id, load, index, at);
                    }
                    // The limiter takes it out of the pace at an overload, also one that has failed.
                    if is_bypass {
                        meter.reject(*id, at);
                    }
                }
                DecisionKind::Recharged { id, .. } => {
                    let Some(held) = held(id) else { continue };
                    check(meter, &|cost| held.load.cost(cost));
                    meter.charge(*id, &held.load, index, at);
                    if is_bypass {
                        meter.reject(*id, at);
                    }
                }
                DecisionKind::Block(BlockDecision::BlockOpened { units, .. }) => {
                    check(meter, &|cost| amount(units, cost));
                }
                DecisionKind::Deferred(late) => {
                    let Some(held) = held(&late.id) else { continue };
                    meter.cancel(late.id, held.granted);
                }
                DecisionKind::Ended { id, state, used, .. } => {
                    let Some(held) = held(id) else { continue };
                    if *state == LeaseState::Lapsed.as_str() {
                        meter.cancel(*id, held.granted);
                    } else if let Some(used) = used.under(meter.limit.rule) {
                        meter.true_up(*id, held.granted, used);
                    }
                }
                DecisionKind::Reported { id, outcome, .. } => {
                    if let (Some(held), true) =
                        (held(id), *outcome == WorkOutcome::Throttled.as_str())
                    {
                        meter.reject(*id, held.granted);
                    }
                }
                DecisionKind::Paced { limit, pace, cause } if limit == name => {
                    meter.announce(*pace, *cause == Some(PaceCause::ProviderLimit.as_str()), at);
                }
                DecisionKind::UsageSet { limit, .. }
                    if limit == name && decision.lane.is_none() =>
                {
                    meter.restart(at);
                }
                DecisionKind::Granted { load: None, .. }
                | DecisionKind::UsageSet { .. }
                | DecisionKind::Block(_)
                | DecisionKind::Paced { .. }
                | DecisionKind::Queued { .. }
                | DecisionKind::Refused { .. }
                | DecisionKind::LimitsChanged { .. }
                | DecisionKind::Deleted
                | DecisionKind::Debited(_)
                | DecisionKind::Refunded(_)
                | DecisionKind::Observed(_)
                | DecisionKind::Paused { .. }
                | DecisionKind::Budget(_)
                | DecisionKind::UsageWarning
                | DecisionKind::Resumed
                | DecisionKind::Withdrawn { .. } => {}
            }
        }
        broken
    }
}
