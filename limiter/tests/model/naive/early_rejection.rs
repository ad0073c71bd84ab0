//! Early rejection (`fail_fast`) of a request that cannot be granted before its
//! wait ends.

use super::Model;
use super::limit::capacity;
use crate::steps::{Acquire, Kind};

impl Model {
    /// Returns true if the resource has `fail_fast`, and the request cannot be granted before its
    /// wait ends, even if every outstanding charge is refunded.
    pub(super) fn cannot_meet_deadline(&self, id: usize, acquire: &Acquire) -> bool {
        let resource = &self.resources[id];
        if !resource.spec.fail_fast || acquire.wait_ms.min(resource.spec.max_wait_ms) == 0 {
            return false;
        }
        let members = acquire.alternatives.iter().chain([&acquire.resource]);
        let waits = members.map(|name| self.resources[self.find(name).unwrap()].spec.max_wait_ms);
        let deadline = self.now + acquire.wait_ms.min(waits.max().unwrap()) * 1000;

        let stays_full = resource.limits.iter().any(|(name, limit)| {
            // A calendar window may reset in time. Its end is an estimate, so allow 1 s of error.
            let may_reset = limit.calendar().is_some_and(|calendar| {
                self.periods.get(&calendar).is_none_or(|period| period.ends <= deadline + 1_000_000)
            });
            // The most that can be refunded: by held leases, by written-off blocks, and by the
            // leases that have charged this resource as their budget.
            let refunds = self.held_cost(id, name)
                + self.written_off(id, name)
                + self
                    .open_charges(id)
                    .filter(|charge| charge.uid == limit.uid)
                    .map(|charge| charge.units)
                    .sum::<u64>();
            let (used, capacity) = (limit.used(0, deadline), capacity(&limit.spec));
            let needed = self.needed(&limit.spec, &acquire.load).min(capacity);
            limit.spec.kind != Kind::Concurrency
                && !may_reset
                && needed > 0
                && used + needed > capacity + refunds
        });
        // A pause that ends after the deadline causes an early rejection too. An indefinite pause (`u64::MAX`) is
        // not.
        stays_full || (deadline + 1..u64::MAX).contains(&resource.pause.until())
    }
}
