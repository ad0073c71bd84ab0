//! The field-by-field changes that `resource apply`, `create` and `set` print.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::config::{FeedbackConfig, Grants};
use ratequeue_api::template::TemplateDetail;
use ratequeue_api::{ResourceConfig, ResourceDetail, TemplateConfig};
use ratequeue_input::money;
use ratequeue_limiter::caps::OPEN_QUOTA;
use serde::Serialize;
use serde_json::{Value, json};

use super::pace::OPEN;
use crate::cli::output::NONE;
use crate::http::money::is_money;
use crate::http::validate::{READ_ONLY, normalized};

/// Values by dotted path, such as `limits.tpm.quota`.
type Fields = BTreeMap<String, Value>;

/// Lists the fields of a new resource or template. A limit whose quota is unknown takes one line.
pub fn created(config: &impl Serialize) -> Vec<String> {
    let fields = flatten(config);
    let is_adaptive = fields.get("feedback.adaptive") == Some(&Value::Bool(true));
    let is_open = |limit: &&str| {
        is_adaptive
            && fields.get(&format!("{limit}.quota")).and_then(Value::as_u64) >= Some(OPEN_QUOTA)
    };
    let lines = fields.keys().filter_map(|field| {
        match field.rsplit_once('.').filter(|(limit, _)| is_open(limit)) {
            Some((limit, "quota")) => Some(format!("{limit}: {OPEN}, learned from the provider")),
            Some(_) => None,
            None => Some(format!("{field}: {}", show(&fields, field))),
        }
    });
    lines.collect()
}

/// Lists the changes that replacing `current` with `config` would make.
pub fn planned(current: &ResourceDetail, config: &ResourceConfig) -> Vec<String> {
    let Some(mut new) = normalized(config) else {
        // The write or the dry run that follows reports why the definition is invalid.
        return compare(&settings(current), &flatten(config));
    };
    new.placement = config.placement.as_ref().unwrap_or(&current.placement).clone();
    // Servers before version 0.2 have no feedback settings.
    if current.feedback.is_none() && config.feedback == FeedbackConfig::default() {
        new.feedback = None;
    }
    between(current, &new)
}

/// Like [`planned`], for a template.
pub fn planned_template(current: &TemplateDetail, config: &TemplateConfig) -> Vec<String> {
    let (pattern, config) = config.clone().into_parts();
    let [old, new] =
        [&current.pattern, &pattern].map(|pattern| flatten(&json!({"match": pattern})));
    [compare(&old, &new), planned(current, &config)].concat()
}

/// Lists the changes between two versions of a resource.
pub fn between(old: &ResourceDetail, new: &ResourceDetail) -> Vec<String> {
    compare(&settings(old), &settings(new))
}

fn compare(old: &Fields, new: &Fields) -> Vec<String> {
    let fields: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let changed = fields.into_iter().filter(|field| old.get(*field) != new.get(*field));
    changed.map(|field| format!("{field}: {} -> {}", show(old, field), show(new, field))).collect()
}

/// Formats the value of a field. Money is followed by its amount in whole currency.
fn show(fields: &Fields, field: &str) -> String {
    let Some(value) = fields.get(field) else { return NONE.to_owned() };
    let limit = field.strip_prefix("limits.").and_then(|rest| rest.strip_suffix(".quota"));
    let cost = |name| fields.get(&format!("limits.{name}.cost")).and_then(Value::as_str);
    let is_money =
        field.starts_with("prices.") || limit.is_some_and(|name| is_money(name, cost(name)));
    match value.as_u64().filter(|_| is_money) {
        Some(millionths) => format!("{value} ({})", money::show(millionths)),
        None => value.to_string(),
    }
}

fn settings(resource: &ResourceDetail) -> Fields {
    let mut fields = flatten(resource);
    fields.retain(|field, _| !field.split('.').next().is_some_and(|top| READ_ONLY.contains(&top)));
    fields.entry("grants".to_owned()).or_insert_with(|| json!(Grants::Committed));
    // Replacing an instance detaches it from its template, even if no setting changes.
    fields.extend(resource.template.as_ref().map(|name| ("template".to_owned(), json!(name))));
    fields
}

fn flatten(value: &impl Serialize) -> Fields {
    let (mut fields, mut pending) = (Fields::new(), vec![(String::new(), json!(value))]);
    while let Some((path, value)) = pending.pop() {
        if let Value::Object(map) = value {
            let dot = if path.is_empty() { "" } else { "." };
            pending
                .extend(map.into_iter().map(|(key, value)| (format!("{path}{dot}{key}"), value)));
        } else {
            fields.insert(path, value);
        }
    }
    fields
}
