//! Computes the cost of a load or a report at a resource's prices.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::level::{LEVEL_MAX, Level};
use crate::model::load::{Load, find_dimension};
use crate::model::name::LimitName;
use crate::model::price::{Prices, SPEND};

/// The dimensions that a report may qualify, as in `priority_input`.
const QUALIFIABLE: [&str; 7] =
    ["input", "output", "cache_read", "cache_write", "cache_write_1h", "searches", "tool_calls"];
/// The dimensions that providers report by default, and that cost nothing until they have a price.
const EXTRAS: [&str; 4] = ["searches", "tool_calls", "seconds", "characters"];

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
        self.sum(load, level, |name| self.of_load(name, level))
    }

    /// Like [`Prices::spend`], for work that has been done, so that more dimensions have a fallback.
    pub(crate) fn spend_of_report(&self, usage: &Load, level: Level) -> Result<u64, Unpriced> {
        self.sum(usage, level, |name| self.of_report(name, level))
    }

    /// Like [`Prices::spend_of_report`], but leaves out the dimensions that have no price.
    pub(crate) fn spend_at_least(&self, usage: &Load, level: Level) -> u64 {
        let price = |name| self.of_report(name, level).unwrap_or(0);
        let costs = usage.dimensions().map(|(name, units)| cost(price(name.as_str()), units));
        round_up(costs.fold(cost(self.given("one").unwrap_or(0), 1), u128::saturating_add))
    }

    /// The price of the units whose own price is given. `one` counts the fee, and `load` a number.
    pub(crate) fn spend_of_given<'a>(&self, units: impl Iterator<Item = (&'a str, u64)>) -> u64 {
        let costs = units.map(|(name, units)| cost(self.given(name).unwrap_or(0), units));
        round_up(costs.fold(0, u128::saturating_add))
    }

    /// The explicit price of a dimension, without any fallback.
    pub(crate) fn given(&self, name: &str) -> Option<u64> {
        find_dimension(self, name)
    }

    /// Returns true if the fee per request is the only price.
    pub(crate) fn is_fee(&self) -> bool {
        self.len() == 1 && self.given("one").is_some()
    }

    pub(crate) fn of_load(&self, name: &str, level: Level) -> Option<u64> {
        self.given(name).or_else(|| match name {
            "cache_read" | "cache_write" => self.given("input"),
            "cache_write_1h" if level.prices_long_cache_writes() => {
                self.of_load("cache_write", level)
            }
            _ => None,
        })
    }

    pub(crate) fn of_report(&self, name: &str, level: Level) -> Option<u64> {
        let fallback = || {
            let base = base_of(name).unwrap_or(name);
            self.of_load(base, level).or(EXTRAS.contains(&base).then_some(0))
        };
        self.of_load(name, level).or_else(|| level.itemizes_bills().then(fallback)?)
    }

    fn sum(
        &self,
        load: &Load,
        level: Level,
        price_of: impl Fn(&str) -> Option<u64>,
    ) -> Result<u64, Unpriced> {
        let mut sum = cost(self.given("one").unwrap_or(0), 1);
        if let Load::Scalar(units @ 1..) = load {
            let is_free = level.frees_load_of_fees() && self.is_fee();
            sum +=
                cost(self.given("load").or(is_free.then_some(0)).ok_or(Unpriced::Scalar)?, *units);
        }
        for (name, units) in load.dimensions() {
            let price = match name.as_str() {
                SPEND => return Err(Unpriced::Spend),
                _ if units == 0 => continue,
                other => price_of(other).ok_or_else(|| Unpriced::Dimension(name.clone()))?,
            };
            sum = sum.saturating_add(cost(price, units));
        }
        Ok(round_up(sum))
    }
}

/// The dimension that a name such as `priority_input` qualifies, if any.
#[must_use]
pub fn base_of(name: &str) -> Option<&'static str> {
    QUALIFIABLE.into_iter().find(|base| name.strip_suffix(base).is_some_and(|it| it.ends_with('_')))
}

fn cost(price: u64, units: u64) -> u128 {
    u128::from(price) * u128::from(units)
}

fn round_up(cost: u128) -> u64 {
    u64::try_from(cost.div_ceil(caps::PRICE_UNITS.into())).unwrap_or(u64::MAX)
}
