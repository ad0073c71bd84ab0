//! The price of a load or of a report, and the items of a bill.

use std::collections::{BTreeMap, BTreeSet};

use super::bill::MAX;
use crate::steps::Load;

/// Prices per million units, by dimension. The key `one` counts one unit per request.
pub type Prices = BTreeMap<&'static str, u64>;
/// Units by dimension.
pub type Parts = Vec<(&'static str, u64)>;

/// The dimensions that a report may prefix with a qualifier.
const BASES: [&str; 7] =
    ["input", "output", "cache_read", "cache_write", "cache_write_1h", "searches", "tool_calls"];

/// Returns a dimension's own price. The suffix `_tokens` is ignored in names.
fn own_rate(prices: &Prices, name: &str) -> Option<u64> {
    let short = name.trim_end_matches("_tokens");
    prices.iter().find(|(key, _)| key.trim_end_matches("_tokens") == short).map(|(_, rate)| *rate)
}

/// Returns the price of a dimension in a load, and before level 10 also in a report.
pub fn load_rate(prices: &Prices, name: &str) -> Option<u64> {
    own_rate(prices, name).or_else(|| match name {
        "cache_write_1h" => load_rate(prices, "cache_write"),
        "cache_read" | "cache_write" => own_rate(prices, "input"),
        _ => None,
    })
}

/// Returns the price of a dimension in a report.
pub fn report_rate(prices: &Prices, name: &str) -> Option<u64> {
    let is_free = matches!(name, "searches" | "tool_calls" | "seconds" | "characters");
    let base = BASES.into_iter().find(|base| name.ends_with(&format!("_{base}")));
    load_rate(prices, name).or(is_free.then_some(0)).or_else(|| report_rate(prices, base?))
}

/// Sums pairs of a price per million and its units, and rounds up.
pub fn total(parts: impl IntoIterator<Item = (u64, u64)>) -> u64 {
    let products = parts.into_iter().map(|(rate, units)| u128::from(rate) * u128::from(units));
    u64::try_from(products.sum::<u128>().div_ceil(1_000_000)).unwrap()
}

/// Returns the price of one request with its fee, or `None` if one of its parts has no `rate`.
pub fn price(
    prices: &Prices,
    parts: &[(&str, u64)],
    rate: fn(&Prices, &str) -> Option<u64>,
) -> Option<u64> {
    let mut priced = vec![(own_rate(prices, "one").unwrap_or(0), 1)];
    for (name, units) in parts.iter().filter(|(_, units)| *units > 0) {
        priced.push((rate(prices, name)?, *units));
    }
    Some(total(priced))
}

pub fn parts_of(load: &Load) -> Parts {
    match *load {
        Load::Scalar(units) => vec![("load", units)],
        Load::Map { a, b } => vec![("a", a), ("output", b)],
    }
}

pub fn price_of(prices: &Prices, load: &Load) -> Option<u64> {
    price(prices, &parts_of(load), load_rate)
}

/// The itemized part of a bill or of a usage row. It has no zeros, and no suffix `_tokens`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Items {
    /// The units that were reported and not guessed.
    pub billed: BTreeMap<String, u64>,
    /// The reported dimensions without a price of their own.
    pub unpriced: BTreeSet<String>,
}

impl Items {
    pub fn new<'a>(
        billed: impl IntoIterator<Item = (&'a str, u64)>,
        unpriced: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let short = |name: &str| name.trim_end_matches("_tokens").to_owned();
        let unpriced = unpriced.into_iter().map(short).collect();
        let mut items = Self { unpriced, ..Self::default() };
        for (name, units) in billed.into_iter().filter(|(_, units)| *units > 0) {
            let sum = items.billed.entry(short(name)).or_default();
            *sum = (*sum + units).min(MAX);
        }
        items
    }
}

/// The measured and the estimated part of a bill.
#[derive(Debug, Clone, Default)]
pub struct Split {
    pub is_estimated: bool,
    pub estimated_spend: u64,
    pub items: Items,
}

/// Returns the price of those parts that have a price of their own.
pub fn given_price(prices: &Prices, parts: &Parts) -> u64 {
    total(parts.iter().filter_map(|(name, units)| Some((own_rate(prices, name)?, *units))))
}

/// Returns the dimensions that were used and have no price of their own.
pub fn unpriced(prices: &Prices, parts: &Parts) -> Vec<&'static str> {
    let used = parts.iter().filter(|(name, units)| *units > 0 && *name != "load");
    used.map(|(name, _)| *name).filter(|name| own_rate(prices, name).is_none()).collect()
}
