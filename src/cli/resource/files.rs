//! Resource files in TOML, JSON or YAML, including the output of `resource get` and `resource list`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ratequeue_api::object::Object;
use ratequeue_api::{ResourceConfig, TemplateConfig};
use ratequeue_input::caps::{RESOURCE_FILE_BYTES_MAX, RESOURCE_JSON_BYTES_MAX};
use ratequeue_input::file::{self, ReadError};
use ratequeue_input::text;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use super::{shorthand, spend};
use crate::cli::output::{printable, warn};
use crate::document::{Document, Format, InvalidDocument, dotted_thousands};
use crate::exit::{Exit, Failed};
use crate::http::validate::READ_ONLY;

/// Maximum number of directory entries, of any type.
const ENTRIES_MAX: usize = 10_000;
/// Maximum number of warnings about one file.
const WARNINGS_MAX: usize = 20;

/// The definitions in a set of files, by name.
#[derive(Debug, Default)]
pub struct Definitions {
    pub resources: BTreeMap<String, ResourceConfig>,
    pub templates: BTreeMap<String, TemplateConfig>,
    /// Number of listed instances of templates, which are not applied.
    instances: usize,
    warnings: Vec<InvalidDocument>,
}

/// The top level of a file. Its values are converted one by one.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sections {
    resources: Option<BTreeMap<String, IgnoredAny>>,
    templates: Option<BTreeMap<String, IgnoredAny>>,
}

/// Reads files and directories. `-` is standard input. A name may be defined only once.
pub fn read(paths: &[PathBuf]) -> Result<Definitions, Failed> {
    let mut all = Definitions::default();
    for path in paths {
        for file in files_of(path)? {
            let (text, format) = load(&file).map_err(|why| cannot(&file, why))?;
            let found = parse(&text, format).map_err(|why| cannot(&file, why))?;
            if found.resources.is_empty() && found.templates.is_empty() && found.instances == 0 {
                warn(&cannot(&file, "defines no resources").text);
            }
            found.warnings.iter().for_each(|warning| warn(&cannot(&file, warning).text));
            merge(&mut all.resources, found.resources, &file)?;
            merge(&mut all.templates, found.templates, &file)?;
            all.instances += found.instances;
        }
    }
    if all.instances > 0 {
        warn(&format!(
            "skipped listed instances of templates: {}. To override one, remove its `template` field",
            all.instances
        ));
    }
    Ok(all)
}

fn merge<T>(
    all: &mut BTreeMap<String, T>,
    found: BTreeMap<String, T>,
    file: &Path,
) -> Result<(), Failed> {
    for (name, definition) in found {
        if all.insert(name.clone(), definition).is_some() {
            return Err(cannot(file, format!("{name} is also defined in another file")));
        }
    }
    Ok(())
}

fn cannot(path: &Path, why: impl std::fmt::Display) -> Failed {
    let name = if path.as_os_str() == "-" {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    };
    Failed::new(Exit::Usage, printable(&format!("{name}: {why}")))
}

/// Returns the file itself, or a directory's resource files in name order. Reports the entries that
/// are not applied, except for hidden ones that cannot be resource files.
fn files_of(path: &Path) -> Result<Vec<PathBuf>, Failed> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut entries = Vec::new();
    for (number, entry) in std::fs::read_dir(path).map_err(|why| cannot(path, why))?.enumerate() {
        if number >= ENTRIES_MAX {
            let why =
                format!("directory has more than {ENTRIES_MAX} entries: split it into several");
            return Err(cannot(path, why));
        }
        let entry = entry.map_err(|why| cannot(path, why))?.path();
        // `._*` is the metadata of macOS, and `.#*` is a lock of Emacs.
        let is_noise = name_starts_with(&entry, "._")
            || name_starts_with(&entry, ".#")
            || (name_starts_with(&entry, ".") && Format::of_extension(&entry).is_none());
        if !is_noise {
            entries.push(entry);
        }
    }
    entries.sort();
    entries.retain(|entry| {
        let why = match Format::of_extension(entry) {
            _ if entry.is_dir() => "it is a directory; pass it as an argument to apply it",
            None => "it is not a .toml, .json, .yaml or .yml file",
            Some(_) if name_starts_with(entry, ".") => {
                "it is hidden; pass it as an argument to apply it"
            }
            Some(Format::Yaml) if is_unrelated_yaml(entry) => "it is not a resource file",
            Some(_) => return true,
        };
        warn(&format!("skipped {}: {why}", entry.display()));
        false
    });
    if entries.is_empty() {
        return Err(cannot(path, "directory has no .toml, .json, .yaml or .yml files to apply"));
    }
    Ok(entries)
}

