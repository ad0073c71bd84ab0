//! The budgets of a request, and its cost under their limits.

use ratequeue_limiter::{
    BillTerms, BudgetEntry, Cost, Grants, LaneName, LeaseView, LimitSpec, Load, Metadata,
    ResourceName, ResourceSpec, SPEND,
};

use super::names::expand;
use super::prices::{load_rate, own_rate, price, with_free_load};

/// The two spellings of a dimension.
pub const SPELLINGS: [(&str, &str); 2] = [("input", "input_tokens"), ("output", "output_tokens")];

/// A request to one resource.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub resource: &'a ResourceName,
    pub spec: &'a ResourceSpec,
    pub load: &'a Load,
    pub lane: Option<&'a LaneName>,
    pub metadata: &'a Metadata,
    /// `None` if they are unknown.
    pub terms: Option<&'a BillTerms>,
}

impl<'a> Request<'a> {
    pub fn of(lease: &'a LeaseView, spec: &'a ResourceSpec, terms: Option<&'a BillTerms>) -> Self {
        let LeaseView { resource, load, lane, metadata, .. } = lease;
        Self { resource, spec, load, lane: lane.as_ref(), metadata, terms }
    }

    /// The budget that an entry names; `None` if that is no valid name.
    pub fn budget(&self, entry: &BudgetEntry) -> Option<ResourceName> {
        let default =
            self.terms.is_some_and(|it| it.names_default_lane).then_some(LaneName::DEFAULT);
        expand(entry, self.lane.or(default.as_ref()), self.metadata)
    }

    /// Returns true if another lease has charged the budget for this request.
    pub fn has_paid(&self, budget: &ResourceName) -> bool {
        self.terms.and_then(|terms| terms.paid.as_ref()).is_some_and(|paid| paid.contains(budget))
    }

    /// Returns true if one of the entries names the budget, and it applies to the request.
    pub fn names(&self, entries: &[BudgetEntry], budget: &ResourceName) -> bool {
        !self.has_paid(budget) && entries.iter().any(|it| self.budget(it).as_ref() == Some(budget))
    }

    /// Returns true if the work needs one of some prices, and the resource has none of them.
    pub fn lacks_price(&self) -> bool {
        let keys = self.terms.and_then(|terms| terms.priced_by.as_ref());
        keys.is_some_and(|keys| {
            keys.iter().all(|it| own_rate(&self.spec.prices, it.as_str()).is_none())
        })
    }

    pub fn is_eligible(&self, name: &ResourceName, budget: &ResourceSpec) -> bool {
        name != self.resource
            && can_be_budget(budget)
            && !(self.spec.prices.is_empty() && counts(budget, SPEND))
    }

    /// The cost under a limit of a budget; `None` if the limit counts no part of the request.
    pub fn cost(&self, limit: &LimitSpec) -> Option<u64> {
        let is_free = self.spec.prices.values().all(|price| *price == 0);
        units(
            &limit.cost,
            Some(self.load),
            price(&with_free_load(&self.spec.prices), self.load, load_rate).filter(|_| !is_free),
        )
    }
}

pub fn can_be_budget(spec: &ResourceSpec) -> bool {
    spec.limits.values().all(|limit| limit.rule.is_rate())
        && spec.grants == Grants::Committed
        && spec.lanes.is_empty()
        && spec.budgets.is_empty()
        && spec.shadow_budgets.is_empty()
}

/// Returns true if a limit of the resource counts the dimension.
pub fn counts(spec: &ResourceSpec, dimension: &str) -> bool {
    let mut costs = spec.limits.values().map(|limit| &limit.cost);
    costs.any(|cost| matches!(cost, Cost::Dimension(name) if name.as_str() == dimension))
}

/// The units that a budget's limit counts of a usage and its spend, if they are known.
pub fn units(cost: &Cost, usage: Option<&Load>, spend: Option<u64>) -> Option<u64> {
    match cost {
        Cost::One => Some(1),
        Cost::Load => Some(usage?.total()),
        Cost::Dimension(name) if name.as_str() == SPEND => spend,
        Cost::Dimension(name) => dimension(usage?, name.as_str()),
    }
}

/// The units of a dimension in either spelling.
pub fn dimension(load: &Load, name: &str) -> Option<u64> {
    let Load::Map(map) = load else { return None };
    spellings(name).find_map(|name| map.get(name).copied())
}

/// A name, followed by its other spelling.
pub fn spellings(name: &str) -> impl Iterator<Item = &str> {
    let pairs = SPELLINGS.into_iter().flat_map(|(short, long)| [(short, long), (long, short)]);
    [name].into_iter().chain(pairs.filter(move |pair| pair.0 == name).map(|pair| pair.1))
}
