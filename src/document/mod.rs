//! Parses TOML, JSON and YAML documents with one set of rules.
//!
//! Every format is first read into a JSON tree, which bounds its size and rejects duplicate keys.
//! [`relaxed`] then converts the tree to the target type, and [`locate`] finds the line of a value
//! that failed to convert.

pub mod amounts;
mod format;
mod locate;
pub mod relaxed;
mod thousands;
mod tree;

use std::fmt;

use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::format::Format;
use self::relaxed::{Mismatch, Rules};
pub use self::thousands::DottedThousands;
pub use self::tree::from_json;

/// Maximum length of a message in characters. Messages quote keys and values of any length.
const MESSAGE_CHARS_MAX: usize = 500;

/// An error in a document. It never quotes whole lines, because the file may be a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct InvalidDocument {
    line: Option<usize>,
    message: String,
}

impl InvalidDocument {
    pub fn new(line: Option<usize>, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        let mut chars = message.chars();
        let mut message = String::new();
        for c in chars.by_ref().take(MESSAGE_CHARS_MAX) {
            if c.is_control() {
                message.extend(c.escape_default());
            } else {
                message.push(c);
            }
        }
        message.extend(chars.next().map(|_| "..."));
        Self { line, message }
    }

    /// Builds a syntax error, with a hint if its line looks pasted from a page or another format.
    fn syntax(text: &str, line: Option<usize>, message: impl fmt::Display) -> Self {
        let source = line.and_then(|line| text.lines().nth(line.checked_sub(1)?));
        let source = source.unwrap_or_default();
        let hint = if source.trim_start().starts_with("```") {
            ". Remove the Markdown code fence"
        } else if source.contains(['\u{a0}', '\u{200b}', '\u{202f}', '\u{feff}']) {
            ". The line has a no-break or zero-width space"
        } else if source.contains(['“', '”', '‘', '’']) {
            ". The line has typographic quotes"
        } else if ["//", "/*", "#"].iter().any(|start| source.trim_start().starts_with(start)) {
            ". Comments start with # in TOML and YAML, and JSON has none"
        } else if !source.contains(['"', '\''])
            && ["{lane}", "{metadata."].iter().any(|part| source.contains(part))
        {
            ". Quote a budget that has braces, as in \"tenant:{lane}\""
        } else {
            ""
        };
        Self::new(line, format!("{message}{hint}"))
    }

    /// Adds a likely cause to an error in YAML. A no-break space after a colon joins the key to its
    /// value, and the error then appears on another line.
    fn in_yaml(self, text: &str) -> Self {
        let found = (1..).zip(text.lines()).find(|(_, line)| line.contains(":\u{a0}"));
        match found.filter(|_| !self.message.contains("no-break")) {
            Some((line, _)) => Self::new(
                self.line,
                format!("{}. Line {line} has a no-break space after a colon", self.message),
            ),
            None => self,
        }
    }

    /// Names the item that the error is about.
    pub fn about(self, subject: &str) -> Self {
        Self::new(self.line, format!("{subject}: {}", self.message))
    }
}

impl fmt::Display for InvalidDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

/// A parsed document, with its source for error messages.
#[derive(Debug)]
pub struct Document<'a> {
    pub root: Value,
    pub format: Format,
    text: &'a str,
    /// The position in a YAML stream, from 0.
    index: usize,
}

impl<'a> Document<'a> {
    /// Parses a text. Only YAML can hold several documents, or none. Top-level keys that start with
    /// `x-` are dropped, which gives YAML anchors a place.
    pub fn parse_all(text: &'a str, format: Format) -> Result<Vec<Self>, InvalidDocument> {
        if format == Format::Toml {
            tree::check_first_toml_line(text)?;
        }
        let mut roots = match format {
            Format::Toml => vec![tree::from_toml(text)?],
            Format::Json => vec![from_json(text)?],
            Format::Yaml => tree::from_yaml(text).map_err(|error| error.in_yaml(text))?,
        };
        if roots.iter().any(|root| !root.is_object() && !root.is_array()) {
            let error = InvalidDocument::new(None, "expected keys with values, but found none");
            return Err(error.in_yaml(text));
        }
        for root in roots.iter_mut().filter_map(Value::as_object_mut) {
            root.retain(|key, _| !key.starts_with("x-"));
        }
        let documents = roots.into_iter().enumerate();
        Ok(documents.map(|(index, root)| Self { root, format, text, index }).collect())
    }

    /// Parses a text that holds exactly one document, and converts it.
    pub fn parse<T: DeserializeOwned>(text: &'a str, format: Format) -> Result<T, InvalidDocument> {
        match Self::parse_all(text, format)?.as_slice() {
            [document] => document.convert(&document.root, &[]),
            all => {
                let message = format!("expected one YAML document, but found {}", all.len());
                Err(InvalidDocument::new(None, message))
            }
        }
    }

    /// Converts the value that is found at `path` in this document.
    pub fn convert<T: DeserializeOwned>(
        &self,
        value: &Value,
        path: &[&str],
    ) -> Result<T, InvalidDocument> {
        relaxed::convert(value, Rules::FILE).map_err(|mismatch| self.locate(path, mismatch))
    }

    /// Builds the error for a mismatch within the value at `path`.
    pub fn locate(&self, path: &[&str], mismatch: Mismatch) -> InvalidDocument {
        let inner = mismatch.path.iter().map(String::as_str);
        let path: Vec<&str> = path.iter().copied().chain(inner).collect();
        self.error_at(&path, mismatch.message)
    }

    /// Builds an error about the value at `path`, which consists of keys and list indexes.
    pub fn error_at(&self, path: &[&str], message: impl fmt::Display) -> InvalidDocument {
        let at = if path.is_empty() { String::new() } else { format!("{}: ", path.join(".")) };
        if self.index > 0 {
            return InvalidDocument::new(
                None,
                format!("document {}: {at}{message}", self.index + 1),
            );
        }
        let error = InvalidDocument::new(
            locate::line(self.text, self.format, path),
            format!("{at}{message}"),
        );
        if self.format == Format::Yaml { error.in_yaml(self.text) } else { error }
    }
}

#[cfg(test)]
mod tests;
