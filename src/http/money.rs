//! Decides which limits are presented as money.
//!
//! The cost alone does not: outside a budget, `spend` is an ordinary dimension in units of the
//! user's choice. The dashboard has the same rule in `words/money.ts`.

use ratequeue_input::money;
use ratequeue_limiter::{Cost, ResourceSpec, SPEND};

/// The start of the names that `--spend` gives its limits.
pub const NAME_PREFIX: &str = "spend_per_";
/// A quota or usage below this was probably meant as whole currency.
pub const AMOUNT_PLAUSIBLE_MIN: u64 = 100_000;
/// A part of each warning of [`small_caps`].
pub const IN_MILLIONTHS: &str = "counts money in millionths";

/// Returns true if the units of a limit are presented as millionths of a currency.
pub fn is_money(name: &str, cost: Option<&str>) -> bool {
    cost == Some(SPEND) && name.starts_with(NAME_PREFIX)
}

/// Warns about each cap that looks like whole currency, among the limits that a request has set.
pub fn small_caps(spec: &ResourceSpec, is_set: impl Fn(&str) -> bool) -> Vec<String> {
    let warnings = spec.limits.iter().filter_map(|(name, limit)| {
        let (name, cap) = (name.as_str(), limit.rule.capacity());
        let is_cap = matches!(&limit.cost, Cost::Dimension(it) if is_money(name, Some(it.as_str())));
        (is_cap && cap < AMOUNT_PLAUSIBLE_MIN && is_set(name)).then(|| {
            format!(
                "Limit \"{name}\" {IN_MILLIONTHS}, so {cap} means {}. For {cap}.00, write {cap}000000.",
                money::show(cap)
            )
        })
    });
    warnings.collect()
}
