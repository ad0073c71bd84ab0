//! Rejects money that is probably wrong by a factor of a million, and prices that leave cached input
//! to a guess.
//!
//! The checks are not replicated rules, and never reject a value that applies to the name already.
//! They read that value from the group that owns the name. A node without that group leaves the check
//! to the owning region, where the handler runs again after the relay.

use ratequeue_api::ErrorCode;
use ratequeue_api::usage::UsageUpdate;
use ratequeue_input::money;
use ratequeue_limiter::{NamePattern, ResourceName, ResourceView, SPEND, SetUsage, is_cache_price};
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::convert;
use super::problem::Failure;
use crate::document::amounts::{self, Amount, NAME_PREFIX};
use crate::document::relaxed::Mismatch;
use crate::service::{Current, RequestContext, Service};

const NEEDS_CACHE_READ: &str = "prices with input and output need cache_read too, because providers \
    cache prompts without being asked, and charge less for those tokens. Set cache_read to the \
    provider's price for cached input. With the input price, cached tokens are billed like all other \
    input, as they are without cache_read.";

/// Returns true if the units of a limit are presented as millionths of a currency. The cost alone
/// does not decide: outside a budget, `spend` is an ordinary dimension in units of the user's choice.
/// The dashboard has the same rule in `words/money.ts`.
pub fn is_money(name: &str, cost: Option<&str>) -> bool {
    cost == Some(SPEND) && name.starts_with(NAME_PREFIX)
}

/// Checks the body of a put. `pattern` is the `match` of a template.
///
/// # Errors
/// The money is implausible, or the current definition cannot be read.
pub async fn check_put(
    service: &Service,
    name: &ResourceName,
    pattern: Option<&NamePattern>,
    body: &impl Serialize,
    context: &RequestContext,
) -> Result<(), Failure> {
    let body = json!(body);
    let prices = patched_prices(Map::new(), &body);
    if is_plain(&body) && cache_read_problem(&prices).is_none() {
        return Ok(());
    }
    let before = match service.current_definition(name, pattern, context).await? {
        Current::Elsewhere => return Ok(()),
        Current::Missing => Value::Null,
        Current::Here(view) => json!(convert::settings(&view.spec)),
    };
    // A limit in a put is complete, so it does not keep its cost.
    let is_money = |amount: &Amount<'_>| {
        let is_put =
            amount.limit().and_then(|name| amounts::at(&body, &["limits", name])).is_some();
        amount.is_money(&[if is_put { &body } else { &before }])
    };
    check_amounts(&body, &before, is_money).map_err(invalid)?;
    check_prices(&prices, &before)
}

/// Checks a merge patch.
///
/// # Errors
/// As [`check_put`].
pub async fn check_patch(
    service: &Service,
    name: &ResourceName,
    patch: &impl Serialize,
    context: &RequestContext,
) -> Result<(), Failure> {
    let patch = json!(patch);
    let sets_prices = patch.get("prices").is_some_and(Value::is_object);
    if is_plain(&patch) && !sets_prices {
        return Ok(());
    }
    let Current::Here(view) = service.current_definition(name, None, context).await? else {
        return Ok(());
    };
    let before = json!(convert::settings(&view.spec));
    check_amounts(&patch, &before, |it| it.is_money(&[&patch, &before])).map_err(invalid)?;
    if !sets_prices {
        return Ok(());
    }
    let prices = patched_prices(patched_prices(Map::new(), &before), &patch);
    check_inherited_cache(name, &view, &patch, &prices, &before)?;
    check_prices(&prices, &before)
}

/// Rejects a patch of the input price that keeps a template's prices for cached tokens, which belong to
/// the template's input price.
fn check_inherited_cache(
    name: &ResourceName,
    view: &ResourceView,
    patch: &Value,
    prices: &Map<String, Value>,
    before: &Value,
) -> Result<(), Failure> {
    if prices.get("input").is_none_or(|input| Some(input) == before.pointer("/prices/input")) {
        return Ok(());
    }

    let own = if view.name == *name { convert::resource_view(view, "").own } else { Vec::new() };
    let is_given = |key: &str| {
        amounts::at(patch, &["prices", key]).is_some()
            || own.iter().any(|path| path == "prices" || *path == format!("prices.{key}"))
    };
    let inherited = prices.keys().filter(|key| is_cache_price(key) && !is_given(key));
    match inherited.map(String::as_str).collect::<Vec<_>>().join(" and ") {
        keys if keys.is_empty() => Ok(()),
        keys => Err(Failure::new(
            ErrorCode::InvalidResource,
            format!(
                "prices.input changes, but {keys} would keep the template's value, which belongs to \
                 another input price. Set {keys} too."
            ),
        )),
    }
}

