//! Resource files in TOML, JSON or YAML, including the output of `resource get` and `resource list`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::{StreamExt, TryStreamExt, stream};
use ratequeue_api::client::Client;
use ratequeue_api::currency::WithCurrency;
use ratequeue_api::{Resource, TemplateConfig};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::source::{cannot, load};
use super::suspect_values::{self, SuspectValue};
use super::{directory, shorthand, spend};
use crate::cli::failed;
use crate::cli::output::warn;
use crate::document::amounts;
use crate::document::relaxed::Rules;
use crate::document::{Document, DottedThousands, Format, InvalidDocument};
use crate::exit::Failed;
use crate::http::validate::READ_ONLY;

/// Maximum number of concurrent reads of stored definitions.
const READS_MAX: usize = 32;

/// The definitions in a set of files, by name.
#[derive(Debug, Default)]
pub struct Definitions {
    pub resources: BTreeMap<String, Resource>,
    pub templates: BTreeMap<String, TemplateConfig>,
    /// Number of listed instances of templates, which are not applied.
    instances: usize,
    unsettled: Vec<Unsettled>,
}

/// A definition whose validity depends on the stored one.
#[derive(Debug)]
struct Unsettled {
    file: PathBuf,
    name: String,
    is_template: bool,
    suspects: Vec<SuspectValue>,
    /// It is the output of a read, and has an amount that the server would take for a mistake.
    is_small_export: bool,
}

/// A document, and its surroundings.
struct Source<'a> {
    file: &'a Path,
    document: &'a Document<'a>,
    thousands: &'a DottedThousands,
}

/// A definition in a document.
struct Entry<'a> {
    name: &'a str,
    value: &'a Value,
    path: &'a [&'a str],
    is_template: bool,
    is_export: bool,
}

/// The top level of a file. Its values are converted one by one.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sections {
    resources: Option<BTreeMap<String, IgnoredAny>>,
    templates: Option<BTreeMap<String, IgnoredAny>>,
}

