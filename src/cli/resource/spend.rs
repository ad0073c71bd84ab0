//! Money in definitions.
//!
//! `--price` and `--spend`, and their keys in a file, take whole currency. The fields of the API
//! take millionths. Mixing them up is wrong by a factor of a million, so a field that looks like
//! whole currency gets an error or a warning.

use ratequeue_api::LimitConfig;
use ratequeue_api::config::RateAlgorithm;
use ratequeue_api::resource::Kind;
use ratequeue_input::{money, number};
use ratequeue_limiter::SPEND;
use serde_json::Value;

use crate::cli::output::warn;
use crate::document::relaxed::Mismatch;
use crate::http::money::{AMOUNT_PLAUSIBLE_MIN, NAME_PREFIX, is_money};

/// The error for `--spend` on a resource that is not a budget, where it would never limit.
pub const NEEDS_BUDGET: &str = "only a budget limits spend, so --spend (`spend` in a file) does not \
    work with a preset or budgets. First run `ratequeue resource create cap --spend 100/month`, \
    then give this resource `--budget cap` and --price";
/// The keys that can price the requests to a preset's provider.
const PRESET_PRICES: [&str; 9] = [
    "input",
    "output",
    "input_tokens",
    "output_tokens",
    "cache_read",
    "cache_write",
    "cache_write_1h",
    "one",
    "load",
];
/// A price below this many millionths was probably meant as whole currency, or for one token.
const PRICE_PLAUSIBLE_MIN: u64 = 1_000;
/// A price `one` below this was probably meant for one request, and not for a million.
const REQUEST_PRICE_PLAUSIBLE_MIN: u64 = 1_000_000;

/// Parses one price, such as `input=2.50`.
pub fn parse_price(text: &str) -> Result<(String, u64), String> {
    let (key, amount) = text.split_once('=').ok_or(
        "expected KEY=AMOUNT, such as input=2.50. A comma separates prices, so an amount has none",
    )?;
    let key = key.trim();
    Ok((key.to_owned(), money::parse(amount).map_err(|why| format!("{key}: {why}"))?))
}

/// Parses a cap such as `100/month`, and returns the limit with its name.
pub fn parse_spend(text: &str) -> Result<(String, LimitConfig), String> {
    let expected = "expected an amount per minute, hour, day, week or month, such as 100/month";
    let (amount, period) = text.split_once('/').ok_or(expected)?;
    let period = period.trim().to_ascii_lowercase();
    let quota = money::parse(amount).map_err(|why| why.to_string())?;
    if quota == 0 {
        return Err("expected an amount above 0. To stop all spending, pause the budget".into());
    }

    let mut limit = LimitConfig::new(Kind::Rate, quota);
    limit.algorithm = Some(RateAlgorithm::FixedWindow);
    limit.period = Some(serde_json::from_value(period.as_str().into()).map_err(|_| expected)?);
    limit.cost = Some(SPEND.to_owned());
    if let Some(meant) = money::without_grouping(amount) {
        let shown = money::show(quota);
        warn(&format!(
            "spend: {} means {shown}. If the dot groups digits, write {meant}",
            amount.trim()
        ));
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

/// Returns a warning if a preset's loads never have the dimension that a price is for.
pub fn unused_price(key: &str) -> Option<String> {
    (!PRESET_PRICES.contains(&key)).then(|| {
        format!(
            "the price {key} applies only to loads with that dimension. For a preset, the clients and the proxy send input, output, cache_read, cache_write and cache_write_1h"
        )
    })
}

/// Returns a warning if a price that was given in whole currency looks like that of a single unit.
pub fn unit_price(key: &str, price: u64) -> Option<String> {
    let plausible_min =
        if key == "one" { REQUEST_PRICE_PLAUSIBLE_MIN } else { PRICE_PLAUSIBLE_MIN };
    (1..plausible_min).contains(&price).then(|| {
        let shown = money::show(price);
        format!("prices are per million units. For {shown} per unit, write {key}={price}")
    })
}

/// Formats the units of a limit.
pub fn units(n: u64, counts_spend: bool) -> String {
    if counts_spend { money::show(n) } else { n.to_string() }
}

/// Returns a warning if the quota or usage of a limit on spend looks like whole currency.
pub fn amount_warning(n: u64) -> Option<String> {
    warning(n, AMOUNT_PLAUSIBLE_MIN)
}

fn warning(n: u64, plausible_min: u64) -> Option<String> {
    (1..plausible_min).contains(&n).then(|| {
        format!("money is in millionths, so {n} means {}. For {n}.00, write {n}M", money::show(n))
    })
}

/// Checks the money in a definition or patch as the user wrote it, and returns warnings.
pub fn check(definition: &Value) -> Result<Vec<Mismatch>, Mismatch> {
    let section = |name| definition.get(name).and_then(Value::as_object).into_iter().flatten();
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let at = |path: &[&str], message| Mismatch {
        path: path.iter().map(|key| (*key).to_owned()).collect(),
        message,
    };

    let mut warnings = Vec::new();
    for (key, price) in section("prices") {
        let (text, path) = (text(price), ["prices", key]);
        let whole = number::amount(&text).ok();
        let warning = whole.and_then(|n| warning(n, PRICE_PLAUSIBLE_MIN));
        if let Ok(meant) = money::parse(&text)
            && (whole.is_none() || warning.is_some() && text.contains('.'))
        {
            let message = format!(
                "prices are in millionths, and a dot does not group digits: write {meant} for {}. The flag --price, and the key `price` in a file, take whole currency",
                money::show(meant)
            );
            return Err(at(&path, message));
        }
        let advice = "or use --price (`price` in a file), which takes whole currency";
        warnings.extend(warning.map(|message| at(&path, format!("{message}, {advice}"))));
    }
    for (name, limit) in section("limits") {
        let counts_spend = is_money(name, limit.get("cost").and_then(Value::as_str));
        let Some(quota) = limit.get("quota").filter(|_| counts_spend).map(text) else { continue };
        let path = ["limits", name, "quota"];
        if let Ok(n) = number::amount(&quota) {
            warnings.extend(amount_warning(n).map(|message| at(&path, message)));
        } else if let Ok(meant) = money::parse(&quota) {
            return Err(at(&path, format!("spend is in millionths: write {meant} for {quota}")));
        }
    }
    Ok(warnings)
}