/// Checks a usage that is to be set. `set` is the command for `update`.
///
/// # Errors
/// As [`check_put`].
pub async fn check_usage(
    service: &Service,
    set: &SetUsage,
    update: &UsageUpdate,
    context: &RequestContext,
) -> Result<(), Failure> {
    let update = json!(update);
    if is_plain(&update) {
        return Ok(());
    }
    let current = service.current_usage(&set.resource, set.lane.as_ref(), context).await?;
    let Current::Here(report) = current else { return Ok(()) };
    let limits = report.lane.as_ref().map_or(&report.limits, |lane| &lane.ceilings);
    let used: Map<_, _> = limits.iter().map(|it| (it.name.to_string(), json!(it.used))).collect();
    let definition = json!(convert::settings(&report.spec));
    check_amounts(&update, &json!({"used": used}), |it| it.is_money(&[&definition]))
        .map_err(|mismatch| Failure::bad_request(format!("{mismatch}.")))
}

/// Returns true if the amounts of a request are valid for any definition.
fn is_plain(request: &Value) -> bool {
    amounts::of(request).all(|it| !it.value.is_string() && it.too_small().is_none())
}

fn check_amounts(
    request: &Value,
    before: &Value,
    is_money: impl Fn(&Amount<'_>) -> bool,
) -> Result<(), Mismatch> {
    for amount in amounts::of(request) {
        if amount.value.is_string() && !is_money(&amount) {
            return Err(amount.not_money());
        }
        let is_stored = amounts::at(before, &amount.path) == Some(amount.value);
        if let Some(n) = amount.too_small().filter(|_| is_money(&amount) && !is_stored) {
            let shown = money::show(n);
            return Err(amount.mismatch(format!(
                "a whole number is millionths, so {n} means {shown}. For {n}.00, write {n}000000. \
                 For {shown}, write \"{shown}\""
            )));
        }
    }
    Ok(())
}

/// Applies the `prices` of a request, as millionths. `null` removes one.
fn patched_prices(mut prices: Map<String, Value>, request: &Value) -> Map<String, Value> {
    for (key, price) in request.get("prices").and_then(Value::as_object).into_iter().flatten() {
        match price.as_u64().or_else(|| money::parse(price.as_str()?).ok()) {
            Some(millionths) => prices.insert(key.clone(), millionths.into()),
            None => prices.remove(key),
        };
    }
    prices
}

/// Explains why the price of cached input is missing or implausible.
fn cache_read_problem(prices: &Map<String, Value>) -> Option<String> {
    let price = |key: &str| prices.get(key).and_then(Value::as_u64);
    if price("input").and(price("output")).is_some() && price("cache_read").is_none() {
        return Some(NEEDS_CACHE_READ.to_owned());
    }
    prices.keys().find_map(|key| {
        // The prefix names a service tier or a kind of tokens.
        let name = format!("{}input", key.strip_suffix("cache_read")?);
        let (cached, input) = (price(key)?, price(&name).or(price(&format!("{name}_tokens")))?);
        (cached > input).then(|| {
            format!(
                "prices.{key} ({}) would be above the price of {name} ({}), but cached tokens never \
                 cost more. Set both prices.",
                money::show(cached),
                money::show(input)
            )
        })
    })
}

fn check_prices(prices: &Map<String, Value>, before: &Value) -> Result<(), Failure> {
    let is_changed = before.get("prices").and_then(Value::as_object) != Some(prices);
    let problem = cache_read_problem(prices).filter(|_| is_changed);
    problem.map_or(Ok(()), |problem| Err(Failure::new(ErrorCode::InvalidResource, problem)))
}

fn invalid(mismatch: Mismatch) -> Failure {
    Failure::new(ErrorCode::InvalidResource, format!("{mismatch}."))
}
