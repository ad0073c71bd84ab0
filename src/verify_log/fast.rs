//! Verifies fast grants. Opening a block is checked against the bounds, like a committed grant. Its
//! settles and its write-off are counted like debts, and are checked only against the block.

use std::collections::BTreeMap;

use ratequeue_limiter::{Cost, GrantPath, LeaseId, Load, LogTime, ResourceName, State, Units};

use super::blocks::amount;
use super::decision::BlockDecision;
use super::limit::Check;
use super::{Decision, Held, Ledger, Verifier};

impl Verifier {
    pub(super) fn take_block(
        &mut self,
        decision: &Decision,
        step: &BlockDecision,
        is_checked: bool,
    ) {
        if let BlockDecision::BlockOpened { units, first_token, .. } = step {
            if let Some(first) = first_token {
                self.take_tokens(decision, *first, amount(units, &Cost::One));
            }
            self.check_not_paused(decision);
        }

        let Some(ledger) = self.resources.get_mut(&decision.resource) else { return };
        let at = LogTime(decision.time_us);
        match step {
            BlockDecision::BlockOpened { block, units, first_token, .. } => {
                ledger.blocks.open(*block, units, *first_token);
                let broken = ledger.check_open(units, decision.index, at, is_checked);
                self.record_breaches(decision, Some(broken));
            }
            BlockDecision::SettledLate { id, load, credited, .. } => {
                let result = ledger.blocks.settle(id.seq, load, true);
                let credit = |name: &str| credited.get(name).copied().unwrap_or(0);
                let units = |name: &str, cost: &Cost| load.cost(cost).saturating_sub(credit(name));
                ledger.charge_rates(None, units, at);
                self.record_permit(decision, result, is_checked);
            }
            BlockDecision::BlockWrittenOff { block, .. } => {
                let left = ledger.blocks.write_off(*block, at);
                ledger.charge_rates(Some(write_off_id(*block)), |_, cost| amount(&left, cost), at);
            }
            BlockDecision::BlockEnded { block, refunded } => {
                let broken = ledger.refund_write_off(*block, refunded, at);
                ledger.blocks.retain(|id| id != *block);
                ledger.recount_reserved();
                self.record_breaches(decision, Some(broken));
            }
        }
    }

    /// Counts a permit that has become a lease, by a settle or an adoption.
    pub(super) fn take_permit(
        &mut self,
        decision: &Decision,
        id: LeaseId,
        token: u64,
        path: GrantPath,
        load: &Load,
        is_checked: bool,
    ) {
        let Some(ledger) = self.resources.get_mut(&decision.resource) else { return };
        let is_adopted = path == GrantPath::Adopted;
        let result = if is_adopted {
            ledger.blocks.adopt(id.seq)
        } else {
            ledger.blocks.settle(id.seq, load, false)
        };
        let result = result.and_then(|()| ledger.blocks.check_token(id.seq, token));
        ledger.hold_permit(id, load, is_adopted, LogTime(decision.time_us));
        self.record_permit(decision, result, is_checked);
    }

    fn record_permit(&mut self, decision: &Decision, result: Result<(), String>, is_checked: bool) {
        if let (Err(detail), true) = (result, is_checked) {
            self.breach(decision, None, detail);
        }
    }
}

impl Ledger {
    /// Updates what the blocks reserve under each limit.
    pub(super) fn recount_reserved(&mut self) {
        for (name, limit) in &self.spec.limits {
            if let Some(count) = self.limits.get_mut(name.as_str()) {
                count.reserve(self.blocks.reserved(limit));
            }
        }
    }

    /// Drops the blocks of an earlier resource of this name, since no event reports the deletion of
    /// an instance without leases. `ended` lists the blocks that end in the present entry.
    pub(super) fn drop_stale_blocks(&mut self, name: &ResourceName, state: &State, ended: &[u64]) {
        let current = state.blocks_of(name);
        self.blocks.retain(|id| ended.contains(&id) || current.iter().any(|view| view.id == id));
    }

    /// Checks that a new block reserves the cost of every limit, and that all of it fits.
    fn check_open(
        &mut self,
        units: &Units,
        index: u64,
        at: LogTime,
        is_checked: bool,
    ) -> Vec<(String, String)> {
        self.recount_reserved();
        let mut broken = Vec::new();
        for (name, limit) in &self.spec.limits {
            let Some(count) = self.limits.get_mut(name.as_str()) else { continue };
            let units = amount(units, &limit.cost);
            if let Check::Breach(detail) = count.check_open(units, index, at, is_checked) {
                broken.push((name.to_string(), detail));
            }
        }
        broken
    }

    /// Charges a permit. The rates of an adopted one wait for its settle or the write-off.
    fn hold_permit(&mut self, id: LeaseId, load: &Load, is_adopted: bool, at: LogTime) {
        let limits = self.spec.limits.iter();
        for (name, limit) in limits.filter(|(_, limit)| !(is_adopted && limit.rule.is_rate())) {
            if let Some(count) = self.limits.get_mut(name.as_str()) {
                count.add(Some(id), load.cost(&limit.cost), at);
            }
        }
        self.add_held(id, Held { load: load.clone(), granted: at });
        self.recount_reserved();
    }

    /// Charges every rate limit with units that a block no longer reserves. With an `id`, they can
    /// be refunded.
    fn charge_rates(
        &mut self,
        id: Option<LeaseId>,
        units: impl Fn(&str, &Cost) -> u64,
        at: LogTime,
    ) {
        for (name, limit) in self.spec.limits.iter().filter(|(_, limit)| limit.rule.is_rate()) {
            if let Some(count) = self.limits.get_mut(name.as_str()) {
                count.add(id, units(name.as_str(), &limit.cost), at);
            }
        }
        self.recount_reserved();
    }

    /// Refunds the write-off of a block, and checks that it had charged that much.
    fn refund_write_off(
        &mut self,
        block: u64,
        refunded: &BTreeMap<String, u64>,
        at: LogTime,
    ) -> Vec<(String, String)> {
        // The recount has no charge that came before its checkpoint.
        let Some((charged_at, charged)) = self.blocks.written_off(block) else { return Vec::new() };
        let mut broken = Vec::new();
        for (name, limit) in &self.spec.limits {
            let found = refunded.get(name.as_str()).zip(self.limits.get_mut(name.as_str()));
            let Some((&units, count)) = found else { continue };
            let check = match amount(&charged, &limit.cost) {
                charge if units > charge => count.excess_refund(units, charge),
                _ => count.refund(write_off_id(block), charged_at, units, at),
            };
            if let Check::Breach(detail) = check {
                broken.push((name.to_string(), detail));
            }
        }
        broken
    }
}

/// An id for the charges of a write-off. No lease has so high a number.
fn write_off_id(block: u64) -> LeaseId {
    LeaseId { seq: !block, tag: 0 }
}
