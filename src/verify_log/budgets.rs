//! Counts the charges to a budget against its limits, together with its own grants.

use std::collections::BTreeMap;

use ratequeue_limiter::{LeaseId, LogTime, ResourceName, State};

use super::decision::{BudgetDecision, Decision};
use super::limit::Check;
use super::{Ledger, Verifier};

impl Verifier {
    pub(super) fn take_budget(
        &mut self,
        decision: &Decision,
        effect: &BudgetDecision,
        state: &State,
        is_checked: bool,
    ) {
        let (name, at) = (&decision.resource, LogTime(decision.time_us));
        if matches!(effect, BudgetDecision::BudgetSynced { .. }) {
            self.follow_copy(name, state);
        }
        let Some(ledger) = self.resources.get_mut(name) else { return };
        match effect {
            BudgetDecision::BudgetCharged { id, units, over, .. } => {
                // A month is much longer than a log, so the usage before the checkpoint matters.
                for (limit, used) in self.accounts.calendar_usage(name, state) {
                    ledger.limits.entry(limit.to_string()).and_modify(|it| it.restart(used, at));
                }
                let exists = state.has_resource(name) || state.copy_of(name).is_some();
                let is_checked = is_checked && !over && exists;
                let broken = ledger.charge_budget(*id, units, decision, is_checked);
                self.record_breaches(decision, Some(broken));
                if is_checked {
                    self.check_not_paused(decision);
                }
            }
            BudgetDecision::BudgetCorrected { id, refunded, debited, .. } => {
                let granted = self.accounts.granted(*id).unwrap_or(at);
                let broken = ledger.refund_charge((*id, granted), refunded, at);
                ledger.debit(debited, at);
                // Lanes that were added since the charge have not counted it.
                ledger.lanes.change(&ledger.spec, at);
                self.record_breaches(decision, Some(broken));
            }
            BudgetDecision::BudgetSynced { used } => {
                used.iter().for_each(|(limit, used)| ledger.set_usage(limit, Some(*used), at));
            }
            BudgetDecision::OverBudget { .. } => {}
        }
    }

    /// Takes the limits and the pause of a regional copy, which no other event reports.
    pub(super) fn follow_copy(&mut self, name: &ResourceName, state: &State) {
        let Some((view, _)) = state.copy_of(name) else { return };
        let ledger = self.resources.entry(name.clone());
        let ledger = ledger.or_insert_with(|| Ledger::new(view.spec.clone()));
        ledger.change(view.spec, state.now(), false, state.feature_level());
        ledger.pause(view.paused.map_or(Some(0), |pause| pause.remaining_ms), state.now());
    }
}

impl Ledger {
    fn charge_budget(
        &mut self,
        id: LeaseId,
        units: &BTreeMap<String, u64>,
        decision: &Decision,
        is_checked: bool,
    ) -> Vec<(String, String)> {
        let (index, at) = (decision.index, LogTime(decision.time_us));
        self.grants += 1;
        let mut broken = Vec::new();
        for (name, &units) in units {
            let Some(count) = self.limits.get_mut(name) else { continue };
            if let Check::Breach(detail) = count.charge(units, id, units, index, at, is_checked) {
                broken.push((name.clone(), detail));
            }
        }
        broken
    }
}