/// Reads files and directories. `-` is standard input. A name may be defined only once. Call
/// [`Definitions::settle`] before applying them.
pub fn read(paths: &[PathBuf]) -> Result<Definitions, Failed> {
    let mut all = Definitions::default();
    for file in directory::files_of(paths)? {
        let (text, format) = load(&file).map_err(|why| cannot(&file, why))?;
        let found = parse(&file, &text, format).map_err(|why| cannot(&file, why))?;
        if found.resources.is_empty() && found.templates.is_empty() && found.instances == 0 {
            warn(&cannot(&file, "defines no resources").text);
        }
        merge(&mut all.resources, found.resources, &file)?;
        // The exports of `resource list` and `template list` both have the templates.
        let mut templates = found.templates;
        templates.retain(|name, it| it.own.is_none() || all.templates.get(name) != Some(it));
        merge(&mut all.templates, templates, &file)?;
        all.instances += found.instances;
        all.unsettled.extend(found.unsettled);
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

fn parse(file: &Path, text: &str, format: Format) -> Result<Definitions, InvalidDocument> {
    let (documents, thousands) = (Document::parse_all(text, format)?, &DottedThousands::of(text));
    let mut found = Definitions::default();
    if documents.is_empty() {
        return Err(InvalidDocument::new(None, "the file has no resources"));
    }
    for document in &documents {
        let (root, source) = (&document.root, &Source { file, document, thousands });
        if let Some(items) = root.as_array() {
            for (index, item) in items.iter().enumerate() {
                // Applying `resource list --json` must not turn every instance into an override.
                if item.get("template").is_some_and(Value::is_string) {
                    found.instances += 1;
                } else {
                    found.add_named(source, item, &[&index.to_string()])?;
                }
            }
        } else if root.get("name").is_some() && root.get("regions").is_none() {
            found.add_named(source, root, &[])?;
        } else {
            if let Sections { resources: None, templates: None } = document.convert(root, &[])? {
                return Err(document.error_at(&[], "expected `resources` or `templates`"));
            }
            for (section, is_template) in [("resources", false), ("templates", true)] {
                for (name, value) in
                    root.get(section).and_then(Value::as_object).into_iter().flatten()
                {
                    let path = &[section, name];
                    found
                        .add(source, &Entry { name, value, path, is_template, is_export: false })?;
                }
            }
        }
    }
    Ok(found)
}

impl Definitions {
    /// Rejects the suspect values that the cluster does not have already. Also lets an export create
    /// a definition with a small amount, which was valid where it came from.
    pub async fn settle(&mut self, client: &Client) -> Result<(), Failed> {
        let reads = stream::iter(std::mem::take(&mut self.unsettled)).map(async |it| {
            let stored = if it.is_template {
                client.template(&it.name).await.map(|view| json!(view))
            } else {
                client.resource(&it.name).await.map(|view| json!(view))
            };
            stored.map(|stored| (it, stored)).map_err(failed)
        });
        let mut reads = reads.buffered(READS_MAX);
        while let Some((it, stored)) = reads.try_next().await? {
            suspect_values::check(&it.suspects, &stored)
                .map_err(|why| cannot(&it.file, format!("{}: {}", it.name, why.text)))?;
            if !it.is_small_export || (stored.is_object() && stored.get("template").is_none()) {
                continue;
            }
            if it.is_template {
                self.templates.entry(it.name).and_modify(|it| spend::spell_small(it, |_| true));
            } else {
                self.resources.entry(it.name).and_modify(|it| spend::spell_small(it, |_| true));
            }
        }
        Ok(())
    }

    /// Adds a definition that contains its name, as `--json` prints it. A template has `match` or
    /// `instances`.
    fn add_named(
        &mut self,
        source: &Source<'_>,
        item: &Value,
        path: &[&str],
    ) -> Result<(), InvalidDocument> {
        let name = item.get("name").and_then(Value::as_str);
        let name =
            name.ok_or_else(|| source.document.error_at(path, "the resource has no name"))?;
        let fields = item.as_object().into_iter().flatten();
        let settings = fields.filter(|(field, _)| !READ_ONLY.contains(&field.as_str()));
        let settings: Map<_, _> =
            settings.map(|(key, value)| (key.clone(), value.clone())).collect();
        if settings.is_empty() {
            return Err(source.document.error_at(path, format!("{name} has no settings")));
        }
        let has = |field| item.get(field).is_some();
        let (is_template, is_export) = (has("match") || has("instances"), has("version"));
        let entry = Entry { name, value: &settings.into(), path, is_template, is_export };
        self.add(source, &entry).map_err(|error| error.about(name))
    }

    fn add(&mut self, source: &Source<'_>, entry: &Entry<'_>) -> Result<(), InvalidDocument> {
        let Entry { name, value, is_template, is_export, .. } = *entry;
        let suspects = if is_template {
            insert(&mut self.templates, source, entry)?
        } else {
            insert(&mut self.resources, source, entry)?
        };
        let is_small_export = is_export && amounts::of(value).any(|it| it.too_small().is_some());
        if is_small_export || !suspects.is_empty() {
            let (file, name) = (source.file.to_owned(), name.to_owned());
            self.unsettled.push(Unsettled { file, name, is_template, suspects, is_small_export });
        }
        Ok(())
    }
}

/// Converts a definition, and returns its suspect values.
fn insert<T: WithCurrency>(
    all: &mut BTreeMap<String, T>,
    Source { document, thousands, .. }: &Source<'_>,
    &Entry { name, value, path, .. }: &Entry<'_>,
) -> Result<Vec<SuspectValue>, InvalidDocument> {
    let locate = |error| document.locate(path, error);
    let expanded = shorthand::expand(value).map_err(locate)?;
    let mut suspects = spend::check(&expanded.value, &Value::Null).map_err(locate)?;
    let definition: T = amounts::convert(&expanded.value, Rules::FILE).map_err(|error| {
        let rest = rest_of_name(value).filter(|_| document.format == Format::Toml);
        rest.map_or_else(
            || locate(error),
            |rest| {
                let section = path.first().copied().unwrap_or("resources");
                let hint =
                    format!("quote a name that contains a dot: [{section}.\"{name}.{rest}\"]");
                document.error_at(path, hint)
            },
        )
    })?;
    suspects.extend(expanded.check(&definition).map_err(locate)?);
    for mismatch in thousands.search(value) {
        let converted = json!(definition);
        let path = shorthand::field_of(&mismatch.path, &converted);
        let value = amounts::at(&converted, &path).cloned().unwrap_or_default();
        suspects.push(SuspectValue { path, value, error: mismatch.to_string() });
    }
    if all.insert(name.to_owned(), definition).is_some() {
        return Err(document.error_at(path, format!("{name} is defined twice")));
    }
    Ok(suspects)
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
