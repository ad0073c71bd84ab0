//! Expands the keys of a resource file that stand for flags of `create`.
//!
//! `{preset: openai, tpm: 90k, queue: {max_waiting: 10}}` is the definition that `--preset openai
//! --tpm 90k` builds, with the remaining fields laid over it. Each of those replaces one limit or one
//! setting as a whole, so a preset's burst never outlives its quota.

use std::borrow::Cow;

use ratequeue_api::ResourceConfig;
use serde::de::Error;
use serde_json::{Map, Value, json};

use super::definition::Definition;
use super::presets::{self, Older};
use super::spend::NEEDS_BUDGET;
use crate::cli::names::name_of;
use crate::document::relaxed::Mismatch;

/// The flags that may have a list of values.
const REPEATABLE: [&str; 5] = ["calendar", "spend", "price", "budget", "shadow_budget"];

/// Returns a definition that has only the fields of the API, and names in place of lanes' text.
pub fn expand(value: &Value) -> Result<Cow<'_, Value>, Mismatch> {
    let mut expanded = expand_flags(value)?;
    let lanes = value.get("lanes").and_then(Value::as_object).into_iter().flat_map(Map::keys);
    for (text, name) in lanes.map(|text| (text, name_of(text))).filter(|(a, b)| *a != b) {
        if let Some(Value::Object(lanes)) = expanded.to_mut().get_mut("lanes")
            && let Some(settings) = lanes.remove(text)
            && lanes.insert(name.clone(), settings).is_some()
        {
            let path = vec!["lanes".to_owned(), text.clone()];
            return Err(Mismatch { path, message: format!("{name} is the same lane") });
        }
    }
    Ok(expanded)
}

fn expand_flags(value: &Value) -> Result<Cow<'_, Value>, Mismatch> {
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
        return Ok(Cow::Borrowed(value));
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
    Ok(Cow::Owned(expanded.into()))
}

/// Builds the definition of the flags. A preset's large bursts are safe only under a pace, so it
/// gets its small ones if the file turns the pace off.
fn build(flags: &Definition, value: &Value) -> Result<ResourceConfig, String> {
    let has_entry = |pointer| value.pointer(pointer).is_some();
    if flags.has_spend() && (has_entry("/budgets/0") || has_entry("/shadow_budgets/0")) {
        return Err(NEEDS_BUDGET.to_owned());
    }
    let config = flags.build().map_err(|why| why.text)?;
    let is_off = |pointer| value.pointer(pointer) == Some(&Value::Bool(false));
    match presets::older(&config).filter(|_| is_off("/adaptive") || is_off("/feedback/adaptive")) {
        None => Ok(config),
        Some(Older::Definition(mut plain)) => {
            plain.usage_days = config.usage_days;
            Ok(*plain)
        }
        Some(Older::NeedsUpgrade) => Err("a preset without quotas must be adaptive".to_owned()),
    }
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
                // JSON would print a small float with an exponent.
                let number = amount.as_f64().map(|amount| amount.to_string());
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
                Ok(true) | Err(_) => Err("expected one value".to_owned()),
            }
        }
    }
}

fn overlay(section: &mut Map<String, Value>, own: &Map<String, Value>) {
    // `max_wait` sets `max_wait_ms`.
    section.retain(|field, _| !field.strip_suffix("_ms").is_some_and(|key| own.contains_key(key)));
    section.extend(own.clone());
}
