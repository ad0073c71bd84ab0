//! Earmarks: the most that held leases can still cost their budgets, beyond their charges.

use super::limit::capacity;
use super::pricing::{Prices, load_rate, total};
use super::{Model, Response};
use crate::steps::{Acquire, Cost, Load};

/// Returns the units that a request earmarks under a limit with this cost.
pub fn earmark(acquire: &Acquire, cost: Cost, prices: &Prices) -> u64 {
    let (Some(most), &Load::Map { a, b }) = (acquire.terms.earmark, &acquire.load) else {
        return 0;
    };
    let units = |[a, b, characters]: [u64; 3]| match cost {
        Cost::One => 1,
        Cost::Load => a + b + characters,
        Cost::DimensionA => a,
        Cost::Output => b,
        Cost::Spend => {
            let parts = [("one", 1), ("a", a), ("output", b), ("characters", characters)];
            total(parts.map(|(name, units)| (load_rate(prices, name).unwrap_or(0), units)))
        }
    };
    units([most[0].max(a), most[1].max(b), most[2]]) - units([a, b, 0])
}

impl Model {
    /// Returns the rejection of a request of the resource `id` by the earmarks on a budget, if any.
    pub(super) fn earmark_rejection(&mut self, id: usize, budget: usize) -> Option<Response> {
        let mut violated = Vec::new();
        for (name, limit) in &self.resources[budget].limits {
            let charges = self.bills.values().flat_map(|bill| &bill.charges);
            let own = charges.filter(|it| it.budget == budget && it.charged.uid == limit.uid);
            let earmarked: u64 = own.map(|charge| charge.earmark).sum();
            if earmarked == 0 || (limit.spec.cost == Cost::Spend && self.is_free(id)) {
                continue;
            }
            let (taken, capacity) = (limit.used(0, self.now) + earmarked, capacity(&limit.spec));
            self.covered_cases.extend((taken == capacity).then_some("earmarks just fill a cap"));
            self.covered_cases.extend((taken + 1 == capacity).then_some("earmarks leave a unit"));
            violated.extend((taken >= capacity).then(|| format!("earmark:{name}")));
        }
        (!violated.is_empty()).then_some(Response::LimitExceeded(violated))
    }

    /// Ends the earmarks of a lease. `case` is the label for the coverage tally.
    pub(super) fn end_earmarks(&mut self, lease: usize, case: &'static str) {
        for charge in &mut self.bills.get_mut(&lease).unwrap().charges {
            self.covered_cases.extend((std::mem::take(&mut charge.earmark) > 0).then_some(case));
        }
    }
}
