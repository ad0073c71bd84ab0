//! Finds the resource files of a directory. No definition may be skipped unnoticed, so a JSON, TOML
//! or YAML file is applied or is an error, unless it is hidden or recognizably another tool's.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::source::{cannot, load};
use crate::cli::output::warn;
use crate::document::{Document, Format};
use crate::exit::Failed;

/// Maximum number of entries in a directory and its subdirectories, of any type.
const ENTRIES_MAX: usize = 10_000;
/// File names of other tools, up to their first dot and in lowercase.
const FOREIGN_NAMES: [&str; 16] = [
    "cargo",
    "chart",
    "compose",
    "docker-compose",
    "fleet",
    "helmfile",
    "kustomization",
    "mkdocs",
    "package",
    "package-lock",
    "pnpm-lock",
    "pyproject",
    "renovate",
    "terraform",
    "tsconfig",
    "values",
];
/// Top-level keys that identify another format. `regions` is that of a cluster file.
const FOREIGN_KEYS: [&str; 11] = [
    "$schema",
    "AWSTemplateFormatVersion",
    "apiVersion",
    "configMapGenerator",
    "hosts",
    "openapi",
    "regions",
    "schemaVersion",
    "scrape_configs",
    "secretGenerator",
    "swagger",
];

/// Replaces each directory among the arguments with its resource files, in name order.
pub fn files_of(arguments: &[PathBuf]) -> Result<Vec<PathBuf>, Failed> {
    let (mut files, mut nested) = (Vec::new(), Vec::new());
    for argument in arguments {
        if !argument.is_dir() {
            files.push(argument.clone());
            continue;
        }
        let (own, deeper): (Vec<_>, Vec<_>) =
            search(argument)?.into_iter().partition(|file| file.parent() == Some(argument));
        if own.is_empty() && deeper.is_empty() {
            return Err(cannot(
                argument,
                "directory has no .toml, .json, .yaml or .yml files to apply",
            ));
        }
        files.extend(own);
        nested.extend(deeper);
    }

    let applied: BTreeSet<PathBuf> = files.iter().map(|file| resolved(file)).collect();
    let why = "the files of a subdirectory are not applied. Pass that directory as an argument \
        too, or name only the files to apply";
    match nested.iter().find(|file| !applied.contains(&resolved(file))) {
        Some(file) => Err(cannot(file, why)),
        None => Ok(files),
    }
}

fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Lists the possible resource files of a directory and its subdirectories. A Kubernetes volume links
/// its files into the hidden directory `..data`, so the search follows links.
fn search(root: &Path) -> Result<Vec<PathBuf>, Failed> {
    let (mut files, mut entries) = (Vec::new(), 0);
    let (mut pending, mut visited) = (vec![root.to_owned()], BTreeSet::from([resolved(root)]));
    while let Some(directory) = pending.pop() {
        for entry in directory.read_dir().map_err(|why| cannot(&directory, why))? {
            entries += 1;
            if entries > ENTRIES_MAX {
                let why = format!("directory has more than {ENTRIES_MAX} entries: name the files");
                return Err(cannot(root, why));
            }
            let entry = entry.map_err(|why| cannot(&directory, why))?;
            // Only root can list the `lost+found` of a mounted volume.
            let (name, path) = (entry.file_name(), entry.path());
            if name.as_encoded_bytes().starts_with(b".") || name == "lost+found" {
                continue;
            }
            if path.is_dir() {
                pending.extend(visited.insert(resolved(&path)).then_some(path));
            } else if Format::of_extension(&path).is_some() {
                files.extend((!is_foreign(&path)).then_some(path));
            } else if directory == root {
                let why = "it is not a .toml, .json, .yaml or .yml file";
                warn(&format!("skipped {}: {why}", path.display()));
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Returns true if the name or the keys of a file show that it is another tool's, and it has nothing
/// that resembles a definition.
fn is_foreign(path: &Path) -> bool {
    // A pipe can be read only once.
    let Some(Ok((text, format))) = path.is_file().then(|| load(path)) else { return false };
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let stem = name.split('.').next().unwrap_or_default();
    let has_foreign_name = FOREIGN_NAMES.contains(&stem) || stem.starts_with("values-");
    match Document::parse_all(&text, format) {
        Ok(documents) => {
            let roots = || documents.iter().map(|document| &document.root);
            (has_foreign_name || roots().any(has_foreign_key)) && !roots().any(has_definitions)
        }
        // Other tools have tags, comments and template syntax that do not parse here.
        Err(_) => {
            let mut entries = text.lines().filter_map(|line| line.split_once(':'));
            (has_foreign_name || entries.any(|(key, value)| is_foreign_entry(key, value)))
                && !text.lines().any(opens_definitions)
        }
    }
}

fn has_foreign_key(root: &Value) -> bool {
    let first = root.get(0).unwrap_or(root);
    let mut entries = first.as_object().into_iter().flatten();
    // The pointer is that of Prometheus rules.
    root.pointer("/groups/0/rules").is_some()
        || entries.any(|(key, value)| is_foreign_entry(key, value.as_str().unwrap_or_default()))
}

/// The `kind` of a Kubernetes object is capitalized, unlike that of a limit.
fn is_foreign_entry(key: &str, value: &str) -> bool {
    FOREIGN_KEYS.contains(&key) || (key == "kind" && value.trim().starts_with(char::is_uppercase))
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
        || ["resources", "templates", "resource", "template"].into_iter().any(has_section)
}

/// Returns true for a line with a top-level key of a resource file.
fn opens_definitions(line: &str) -> bool {
    let in_list = line.strip_prefix("- ").or_else(|| line.strip_prefix("  "));
    let line = line.trim_start_matches(['{', '[', '"', '\'']);
    ["resource", "template", "limits"].iter().any(|key| line.starts_with(key))
        || in_list.is_some_and(|line| line.starts_with("limits:"))
}
