//! Decides which limits are presented as money.
//!
//! The cost alone does not: outside a budget, `spend` is an ordinary dimension in units of the
//! user's choice. The dashboard has the same rule in `words/money.ts`.

use ratequeue_limiter::SPEND;

/// The start of the names that `--spend` gives its limits.
pub const NAME_PREFIX: &str = "spend_per_";

/// Returns true if the units of a limit are presented as millionths of a currency.
pub fn is_money(name: &str, cost: Option<&str>) -> bool {
    cost == Some(SPEND) && name.starts_with(NAME_PREFIX)
}
