//! Reads each format into a bounded JSON tree without duplicate keys.

use std::cell::Cell;
use std::fmt;

use ratequeue_input::text::line_at;
use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use serde_saphyr::{Budget, DuplicateKeyPolicy, Options};

use super::InvalidDocument;

/// Maximum nesting of objects and lists. A resource file needs seven levels.
const DEPTH_MAX: usize = 32;
/// Maximum number of values in a document.
const VALUES_MAX: usize = 4_000_000;
/// Maximum number of keys, values and brackets that the aliases of a YAML file expand to.
const ALIAS_EVENTS_MAX: usize = 1_000_000;
/// Maximum number of anchors, aliases, merge keys and documents in a YAML file, each.
const YAML_ITEMS_MAX: usize = 200_000;
/// Maximum size of the start of a TOML file that is checked on its own.
const FIRST_LINE_BYTES_MAX: usize = 64 * 1024;

/// Parses JSON.
pub fn from_json(text: &str) -> Result<Value, InvalidDocument> {
    serde_json::from_str(text).map(|Tree(value)| value).map_err(|error| {
        let (message, line, column) = (error.to_string(), error.line(), error.column());
        let cause = message.trim_end_matches(&format!(" at line {line} column {column}"));
        InvalidDocument::syntax(
            text,
            Some(line),
            format!("invalid JSON at column {column}: {cause}"),
        )
    })
}

/// Rejects a file of another kind, such as CSV, before the parser spends memory on all of it. A
/// first line without a value cannot continue on the next, so it must be valid on its own.
pub(super) fn check_first_toml_line(text: &str) -> Result<(), InvalidDocument> {
    let mut end = 0;
    let first = text.split_inclusive('\n').find(|line| {
        end += line.len();
        !line.trim().is_empty() && !line.trim_start().starts_with('#')
    });
    match (first, text.get(..end)) {
        (Some(line), Some(start)) if !line.contains('=') && end <= FIRST_LINE_BYTES_MAX => {
            from_toml(start).map(drop)
        }
        _ => Ok(()),
    }
}

pub(super) fn from_toml(text: &str) -> Result<Value, InvalidDocument> {
    toml::from_str(text).map(|Tree(value)| value).map_err(|error| {
        let (cause, span) = (error.message().trim_end(), error.span());
        let line = span.as_ref().map(|span| line_at(text.as_bytes(), span.start));
        let hint = match span.and_then(|span| text.get(span)) {
            Some(key) if cause.starts_with("duplicate key") => format!(": {key} is given twice"),
            _ if cause.contains("unquoted key") => {
                ". Quote a name with other characters, as in [resources.\"openai/gpt-4o\"]".into()
            }
            _ => String::new(),
        };
        InvalidDocument::syntax(text, line, format!("invalid TOML: {cause}{hint}"))
    })
}

/// Parses a YAML stream, and omits its empty documents.
pub(super) fn from_yaml(text: &str) -> Result<Vec<Value>, InvalidDocument> {
    let trees: Vec<Tree> =
        serde_saphyr::from_multiple_with_options(text, yaml_options()).map_err(|error| {
            let cause = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
            let cause = explain_yaml(cause.split(" at line ").next().unwrap_or_default());
            InvalidDocument::syntax(text, yaml_line(&error), format!("invalid YAML: {cause}"))
        })?;
    Ok(trees.into_iter().map(|Tree(value)| value).filter(|value| !value.is_null()).collect())
}

/// Rewords the messages that would not tell a user what to change.
fn explain_yaml(cause: &str) -> String {
    if cause.contains("too large or too complex") {
        format!(
            "the file is too complex: aliases may expand to {ALIAS_EVENTS_MAX} items, and a file may \
             have {DEPTH_MAX} levels, {VALUES_MAX} values, and {YAML_ITEMS_MAX} anchors, aliases or \
             documents"
        )
    } else if cause.contains("reference to unknown value") {
        "unknown alias. Quote a key or value that starts with *, as in \"*\"".to_owned()
    } else {
        cause.to_owned()
    }
}

pub(super) fn yaml_line(error: &serde_saphyr::Error) -> Option<usize> {
    error.location().and_then(|at| usize::try_from(at.line()).ok())
}

pub(super) fn yaml_options() -> Options {
    let mut budget = Budget::default();
    budget.max_nodes = VALUES_MAX;
    budget.max_events = 2 * VALUES_MAX;
    budget.max_recorded_anchor_events = ALIAS_EVENTS_MAX;
    budget.max_aliases = YAML_ITEMS_MAX;
    budget.max_anchors = YAML_ITEMS_MAX;
    budget.max_merge_keys = YAML_ITEMS_MAX;
    budget.max_documents = YAML_ITEMS_MAX;
    // Thousands of resources may share one anchor.
    budget.enforce_alias_anchor_ratio = false;

    let mut options = Options::default();
    options.budget = Some(budget);
    options.alias_limits.max_total_replayed_events = ALIAS_EVENTS_MAX;
    options.duplicate_keys = DuplicateKeyPolicy::Error;
    // Keeps names such as `no` and `on` as strings.
    options.strict_booleans = true;
    // A tag such as `!include` or `!env` would otherwise be ignored.
    options.reject_unsupported_tags = true;
    options.with_snippet = false;
    options
}

struct Tree(Value);

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        Builder { depth: 0, values: &Cell::new(0), parent: None }.deserialize(d).map(Self)
    }
}

#[derive(Clone, Copy)]
struct Builder<'a> {
    depth: usize,
    /// The number of values read so far.
    values: &'a Cell<usize>,
    /// The enclosing object, and the key of this value in it.
    parent: Option<(&'a Builder<'a>, &'a str)>,
}

impl Builder<'_> {
    /// Returns the keys that lead to this value, joined by dots.
    fn path(&self) -> Option<String> {
        let (parent, key) = self.parent?;
        Some(parent.path().map_or_else(|| key.to_owned(), |path| format!("{path}.{key}")))
    }

    fn nested<E: Error>(self) -> Result<Self, E> {
        if self.depth >= DEPTH_MAX {
            return Err(E::custom(format!("nested more than {DEPTH_MAX} levels deep")));
        }
        Ok(Self { depth: self.depth + 1, ..self })
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, d: D) -> Result<Value, D::Error> {
        if self.values.replace(self.values.get() + 1) >= VALUES_MAX {
            return Err(D::Error::custom(format!("more than {VALUES_MAX} values")));
        }
        d.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, a 64-bit number, a boolean, a list or an object")
    }
    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        let number = Number::from_f64(value).map(Value::Number);
        number.ok_or_else(|| E::custom(format!("{value} is not a finite number")))
    }
    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let (inner, mut items) = (self.nested()?, Vec::new());
        while let Some(item) = access.next_element_seed(inner)? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let (inner, mut entries) = (self.nested()?, Map::new());
        while let Some(key) = access.next_key::<String>()? {
            if entries.contains_key(&key) {
                let at = self.path().map(|path| format!(" in {path}")).unwrap_or_default();
                return Err(A::Error::custom(format!("duplicate key: {key} is given twice{at}")));
            }
            let value = access.next_value_seed(Builder { parent: Some((&self, &key)), ..inner })?;
            entries.insert(key, value);
        }
        Ok(entries.into())
    }
}
