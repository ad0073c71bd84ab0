//! The bounds on the size of a block.
//!
//! Reserved units are unavailable to other nodes, and are lost if their holder dies. Two rules
//! limit that:
//!
//! - All blocks together reserve at most half of what is free.
//! - One holder reserves at most the *cap* of a rate limit: 1 % of its quota or 10 s of its refill,
//!   whichever is larger. That is 83 of 500 a minute, and 1,000 of 100,000 a day.

use crate::caps;
use crate::limit::Limit;
use crate::model::block::{Units, units_of};
use crate::model::spec::{Cost, Rule};
use crate::model::time::LogTime;
use crate::state::blocks::Block;
use crate::state::resource::Resource;

impl Rule {
    /// The most that one holder may reserve while `quota` is in force.
    fn block_cap(self, quota: u64) -> u64 {
        let Some(window_ms) = self.window_ms() else { return u64::MAX };
        let refill =
            u128::from(quota) * u128::from(caps::BLOCK_REFILL_MS) / u128::from(window_ms.max(1));
        u64::try_from(refill).unwrap_or(u64::MAX).max(quota / caps::BLOCK_QUOTA_DIVISOR)
    }

    /// Returns false if the limit is too small for blocks, so that its resource has no fast grants.
    #[must_use]
    pub fn allows_blocks(self) -> bool {
        if self.is_rate() {
            self.capacity() >= 2 && self.block_cap(self.quota()) > 0
        } else {
            self.capacity() >= caps::BLOCK_SLOTS_MIN
        }
    }
}

impl Limit<'_> {
    /// The most that one holder may reserve. It follows the pace.
    pub fn block_cap(&self) -> u64 {
        let (rule, gate) = (self.spec.rule, self.counter.gate.as_deref());
        rule.block_cap(gate.map_or(rule.quota(), |gate| gate.pace()))
    }

    /// The most that a new block may reserve. `own` is what its holder reserves already, or `None`
    /// below feature level 5, which has no cap.
    pub fn block_space(&self, own: Option<u64>, now: LogTime) -> u64 {
        let shared = (self.available(now) / 2).saturating_sub(self.reserved);
        own.map_or(shared, |own| self.block_cap().saturating_sub(own).min(shared))
    }
}

/// Trims the amounts of a new block to its bounds. `own` are the other blocks of its holder. Returns
/// `None` if that leaves nothing of one amount.
pub(crate) fn trim(
    resource: &Resource,
    wanted: &Units,
    permits_max: u64,
    own: Option<&[&Block]>,
    now: LogTime,
) -> Option<Units> {
    let mut units = vec![(Cost::One, units_of(wanted, &Cost::One).min(permits_max))];
    for limit in resource.limits() {
        let cost = &limit.spec.cost;
        let own = own.map(|own| own.iter().map(|block| block.reserved(limit.spec)).sum());
        let most = limit.block_space(own, now);
        match units.iter_mut().find(|(other, _)| other == cost) {
            Some((_, amount)) => *amount = most.min(*amount),
            None => units.push((cost.clone(), units_of(wanted, cost).min(most))),
        }
    }
    units.iter().all(|(_, amount)| *amount > 0).then_some(units)
}
