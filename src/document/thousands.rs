//! Finds numbers such as `60.000`, which is 60 in every format and 60,000 to many readers.
//!
//! The parsers keep only the value of a number, so this looks for the spelling in the text, and
//! then for floats of that value in the tree.

use std::collections::BTreeSet;

use serde_json::Value;

use super::relaxed::Mismatch;

/// The numbers that a text spells with `.000`.
#[derive(Debug)]
pub struct DottedThousands(BTreeSet<u16>);

impl DottedThousands {
    pub fn of(text: &str) -> Self {
        let words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
        let numbers = words.filter_map(|word| word.strip_suffix(".000")?.parse::<u16>().ok());
        Self(numbers.filter(|number| (1..1000).contains(number)).collect())
    }

    /// Returns an error for each such number in a value of the text.
    pub fn search(&self, value: &Value) -> Vec<Mismatch> {
        match value {
            Value::Object(map) if !self.0.is_empty() => map
                .iter()
                .flat_map(|(key, inner)| {
                    self.search(inner).into_iter().map(move |it| it.under(key))
                })
                .collect(),
            Value::Number(number) if number.is_f64() => {
                let whole = number.to_string().strip_suffix(".0").and_then(|it| it.parse().ok());
                let error = |n| Mismatch {
                    path: Vec::new(),
                    message: format!("{n}.000 is ambiguous. Write {n} or {n}000"),
                };
                whole.filter(|n| self.0.contains(n)).map(error).into_iter().collect()
            }
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::String(_)
            | Value::Array(_)
            | Value::Object(_) => Vec::new(),
        }
    }
}
