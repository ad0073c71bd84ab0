//! Resource files: TOML or JSON, including the output of `resource get` and `resource list`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ratequeue_api::ResourceConfig;
use ratequeue_api::object::unique;
use serde::Deserialize;
use serde_json::Value;

use super::diff::READ_ONLY;
use crate::exit::{Exit, Failed};

/// Maximum number of directory entries, of any type.
const ENTRIES_MAX: usize = 10_000;

#[derive(Debug, thiserror::Error)]
enum InvalidResources {
    #[error(transparent)]
    Toml(#[from] toml::de::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("a resource in the list has no name")]
    NoName,
    #[error("{name}: {why}")]
    Resource { name: String, why: serde_json::Error },
    #[error("{0} is defined twice")]
    Twice(String),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(deserialize_with = "unique")]
    resources: BTreeMap<String, ResourceConfig>,
}

/// Reads files and directories. `-` is standard input. A name may be defined only once.
pub fn read(paths: &[PathBuf]) -> Result<BTreeMap<String, ResourceConfig>, Failed> {
    let mut resources = BTreeMap::new();
    for path in paths {
        for file in files_of(path)? {
            let is_stdin = file.as_os_str() == "-";
            let text = if is_stdin {
                std::io::read_to_string(std::io::stdin())
            } else {
                std::fs::read_to_string(&file)
            };
            let text = text.map_err(|error| cannot(&file, error.to_string()))?;

            for (name, resource) in
                parse(&text, is_json(&file, &text)).map_err(|why| cannot(&file, why.to_string()))?
            {
                if resources.insert(name.clone(), resource).is_some() {
                    return Err(cannot(&file, format!("{name} is also defined in another file")));
                }
            }
        }
    }
    Ok(resources)
}

fn cannot(path: &Path, why: String) -> Failed {
    let name = if path.as_os_str() == "-" {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    };
    Failed::new(Exit::Usage, format!("{name}: {why}"))
}

/// Returns the file itself, or a directory's resource files in name order.
fn files_of(path: &Path) -> Result<Vec<PathBuf>, Failed> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = Vec::new();
    let entries = std::fs::read_dir(path).map_err(|error| cannot(path, error.to_string()))?;
    for (number, entry) in entries.enumerate() {
        if number >= ENTRIES_MAX {
            let why =
                format!("directory has more than {ENTRIES_MAX} entries: split it into several");
            return Err(cannot(path, why));
        }
        let file = entry.map_err(|error| cannot(path, error.to_string()))?.path();
        if file.extension().is_some_and(|kind| kind == "toml" || kind == "json") {
            files.push(file);
        }
    }
    files.sort();
    if files.is_empty() {
        return Err(cannot(path, "directory has no .toml or .json files".to_owned()));
    }
    Ok(files)
}

/// Detects JSON by the extension or else by the start of the text, where `[` opens a table name in
/// TOML and a list of objects in JSON.
fn is_json(file: &Path, text: &str) -> bool {
    if let Some(kind) = file.extension() {
        return kind == "json";
    }
    let text = text.trim_start();
    let list = text.strip_prefix('[').map(str::trim_start);
    text.starts_with('{') || list.is_some_and(|list| list.starts_with(['{', ']']))
}

fn parse(text: &str, is_json: bool) -> Result<BTreeMap<String, ResourceConfig>, InvalidResources> {
    if !is_json {
        return Ok(toml::from_str::<File>(text)?.resources);
    }
    let is_printed = |value: &Value| value.is_array() || value.get("name").is_some();
    match serde_json::from_str::<Value>(text) {
        Ok(value) if is_printed(&value) => printed(value),
        // Parse the text again, to report line numbers and duplicate names.
        Ok(_) | Err(_) => Ok(serde_json::from_str::<File>(text)?.resources),
    }
}

/// Parses the `--json` output of one resource or a list.
fn printed(value: Value) -> Result<BTreeMap<String, ResourceConfig>, InvalidResources> {
    let items = if let Value::Array(items) = value { items } else { vec![value] };
    let mut resources = BTreeMap::new();
    for mut item in items {
        let name =
            item.get("name").and_then(Value::as_str).ok_or(InvalidResources::NoName)?.to_owned();
        if let Some(fields) = item.as_object_mut() {
            fields.retain(|field, _| !READ_ONLY.contains(&field.as_str()));
        }

        let resource = ResourceConfig::deserialize(item);
        let resource =
            resource.map_err(|why| InvalidResources::Resource { name: name.clone(), why })?;
        if resources.insert(name.clone(), resource).is_some() {
            return Err(InvalidResources::Twice(name));
        }
    }
    Ok(resources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_input_is_told_by_how_it_begins() {
        for (text, json) in [
            ("{\"resources\":{}}", true),
            ("  [ {\"name\":\"a\"} ]", true),
            ("[]", true),
            ("[resources.a]", false),
            ("[\"resources\".a]", false),
            ("# text\n[resources.a]", false),
            ("", false),
        ] {
            assert_eq!(is_json(Path::new("-"), text), json, "{text}");
        }
    }
}
