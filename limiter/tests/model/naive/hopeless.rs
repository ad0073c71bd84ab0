//! Early rejection (`fail_fast`) of a *hopeless* request: one that cannot be granted before its
//! wait ends.

use super::Model;
use super::limit::capacity;
use crate::steps::{Acquire, Kind};

impl Model {
    /// Returns true if the resource has `fail_fast`, and the request cannot be granted before its
    /// wait ends, even if every outstanding charge is refunded.
    pub(super) fn is_hopeless(&self, id: usize, acquire: &Acquire) -> bool {
        let resource = &self.resources[id];
        if !resource.spec.fail_fast || acquire.wait_ms.min(resource.spec.max_wait_ms) == 0 {
            return false;
        }
        let others = acquire.alternatives.iter().chain([&acquire.resource]);
        let waits = others.map(|name| self.resources[self.find(name).unwrap()].spec.max_wait_ms);
        let deadline = self.now + acquire.wait_ms.min(waits.max().unwrap()) * 1000;

        let stays_full = resource.limits.iter().any(|(name, limit)| {
            let may_reset = limit.calendar().is_some_and(|calendar| {
                self.periods.get(&calendar).is_none_or(|period| period.ends <= deadline + 1_000_000)
            });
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
        stays_full || (deadline + 1..u64::MAX).contains(&resource.pause.until())
    }
}
