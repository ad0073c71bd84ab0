//! The field-by-field changes that `resource apply`, `create` and `set` print.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::ResourceView;
use ratequeue_api::config::Grants;
use ratequeue_input::money;
use ratequeue_limiter::caps::OPEN_QUOTA;
use serde::Serialize;
use serde_json::{Value, json};

use super::pace::OPEN;
use super::{fallbacks, own};
use crate::cli::output::NONE;
use crate::document::amounts;
use crate::document::relaxed::Rules;
use crate::http::money::is_money;
use crate::http::validate::READ_ONLY;

/// The fields of a read that describe the settings, and are none themselves.
const DESCRIPTIVE: [&str; 3] = ["own", "checksum", "uncapped_waits"];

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

/// Lists the changes between two versions of a definition.
pub fn between(old: &ResourceView, new: &ResourceView) -> Vec<String> {
    let (before, after) = (settings(old), settings(new));
    let describe = |field| format!("{field}: {} -> {}", show(&before, field), show(&after, field));
    let mut changes: Vec<_> = differing(&before, &after).map(describe).collect();
    changes.extend(fallbacks::removed(old, new));
    if !own::inherits(new) {
        return changes;
    }

    let is_gained = |path: &&String| !old.own.contains(path) && changes.is_empty();
    let is_dropped = |path: &&String| !new.own.iter().any(|it| own::covers(it, path));
    let gained: Vec<_> = new.own.iter().filter(is_gained).cloned().collect();
    let dropped: Vec<_> = old.own.iter().filter(is_dropped).cloned().collect();
    for (label, paths) in [("now own", gained), ("now inherited", dropped)] {
        changes.extend((!paths.is_empty()).then(|| format!("{label}: {}", paths.join(", "))));
    }
    changes
}

/// Lists the paths of the settings that have different values.
pub fn fields_between(old: &ResourceView, new: &ResourceView) -> Vec<String> {
    differing(&settings(old), &settings(new)).map(str::to_owned).collect()
}

fn differing<'a>(old: &'a Fields, new: &'a Fields) -> impl Iterator<Item = &'a str> {
    let fields: BTreeSet<&str> = old.keys().chain(new.keys()).map(String::as_str).collect();
    fields.into_iter().filter(|field| old.get(*field) != new.get(*field))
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

fn settings(resource: &ResourceView) -> Fields {
    let mut fields = flatten(resource);
    fields.retain(|field, _| !field.split('.').next().is_some_and(|top| READ_ONLY.contains(&top)));
    fields.entry("grants".to_owned()).or_insert_with(|| json!(Grants::Committed));
    if resource.uncapped_waits {
        fields.remove("queue.max_wait_ms");
    }
    fields
}

fn flatten(value: &impl Serialize) -> Fields {
    let tree = json!(value);
    let tree = amounts::in_millionths(&tree, Rules::BODY).map_or(tree, |(plain, _)| plain);
    let (mut fields, mut pending) = (Fields::new(), vec![(String::new(), tree)]);
    while let Some((path, value)) = pending.pop() {
        if let Value::Object(map) = value {
            let dot = if path.is_empty() { "" } else { "." };
            pending
                .extend(map.into_iter().map(|(key, value)| (format!("{path}{dot}{key}"), value)));
        } else {
            fields.insert(path, value);
        }
    }
    fields.retain(|field, _| !DESCRIPTIVE.contains(&field.as_str()));
    fields
}
