//! Expands the keys of a resource file that stand for flags of `create`.
//!
//! `{preset: openai, tpm: 90k, queue: {max_waiting: 10}}` is the definition that `--preset openai
//! --tpm 90k` builds, with the remaining fields laid over it. Each of those replaces one limit or one
//! setting as a whole, so a preset's burst never outlives its quota. A field that would undo the value
//! of a key is an error.

use std::borrow::Cow;

use ratequeue_api::Resource;
use serde::Serialize;
use serde::de::Error;
use serde_json::{Map, Value, json};

use super::definition::{Definition, NEEDS_CALENDAR};
use super::presets::{self, Plain};
use super::spend::NEEDS_BUDGET;
use super::suspect_values::SuspectValue;
use crate::cli::names::name_of;
use crate::document::amounts::{self, at};
use crate::document::relaxed::{Mismatch, Rules};

const ZONE_SCOPE: &str =
    "the key time_zone applies to calendar, spend and a preset, but not to the entries of limits";
/// The flags that may have a list of values.
const REPEATABLE: [&str; 5] = ["calendar", "spend", "price", "budget", "shadow_budget"];

/// The keys that stand for one setting, with its path.
const SETTINGS: [(&str, [&str; 2]); 3] = [
    ("max_wait", ["queue", "max_wait_ms"]),
    ("fail_fast", ["queue", "fail_fast"]),
    ("adaptive", ["feedback", "adaptive"]),
];
/// The keys that stand for the quota of a preset's limit with the same name.
const QUOTAS: [&str; 6] = ["rpm", "tpm", "itpm", "otpm", "rpd", "tpd"];

/// A definition with only the fields of the API.
pub struct Expanded<'a> {
    pub value: Cow<'a, Value>,
    written: &'a Value,
    /// The definition that the keys alone build, if there are any.
    of_keys: Option<(Definition, Resource)>,
}

/// Expands the keys, and puts names in place of lanes' text.
pub fn expand(value: &Value) -> Result<Expanded<'_>, Mismatch> {
    let mut expanded = expand_flags(value)?;
    let lanes = value.get("lanes").and_then(Value::as_object).into_iter().flat_map(Map::keys);
    for (text, name) in lanes.map(|text| (text, name_of(text))).filter(|(a, b)| *a != b) {
        if let Some(Value::Object(lanes)) = expanded.value.to_mut().get_mut("lanes")
            && let Some(settings) = lanes.remove(text)
            && lanes.insert(name.clone(), settings).is_some()
        {
            let path = vec!["lanes".to_owned(), text.clone()];
            return Err(Mismatch { path, message: format!("{name} is the same lane") });
        }
    }
    Ok(expanded)
}

fn expand_flags(value: &Value) -> Result<Expanded<'_>, Mismatch> {
    let (mut flags, mut fields) = (Definition::default(), Vec::new());
    let entries = value.as_object().into_iter().flatten();
    for (key, value) in entries.clone() {
        let mismatch = |message| Mismatch { path: vec![key.clone()], message };
        if !set(&mut flags, key, value).map_err(mismatch)? {
            fields.push((key, value));
        } else if entries.clone().any(|(field, _)| field.strip_suffix('s') == Some(key)) {
            return Err(mismatch(format!("use either {key} or {key}s")));
        }
    }
    if fields.len() == entries.count() {
        return Ok(Expanded { value: Cow::Borrowed(value), written: value, of_keys: None });
    }

    let config = build(&flags, value).map_err(Mismatch::custom)?;
    let mut expanded: Map<String, Value> =
        serde_json::from_value(json!(config)).map_err(Mismatch::custom)?;
    for (key, value) in fields {
        match (expanded.entry(key).or_insert(Value::Null), value) {
            (Value::Object(section), Value::Object(own)) => overlay(section, own),
            // An unknown key stays, and is rejected later.
            (_, Value::Null) => {}
            (place, _) => place.clone_from(value),
        }
    }
    Ok(Expanded {
        value: Cow::Owned(expanded.into()),
        written: value,
        of_keys: Some((flags, config)),
    })
}

