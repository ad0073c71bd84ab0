//! `ratequeue resource set`.

use clap::Args;
use ratequeue_api::{ResourceDetail, ResourceUpdate};
use serde_json::{Map, Value};

use super::{diff, fetch, presets, print_changes};
use crate::cli::completions::resource_names;
use crate::cli::output::{json, print};
use crate::cli::{Server, duration, failed, resource_name};
use crate::exit::{Exit, Failed};

const EXAMPLES: &str = "\
Examples:
  ratequeue resource set openai/gpt-4o tpm.quota=120000
  ratequeue resource set openai/gpt-4o queue.max_wait_ms=5m feedback.max_pause_ms=30s
  ratequeue resource set openai/gpt-4o slots.kind=concurrency slots.quota=20
  ratequeue resource set openai/gpt-4o slots=null";

/// Top-level fields of a resource. Any other first part of a key is the name of a limit.
const SECTIONS: [&str; 5] = ["limits", "queue", "lease", "feedback", "placement"];

/// Change individual settings of a resource
///
/// All changes take effect together. Changing the quota of a limit that a preset created also
/// scales its burst, unless you set the burst too.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Set {
    /// Resource name
    #[arg(value_parser = resource_name, add = resource_names())]
    name: String,
    /// Settings to change
    ///
    /// KEY is LIMIT.FIELD, queue.FIELD, lease.FIELD or feedback.FIELD. Write
    /// limits.LIMIT.FIELD if a limit has one of those names. Fields that end in _ms also accept
    /// durations such as 5m. The value `null` restores a default or removes a limit.
    #[arg(required = true, value_parser = parse_setting, value_name = "KEY=VALUE")]
    settings: Vec<Setting>,
    /// Print the resource as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: Server,
}

#[derive(Debug, Clone)]
struct Setting {
    path: Vec<String>,
    value: Value,
}

#[derive(Debug, thiserror::Error)]
enum InvalidSetting {
    #[error("expected KEY=VALUE, such as tpm.quota=120000")]
    Syntax,
    #[error("a limit has several fields: name one, such as {0}.quota")]
    NoField(String),
    #[error(transparent)]
    Duration(#[from] duration::InvalidDuration),
}

fn parse_setting(text: &str) -> Result<Setting, InvalidSetting> {
    let (key, text) = text.split_once('=').ok_or(InvalidSetting::Syntax)?;
    let mut path: Vec<String> = key.split('.').map(str::to_owned).collect();
    if text.is_empty() || path.len() > 3 || path.iter().any(String::is_empty) {
        return Err(InvalidSetting::Syntax);
    }
    if path.first().is_some_and(|first| !SECTIONS.contains(&first.as_str())) {
        path.insert(0, "limits".to_owned());
    }

    let integer = ratequeue_input::number::parse(text).ok();
    let value = match serde_json::from_str(text) {
        _ if integer.is_some() => integer.into(),
        Ok(value @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_))) => value,
        _ if key.ends_with("_ms") => duration::ms(duration::parse(text)?).into(),
        _ => text.into(),
    };
    if matches!(path.as_slice(), [section, _] if section == "limits") && !value.is_null() {
        return Err(InvalidSetting::NoField(key.to_owned()));
    }
    Ok(Setting { path, value })
}

/// Adds a value to a merge patch. Returns `None` if the path, or a part of it, is already set.
fn insert(patch: &mut Map<String, Value>, path: &[String], value: &Value) -> Option<()> {
    match path.split_first()? {
        (key, []) => patch.insert(key.clone(), value.clone()).is_none().then_some(()),
        (key, rest) => {
            let inner = patch.entry(key).or_insert_with(|| Map::new().into());
            insert(inner.as_object_mut()?, rest, value)
        }
    }
}

impl Set {
    pub async fn run(self) -> Result<Exit, Failed> {
        let mut update = self.update()?;
        let client = self.server.client()?;
        let old = fetch(&client, &self.name).await?;
        complete(&mut update, &old)?;
        let new: ResourceDetail =
            client.patch_resource(&self.name, &update).await.map_err(failed)?;

        if self.json {
            print(&json(&new));
        } else {
            let changes = diff::between(&old, &new);
            let action = if changes.is_empty() { "unchanged" } else { "changed" };
            print_changes(&self.name, action, &changes);
        }
        Ok(Exit::Done)
    }

    fn update(&self) -> Result<ResourceUpdate, Failed> {
        let mut patch = Map::new();
        for Setting { path, value } in &self.settings {
            insert(&mut patch, path, value).ok_or_else(|| {
                Failed::new(Exit::Usage, format!("{} is set more than once", path.join(".")))
            })?;
        }
        serde_path_to_error::deserialize(Value::Object(patch))
            .map_err(|error| Failed::new(Exit::Usage, error.to_string()))
    }
}

/// Rejects misspelled limit names, and keeps a preset's burst in proportion to a new quota.
fn complete(update: &mut ResourceUpdate, resource: &ResourceDetail) -> Result<(), Failed> {
    for (name, change) in &mut update.limits {
        match (resource.limits.get(name), change) {
            (Some(limit), Some(change)) => {
                let keeps_shape = change.burst.is_none()
                    && change.window_ms.is_none()
                    && change.algorithm.is_none()
                    && change.kind.is_none();
                if let Some(Some(quota)) = change.quota.filter(|_| keeps_shape) {
                    change.burst = presets::rescaled_burst(name, limit, quota).map(Some);
                }
            }
            (Some(_), None) => {}
            (None, Some(change)) if change.kind.is_some() => {}
            (None, _) => {
                let names: Vec<&str> = resource.limits.keys().map(String::as_str).collect();
                let text = format!(
                    "{} has no limit named {name:?}: its limits are {}. To add a limit, also set its kind.",
                    resource.name,
                    names.join(", ")
                );
                return Err(Failed::new(Exit::Refused, text));
            }
        }
    }
    Ok(())
}
