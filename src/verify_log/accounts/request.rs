//! The price of a request, the names of its budgets, and its cost under their limits.

use ratequeue_limiter::{
    BudgetEntry, Cost, Grants, LaneName, LeaseView, LimitSpec, Load, Metadata, PriceKey, Prices,
    ResourceName, ResourceSpec, SPEND,
};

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
}

impl<'a> Request<'a> {
    pub fn of(lease: &'a LeaseView, spec: &'a ResourceSpec) -> Self {
        let LeaseView { resource, load, lane, metadata, .. } = lease;
        Self { resource, spec, load, lane: lane.as_ref(), metadata }
    }

    /// The budget that an entry names; `None` if that is no valid name.
    pub fn budget(&self, entry: &BudgetEntry) -> Option<ResourceName> {
        let text = entry.without_fallbacks();
        let Some((prefix, field)) = text.trim_end_matches('}').split_once('{') else {
            return ResourceName::new(&text).ok();
        };
        let value = match field.strip_prefix("metadata.") {
            Some(key) => self.metadata.get(key).map(String::as_str).map(ResourceName::encode),
            None => self.lane.map(ToString::to_string),
        };
        let value = value.as_deref().unwrap_or("default");
        ResourceName::new(&format!("{prefix}{value}")).ok().filter(|_| !value.is_empty())
    }

    /// Returns true if one of the entries names the budget.
    pub fn names(&self, entries: &[BudgetEntry], budget: &ResourceName) -> bool {
        entries.iter().any(|entry| self.budget(entry).as_ref() == Some(budget))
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
            price(&with_free_load(&self.spec.prices), self.load).filter(|_| !is_free),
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
fn spellings(name: &str) -> impl Iterator<Item = &str> {
    let pairs = SPELLINGS.into_iter().flat_map(|(short, long)| [(short, long), (long, short)]);
    [name].into_iter().chain(pairs.filter(move |pair| pair.0 == name).map(|pair| pair.1))
}

/// Adds a price of 0 for a scalar load, if the only price is that of a request.
pub fn with_free_load(prices: &Prices) -> Prices {
    let mut all = (**prices).clone();
    if all.keys().map(PriceKey::as_str).eq(["one"]) {
        all.extend(PriceKey::new("load").map(|key| (key, 0)));
    }
    all.into()
}

/// The spend of one lease with this usage; `None` without prices, or if a part has none.
pub fn price(prices: &Prices, usage: &Load) -> Option<u64> {
    if prices.is_empty() || dimension(usage, SPEND).is_some() {
        return None;
    }
    let find = |name: &str| spellings(name).find_map(|name| prices.get(name).copied());
    let scalar = matches!(usage, Load::Scalar(_)).then(|| ("load", usage.total()));
    let parts = usage.dimensions().map(|(name, units)| (name.as_str(), units)).chain(scalar);

    let mut sum = u128::from(find("one").unwrap_or(0));
    for (name, units) in parts.filter(|(_, units)| *units > 0) {
        let defaults: &[&str] = match name {
            "cache_write_1h" => &["cache_write", "input"],
            "cache_read" | "cache_write" => &["input"],
            _ => &[],
        };
        let price = find(name).or_else(|| defaults.iter().find_map(|name| find(name)))?;
        sum = sum.saturating_add(u128::from(price) * u128::from(units));
    }
    Some(u64::try_from(sum.div_ceil(1_000_000)).unwrap_or(u64::MAX))
}