impl Expanded<'_> {
    /// Checks that the value of each key has taken effect in the converted `definition`, and returns
    /// the suspect ones.
    pub fn check(&self, definition: &impl Serialize) -> Result<Vec<SuspectValue>, Mismatch> {
        let Some((flags, config)) = &self.of_keys else { return Ok(Vec::new()) };
        let plain = |tree| amounts::in_millionths(&tree, Rules::BODY).map(|(plain, _)| plain);
        let (wanted, result) = (plain(json!(config))?, plain(json!(definition))?);
        for (key, path) in self.fields_of_keys(&wanted) {
            if at(&wanted, &path).is_some_and(|value| at(&result, &path) != Some(value)) {
                let field = path.get(..2).unwrap_or_default().join(".");
                let message = format!(
                    "{field} replaces this value. Remove one of them, also if it comes from <<"
                );
                return Err(Mismatch { path: vec![key.to_owned()], message });
            }
        }

        let costs: Vec<_> =
            limits_of(&result).filter_map(|(_, it)| it.get("cost")?.as_str()).collect();
        let mut suspects = flags.suspect_prices(&costs);
        let zoneless = limits_of(&result)
            .filter(|(_, limit)| limit.get("period").is_some() && limit.get("time_zone").is_none());
        for (name, _) in zoneless.filter(|_| self.written.get("time_zone").is_some()) {
            let path = ["limits", name, "time_zone"].map(str::to_owned).to_vec();
            let message = format!("set this too, to UTC if you mean that: {ZONE_SCOPE}");
            suspects.push(SuspectValue::new(Mismatch { path, message }, "UTC"));
        }
        Ok(suspects)
    }

    /// Returns each key with the paths that it has set in `wanted`.
    fn fields_of_keys<'a>(&self, wanted: &'a Value) -> Vec<(&'a str, Vec<&'a str>)> {
        let mut fields: Vec<_> = SETTINGS.iter().map(|(key, path)| (*key, path.to_vec())).collect();
        for (name, _) in limits_of(wanted) {
            let path = |field| vec!["limits", name.as_str(), field];
            let key = match name.as_str() {
                _ if name.starts_with("per_") => "calendar",
                _ if name.starts_with(amounts::NAME_PREFIX) => "spend",
                other => other,
            };
            let is_presets = QUOTAS.contains(&key);
            let shape = ["kind", "window_ms", "period", "cost"].into_iter().filter(|_| !is_presets);
            fields.extend(shape.chain(["quota"]).map(|field| (key, path(field))));
            fields.extend((!is_presets).then(|| ("burst", path("burst"))));
            fields.push(("time_zone", path("time_zone")));
        }
        fields.retain(|(key, _)| self.written.get(key).is_some());
        fields
    }
}

fn limits_of(definition: &Value) -> impl Iterator<Item = (&String, &Value)> {
    definition.get("limits").and_then(Value::as_object).into_iter().flatten()
}

/// Returns the path in the expanded `definition` of a number that a file has at `path`.
pub fn field_of(path: &[String], definition: &Value) -> Vec<String> {
    let has_limit = |name| at(definition, &["limits", name]).is_some();
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let owned = |path: &[&str]| path.iter().map(|key| (*key).to_owned()).collect();
    match *path.as_slice() {
        ["price", key] => owned(&["prices", key]),
        ["burst"] => {
            owned(&["limits", if has_limit("rate") { "rate" } else { "load_rate" }, "burst"])
        }
        [name] if has_limit(name) => owned(&["limits", name, "quota"]),
        ["lanes", lane, ref rest @ ..] => owned(&[&["lanes", &name_of(lane)], rest].concat()),
        _ => owned(&path),
    }
}