fn name_starts_with(path: &Path, prefix: &str) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}

/// Returns true for the YAML file of another tool, such as a `kustomization.yaml`. A resource file
/// with a mistake must not pass as one, because it would be skipped instead of failing the command.
fn is_unrelated_yaml(path: &Path) -> bool {
    // A pipe can be read only once.
    let Some(Ok((text, format))) = path.is_file().then(|| load(path)) else { return false };
    let resembles_resources = match Document::parse_all(&text, format) {
        Ok(documents) => documents.iter().any(|document| has_definitions(&document.root)),
        // Other tools have tags and template syntax that do not parse here.
        Err(_) => format != Format::Yaml || text.lines().any(opens_definitions),
    };
    !resembles_resources && parse(&text, format).is_err()
}

/// Returns true if a document has the shape of definitions, valid or not. In Kustomize, `resources`
/// is a list of names, and in Helm values it holds the `limits` and `requests` of a container.
fn has_definitions(root: &Value) -> bool {
    let is_definition = |item: &Value| item.get("limits").is_some();
    let has_section = |name| match root.get(name) {
        Some(Value::Object(entries)) => entries.iter().any(|(name, value)| {
            is_definition(value)
                || (value.is_object() && !matches!(name.as_str(), "limits" | "requests"))
        }),
        Some(Value::Array(items)) => items.iter().any(is_definition),
        _ => false,
    };
    is_definition(root)
        || root.as_array().is_some_and(|items| items.iter().any(is_definition))
        || has_section("resources")
        || has_section("templates")
}

/// Returns true for a line of YAML with a top-level key of a resource file.
fn opens_definitions(line: &str) -> bool {
    let in_list = line.strip_prefix("- ").or_else(|| line.strip_prefix("  "));
    let line = line.trim_start_matches(['{', '"', '\'']);
    ["resources", "templates", "limits"].iter().any(|key| line.starts_with(key))
        || in_list.is_some_and(|line| line.starts_with("limits:"))
}

fn load(path: &Path) -> Result<(String, Format), ReadError> {
    let limit = |format| match format {
        Format::Json => RESOURCE_JSON_BYTES_MAX,
        Format::Toml | Format::Yaml => RESOURCE_FILE_BYTES_MAX,
    };
    let max = Format::of_extension(path).map_or(RESOURCE_JSON_BYTES_MAX, limit);
    let bytes = if path.as_os_str() == "-" {
        file::read_from(std::io::stdin(), max)?
    } else {
        file::read(path, max)?
    };
    let text = text::decode(&bytes)?;
    let format = Format::detect(path, &text);
    if bytes.len() as u64 > limit(format) {
        return Err(ReadError::TooLarge(limit(format)));
    }
    Ok((text.into_owned(), format))
}

