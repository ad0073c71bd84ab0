//! The price of a load or of a report.

use ratequeue_limiter::{Load, PriceKey, Prices, SPEND};

use super::request::{dimension, spellings};

/// The dimensions that a report may prefix with a qualifier, as in `priority_input`.
const BASES: [&str; 7] =
    ["input", "output", "cache_read", "cache_write", "cache_write_1h", "searches", "tool_calls"];

/// A rule that finds the price of a million units of a dimension.
pub type Rate = fn(&Prices, &str) -> Option<u64>;

/// The dimension's own price.
pub fn own_rate(prices: &Prices, name: &str) -> Option<u64> {
    spellings(name).find_map(|name| prices.get(name).copied())
}

/// The price in a load, and below feature level 10 also in a report.
pub fn load_rate(prices: &Prices, name: &str) -> Option<u64> {
    own_rate(prices, name).or_else(|| match name {
        "cache_write_1h" => load_rate(prices, "cache_write"),
        "cache_read" | "cache_write" => own_rate(prices, "input"),
        _ => None,
    })
}

/// The price in a report.
pub fn report_rate(prices: &Prices, name: &str) -> Option<u64> {
    let is_free = matches!(name, "searches" | "tool_calls" | "seconds" | "characters");
    load_rate(prices, name).or(is_free.then_some(0)).or_else(|| report_rate(prices, base(name)?))
}

/// The dimension that a name qualifies, if any.
pub fn base(name: &str) -> Option<&'static str> {
    BASES.into_iter().find(|base| name.strip_suffix(base).is_some_and(|it| it.ends_with('_')))
}

/// Adds a price of 0 for a scalar load, if the only price is that of a request.
pub fn with_free_load(prices: &Prices) -> Prices {
    let mut all = (**prices).clone();
    if is_fee_only(prices) {
        all.extend(PriceKey::new("load").map(|key| (key, 0)));
    }
    all.into()
}

pub fn is_fee_only(prices: &Prices) -> bool {
    prices.keys().map(PriceKey::as_str).eq(["one"])
}

/// The nonzero units of a usage, by the key of their price.
pub fn parts(usage: &Load) -> impl Iterator<Item = (&str, u64)> {
    let scalar = matches!(usage, Load::Scalar(_)).then(|| ("load", usage.total()));
    let parts = usage.dimensions().map(|(name, units)| (name.as_str(), units)).chain(scalar);
    parts.filter(|(_, units)| *units > 0)
}

/// Sums pairs of a price per million and its units, and rounds up.
pub fn total(parts: impl IntoIterator<Item = (u64, u64)>) -> u64 {
    let products = parts.into_iter().map(|(rate, units)| u128::from(rate) * u128::from(units));
    u64::try_from(products.fold(0, u128::saturating_add).div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// The spend of one lease with this usage; `None` without prices, or if a part has none.
pub fn price(prices: &Prices, usage: &Load, rate: Rate) -> Option<u64> {
    if prices.is_empty() || dimension(usage, SPEND).is_some() {
        return None;
    }
    let fee = (own_rate(prices, "one").unwrap_or(0), 1);
    let priced = parts(usage).map(|(name, units)| Some((rate(prices, name)?, units)));
    Some(total(priced.chain([Some(fee)]).collect::<Option<Vec<_>>>()?))
}

/// The fee, and the price of those parts of a report that have one.
pub fn least_price(prices: &Prices, usage: &Load) -> u64 {
    let parts = parts(usage).chain([("one", 1)]);
    total(parts.filter_map(|(name, units)| Some((report_rate(prices, name)?, units))))
}