/// Builds the definition of the flags. A preset's large bursts are safe only under a pace, so it
/// gets its small ones if the file turns the pace off.
fn build(flags: &Definition, value: &Value) -> Result<Resource, String> {
    let has_entry = |pointer| value.pointer(pointer).is_some();
    if flags.has_spend() && (has_entry("/budgets/0") || has_entry("/shadow_budgets/0")) {
        return Err(NEEDS_BUDGET.to_owned());
    }
    let mut config = flags.build().map_err(|why| match why.text.as_str() {
        NEEDS_CALENDAR => format!("time_zone has no effect: {ZONE_SCOPE}. Give those their own"),
        _ => why.text,
    })?;
    let switch = |pointer| {
        value.pointer(pointer).and_then(|it| it.as_bool().or_else(|| it.as_str()?.parse().ok()))
    };
    let is_off = |pointer| switch(pointer) == Some(false);
    match presets::plain(&config).filter(|_| is_off("/adaptive") || is_off("/feedback/adaptive")) {
        None => {}
        Some(Plain::Definition(mut plain)) => {
            plain.usage_days = config.usage_days;
            config = *plain;
        }
        Some(Plain::NeedsPace) => {
            return Err("a preset without quotas must be adaptive".to_owned());
        }
    }
    // A key that is false or empty differs from an omitted one, which may follow a template.
    config.feedback.adaptive = switch("/adaptive").or(config.feedback.adaptive);
    config.queue.fail_fast = switch("/fail_fast").or(config.queue.fail_fast);
    let is_empty = |key| value.get(key).is_some_and(|it| *it == json!([]) || *it == json!({}));
    config.budgets = config.budgets.or(is_empty("budget").then(Vec::new));
    config.shadow_budgets = config.shadow_budgets.or(is_empty("shadow_budget").then(Vec::new));
    config.prices = config.prices.or(is_empty("price").then(Default::default));
    Ok(config)
}

/// Returns true if the key stands for a flag.
fn set(flags: &mut Definition, key: &str, value: &Value) -> Result<bool, String> {
    match value {
        Value::String(text) => flags.set(key, text).map_err(|why| why.to_string()),
        Value::Number(_) | Value::Bool(_) => set(flags, key, &value.to_string().into()),
        Value::Array(items) if REPEATABLE.contains(&key) => {
            items.iter().try_fold(true, |all, item| Ok(all && set(flags, key, item)?))
        }
        Value::Object(prices) if key == "price" => {
            prices.iter().try_fold(true, |_, (name, amount)| {
                let number = amount.as_f64().map(decimal);
                let amount = number.as_deref().or(amount.as_str()).unwrap_or_default();
                set(flags, key, &format!("{name}={amount}").into())
            })
        }
        // YAML reads `{tpm: 90,000}` as two keys.
        Value::Null if key.len() == 3 && key.bytes().all(|c| c.is_ascii_digit()) => {
            Err("a comma ends a value between braces: quote the number, or write it as in 90k"
                .into())
        }
        Value::Null | Value::Array(_) | Value::Object(_) => {
            match Definition::default().set(key, "") {
                Ok(false) => Ok(false),
                Ok(true) | Err(_) if value.is_null() => {
                    Err("expected one value. A key that comes \
                    from << cannot be dropped: merge an anchor without it, or list this \
                    definition's limits under `limits`"
                        .to_owned())
                }
                Ok(true) | Err(_) => {
                    Err("expected one value. List several limits under `limits`, as \
                    in limits: {rpm: {kind: rate, quota: 100, window: 1m, cost: one}}"
                        .to_owned())
                }
            }
        }
    }
}

/// Formats a price without an exponent, and without the error of floating-point arithmetic that a
/// script leaves in `0.15000000000000002`.
fn decimal(price: f64) -> String {
    let rounded = format!("{price:.6}").parse().unwrap_or(price);
    let is_noise = (rounded - price).abs() <= price * 1e-12;
    if is_noise { rounded } else { price }.to_string()
}

fn overlay(section: &mut Map<String, Value>, own: &Map<String, Value>) {
    // `max_wait` sets `max_wait_ms`.
    section.retain(|field, _| !field.strip_suffix("_ms").is_some_and(|key| own.contains_key(key)));
    section.extend(own.clone());
}
