//! Money in definitions.
//!
//! `--price` and `--spend`, and their keys in a file, take currency. The fields of the API take
//! millionths, or currency with a decimal point. The server rejects an integer that looks like
//! currency. This module rejects the mistakes that show only in the spelling of a file or an argument.

use ratequeue_api::Limit;
use ratequeue_api::config::Algorithm;
use ratequeue_api::currency::WithCurrency;
use ratequeue_api::resource::Kind;
use ratequeue_input::money;
use ratequeue_limiter::{SPEND, base_of};
use serde_json::{Value, json};

use super::suspect_values::SuspectValue;
use crate::document::amounts::{self, NAME_PREFIX, PRICE_PLAUSIBLE_MIN};
use crate::document::relaxed::{Mismatch, Rules};

/// The error for `--spend` on a resource that is not a budget, where it would never limit.
pub const NEEDS_BUDGET: &str = "only a budget limits spend, so --spend (`spend` in a file) does not \
    work with a preset or budgets. First run `ratequeue resource create cap --spend 100/month`, \
    then give this resource `--budget cap` and --price";
/// The keys that can price the requests to a preset's provider, apart from qualified ones such as
/// `priority_input`.
const PRESET_PRICES: [&str; 13] = [
    "input",
    "output",
    "input_tokens",
    "output_tokens",
    "cache_read",
    "cache_write",
    "cache_write_1h",
    "searches",
    "tool_calls",
    "seconds",
    "characters",
    "one",
    "load",
];
/// The keys whose unit costs far more than a token.
const REQUEST_PRICES: [&str; 3] = ["one", "searches", "tool_calls"];
/// Such a price below this was probably meant for one unit, and not for a million.
const REQUEST_PRICE_PLAUSIBLE_MIN: u64 = 1_000_000;

/// Parses one price, such as `input=2.50`.
pub fn parse_price(text: &str) -> Result<(String, u64), String> {
    let (key, amount) = text.split_once('=').ok_or(
        "expected KEY=AMOUNT, such as input=2.50. A comma separates prices, so an amount has none",
    )?;
    let key = key.trim();
    Ok((key.to_owned(), money::parse(amount).map_err(|why| format!("{key}={amount}: {why}"))?))
}

/// Parses a cap such as `100/month`, and returns the limit with its name.
pub fn parse_spend(text: &str) -> Result<(String, Limit), String> {
    let expected = "expected an amount per minute, hour, day, week or month, such as 100/month. For \
        another period, see the recipe \"Prepaid credit\"";
    let (amount, period) = text.split_once('/').ok_or(expected)?;
    let period = period.trim().to_ascii_lowercase();
    let quota = money::parse(amount).map_err(|why| why.to_string())?;
    if quota == 0 {
        return Err("expected an amount above 0. To stop all spending, pause the budget".into());
    }

    let mut limit = Limit::new(Kind::Rate, quota);
    limit.algorithm = Some(Algorithm::FixedWindow);
    limit.period = Some(serde_json::from_value(period.as_str().into()).map_err(|_| expected)?);
    limit.cost = Some(SPEND.to_owned());
    if let Some(meant) = money::without_grouping(amount).filter(|_| amount.trim().ends_with('0')) {
        let shown = money::show(quota);
        return Err(format!("a dot groups digits in many locales. Write {meant} or {shown}"));
    }
    Ok((format!("{NAME_PREFIX}{period}"), limit))
}

/// Parses the name of a budget, which is easily confused with its cap.
pub fn parse_budget(text: &str) -> Result<String, &'static str> {
    if parse_spend(text).is_ok() || money::parse(text).is_ok() {
        return Err(
            "expected the name of a budget, such as 'tenant:{lane}'. The amount belongs in that budget's --spend",
        );
    }
    Ok(text.to_owned())
}

/// Finds the suspect prices of `--price`, or of `price` in a file. For a preset, `preset_costs` has
/// the costs of its limits.
pub fn suspect_prices(
    prices: &[(String, u64)],
    preset_costs: Option<&[&str]>,
) -> Vec<SuspectValue> {
    let suspect = |(key, price): &(String, u64)| {
        let shown = money::show(*price);
        let base = base_of(key).unwrap_or(key);
        let is_request = REQUEST_PRICES.contains(&base);
        let plausible_min =
            if is_request { REQUEST_PRICE_PLAUSIBLE_MIN } else { PRICE_PLAUSIBLE_MIN };
        let is_sent =
            |costs: &[&str]| PRESET_PRICES.contains(&base) || costs.contains(&key.as_str());
        let (why, condition) = if !preset_costs.is_none_or(is_sent) {
            let why = "for a preset, the clients and the proxy send dimensions such as input, output, \
                cache_read, priority_input and searches, so this price would apply to nothing";
            (why.to_owned(), "If your own loads have this dimension".to_owned())
        } else if (1..plausible_min).contains(price) {
            let why =
                format!("prices are per million units. For {shown} per unit, write {key}={price}");
            (why, format!("For {shown} per million"))
        } else {
            return None;
        };
        let error = format!(
            "price {key}: {why}. {condition}, use `set` with prices.{key}={shown}, or a file with \
             prices: {{{key}: \"{shown}\"}}"
        );
        Some(SuspectValue {
            path: vec!["prices".to_owned(), key.clone()],
            value: json!(price),
            error,
        })
    };
    prices.iter().filter_map(suspect).collect()
}

/// Formats the units of a limit.
pub fn units(n: u64, counts_spend: bool) -> String {
    if counts_spend { money::show(n) } else { n.to_string() }
}

/// Spells the small amounts of a request as currency, where their unit is beyond doubt: they come
/// from `--spend`, or from a read. Other amounts stay integers, which every server accepts.
pub fn spell_small(request: &mut impl WithCurrency, is_certain: impl Fn(&str) -> bool) {
    let tree = json!(request);
    let small = amounts::of(&tree).filter(|it| it.too_small().is_some() && it.is_money(&[&tree]));
    let paths = small.map(|it| it.path.join(".")).filter(|path| is_certain(path));
    request.currency_mut().extend(paths);
}

/// Checks the money of a file or of arguments, as the user wrote it. `current` is the definition
/// that it changes, if any.
pub fn check(written: &Value, current: &Value) -> Result<Vec<SuspectValue>, Mismatch> {
    let mut suspects = Vec::new();
    for amount in amounts::of(written) {
        let is_money = amount.is_money(&[written, current]);
        if amount.currency(written, Rules::FILE)?.is_some() && !is_money {
            return Err(amount.not_money());
        }
        if let Some(n) = amount.zero_fraction().filter(|_| is_money) {
            let millionths =
                if n < 1_000_000 { format!("\"{}\"", money::show(n)) } else { n.to_string() };
            let message = format!(
                "{} is ambiguous, because a zero fraction also spells a whole number of millionths. \
                 For {n}.00, write {n}M. For {n} millionths, write {millionths}",
                amount.value
            );
            suspects.push(SuspectValue::new(amount.mismatch(message), n));
        }
    }
    Ok(suspects)
}
