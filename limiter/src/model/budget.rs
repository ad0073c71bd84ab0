//! The names of budgets, the price of a load, and the conditions for both.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::level::{LEVEL_MAX, Level};
use crate::model::load::{Load, find_dimension};
use crate::model::name::{BudgetEntry, LaneName, LimitName, ResourceName};
use crate::model::numbers::Metadata;
use crate::model::price::{Prices, SPEND};
use crate::model::spec::{Grants, ResourceSpec};

impl BudgetEntry {
    fn parts(&self) -> Option<(&str, &str)> {
        self.as_str().strip_suffix('}')?.split_once('{')
    }

    /// The text before the placeholder; `None` for a plain name.
    #[must_use]
    pub fn prefix(&self) -> Option<&str> {
        self.parts().map(|(prefix, _)| prefix)
    }

    /// The name of a request's budget, which may be too long; `None` for an empty value. Metadata
    /// is plain text, so it is encoded here, as the client has encoded the lane.
    pub(crate) fn expand(&self, lane: &LaneName, metadata: &Metadata) -> Option<String> {
        let Some((prefix, field)) = self.parts() else { return Some(self.as_str().to_owned()) };
        match field.strip_prefix("metadata.").map(|key| metadata.get(key)) {
            None => Some([prefix, lane.as_str()].concat()),
            Some(None) => Some([prefix, "default"].concat()),
            Some(Some(value)) if value.is_empty() => None,
            Some(Some(value)) => Some([prefix, &ResourceName::encode(value)].concat()),
        }
    }
}

/// The reason why a resource cannot be a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Ineligible {
    #[error("it is the resource itself")]
    Itself,
    #[error("it has a concurrency limit")]
    Concurrency,
    #[error("it has fast grants")]
    FastGrants,
    #[error("it has lane settings")]
    Lanes,
    #[error("it has budgets of its own")]
    Budgets,
    #[error("it limits spend, and the resource has no prices")]
    NoPrices,
}

impl ResourceSpec {
    /// The reason why a resource with this spec cannot be a budget of another one, if any.
    #[must_use]
    pub fn ineligible_for(&self, resource: &Self) -> Option<Ineligible> {
        let lacks_prices = || resource.prices.is_empty() && self.counts(SPEND);
        self.ineligible().or_else(|| lacks_prices().then_some(Ineligible::NoPrices))
    }

    /// The reason why a resource with this spec cannot be a budget at all, if any.
    #[must_use]
    pub fn ineligible(&self) -> Option<Ineligible> {
        if self.limits.values().any(|limit| !limit.rule.is_rate()) {
            Some(Ineligible::Concurrency)
        } else if self.grants == Grants::Fast {
            Some(Ineligible::FastGrants)
        } else if !self.lanes.is_empty() {
            Some(Ineligible::Lanes)
        } else {
            self.budget_entries().next().map(|_| Ineligible::Budgets)
        }
    }
}

/// The part of a load or of a report that cannot be priced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Unpriced {
    #[error(
        "a single number has no price: send the priced dimensions as a map, or set prices.load"
    )]
    Scalar,
    #[error("the dimension {0} has no price: set prices.{0}, to 0 if it is free")]
    Dimension(LimitName),
    #[error("spend cannot be sent to a resource with prices, which computes it")]
    Spend,
}

impl Prices {
    /// Returns true if a resource with these prices accepts the load, at the highest feature level.
    #[must_use]
    pub fn accept(&self, load: &Load) -> bool {
        self.is_empty() || self.spend(load, Level(LEVEL_MAX)).is_ok()
    }

    /// The price of one request with this load, rounded up once. It may exceed 2^53.
    ///
    /// # Errors
    /// [`Unpriced`] for the first nonzero part without a price.
    pub(crate) fn spend(&self, load: &Load, level: Level) -> Result<u64, Unpriced> {
        let price = |name: &str| find_dimension(self, name).map(u128::from);
        let mut sum = price("one").unwrap_or(0);
        if let Load::Scalar(units @ 1..) = load {
            let is_fee = level.frees_load_of_fees() && self.len() == 1 && price("one").is_some();
            let price = price("load").or(is_fee.then_some(0));
            sum += price.ok_or(Unpriced::Scalar)? * u128::from(*units);
        }
        for (name, units) in load.dimensions() {
            let price = match name.as_str() {
                SPEND => return Err(Unpriced::Spend),
                _ if units == 0 => continue,
                cached @ ("cache_read" | "cache_write") => price(cached).or_else(|| price("input")),
                long @ "cache_write_1h" if level.prices_long_cache_writes() => {
                    [long, "cache_write", "input"].into_iter().find_map(price)
                }
                other => price(other),
            };
            let price = price.ok_or_else(|| Unpriced::Dimension(name.clone()))?;
            sum = sum.saturating_add(price * u128::from(units));
        }
        Ok(u64::try_from(sum.div_ceil(caps::PRICE_UNITS.into())).unwrap_or(u64::MAX))
    }
}