fn parse(text: &str, format: Format) -> Result<Definitions, InvalidDocument> {
    let documents = Document::parse_all(text, format)?;
    let mut found = Definitions { warnings: dotted_thousands(&documents), ..Default::default() };
    if documents.is_empty() {
        return Err(InvalidDocument::new(None, "the file has no resources"));
    }
    for document in &documents {
        let root = &document.root;
        if let Some(items) = root.as_array() {
            for (index, item) in items.iter().enumerate() {
                // Applying `resource list --json` must not turn every instance into an override.
                if item.get("template").is_some_and(Value::is_string) {
                    found.instances += 1;
                } else {
                    found.add_named(document, item, &[&index.to_string()])?;
                }
            }
        } else if root.get("name").is_some() && root.get("regions").is_none() {
            found.add_named(document, root, &[])?;
        } else {
            if let Sections { resources: None, templates: None } = document.convert(root, &[])? {
                return Err(document.error_at(&[], "expected `resources` or `templates`"));
            }
            let section = |name| root.get(name).and_then(Value::as_object).into_iter().flatten();
            for (name, value) in section("resources") {
                let path = ["resources", name];
                add(&mut found.resources, &mut found.warnings, document, name, value, &path)?;
            }
            for (name, value) in section("templates") {
                let path = ["templates", name];
                add(&mut found.templates, &mut found.warnings, document, name, value, &path)?;
            }
        }
    }
    Ok(found)
}

impl Definitions {
    /// Adds a definition that contains its name, as `--json` prints it. A template has `match`.
    fn add_named(
        &mut self,
        document: &Document<'_>,
        item: &Value,
        path: &[&str],
    ) -> Result<(), InvalidDocument> {
        let name = item.get("name").and_then(Value::as_str);
        let name = name.ok_or_else(|| document.error_at(path, "the resource has no name"))?;
        let fields = item.as_object().into_iter().flatten();
        let settings = fields.filter(|(field, _)| !READ_ONLY.contains(&field.as_str()));
        let settings: Map<_, _> =
            settings.map(|(key, value)| (key.clone(), value.clone())).collect();
        let added = if settings.contains_key("match") {
            add(&mut self.templates, &mut self.warnings, document, name, &settings.into(), path)
        } else {
            add(&mut self.resources, &mut self.warnings, document, name, &settings.into(), path)
        };
        added.map_err(|error| error.about(name))
    }
}

fn add<T: serde::de::DeserializeOwned>(
    all: &mut BTreeMap<String, T>,
    warnings: &mut Vec<InvalidDocument>,
    document: &Document<'_>,
    name: &str,
    value: &Value,
    path: &[&str],
) -> Result<(), InvalidDocument> {
    let doubts = spend::check(value).map_err(|error| document.locate(path, error))?;
    let expanded = shorthand::expand(value).map_err(|error| document.locate(path, error))?;
    let prices = expanded.get("prices").and_then(Value::as_object).into_iter().flatten();
    let of_prices = prices.flat_map(|(key, price)| {
        let is_whole = value.get("prices").and_then(|millionths| millionths.get(key)).is_none();
        let per_unit = price.as_u64().filter(|_| is_whole).and_then(|n| spend::unit_price(key, n));
        per_unit.into_iter().chain(value.get("preset").and_then(|_| spend::unused_price(key)))
    });
    let doubts = doubts.iter().map(ToString::to_string).chain(of_prices);
    let doubts = doubts.take(WARNINGS_MAX.saturating_sub(warnings.len()));
    warnings.extend(doubts.map(|doubt| InvalidDocument::new(None, doubt).about(name)));
    let Object(definition) = document.convert(&expanded, path).map_err(|error| {
        let rest = rest_of_name(value).filter(|_| document.format == Format::Toml);
        rest.map_or(error, |rest| {
            let section = path.first().copied().unwrap_or("resources");
            let hint = format!("quote a name that contains a dot: [{section}.\"{name}.{rest}\"]");
            document.error_at(path, hint)
        })
    })?;
    if all.insert(name.to_owned(), definition).is_some() {
        return Err(document.error_at(path, format!("{name} is defined twice")));
    }
    Ok(())
}

/// Returns the keys between a table and the `limits` nested in it. TOML reads
/// `[resources.gpt-4.1.limits.tpm]` as a table `1` in the resource `gpt-4`.
fn rest_of_name(table: &Value) -> Option<String> {
    let mut entries = table.as_object()?.iter().filter(|(key, _)| *key != "limits");
    entries.find_map(|(key, inner)| match inner.get("limits").or(inner.get("preset")) {
        Some(_) => Some(key.clone()),
        None => rest_of_name(inner).map(|rest| format!("{key}.{rest}")),
    })
}
