//! Finds numbers such as `60.000`, which is 60 in every format and 60,000 to many readers.
//!
//! The parsers keep only the value of a number, so this looks for the spelling in the text, and
//! then for floats of that value in the tree.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Document, InvalidDocument};

/// Maximum number of warnings about one text.
const WARNINGS_MAX: usize = 10;

/// Returns a warning for each such number in the documents of one text.
pub fn dotted_thousands(documents: &[Document<'_>]) -> Vec<InvalidDocument> {
    let text = documents.first().map_or("", |document| document.text);
    let words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let numbers = words.filter_map(|word| word.strip_suffix(".000")?.parse::<u16>().ok());
    let spelled: BTreeSet<u16> = numbers.filter(|number| (1..1000).contains(number)).collect();

    let mut warnings = Vec::new();
    for document in documents.iter().filter(|_| !spelled.is_empty()) {
        search(&document.root, &mut Vec::new(), &spelled, &mut warnings);
    }
    warnings
}

fn search(
    value: &Value,
    path: &mut Vec<String>,
    spelled: &BTreeSet<u16>,
    warnings: &mut Vec<InvalidDocument>,
) {
    let mut descend = |key: String, inner| {
        path.push(key);
        search(inner, path, spelled, warnings);
        path.pop();
    };
    match value {
        Value::Object(map) => map.iter().for_each(|(key, inner)| descend(key.clone(), inner)),
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(index, inner)| descend(index.to_string(), inner));
        }
        Value::Number(number) if number.is_f64() => {
            let whole =
                number.to_string().strip_suffix(".0").and_then(|whole| whole.parse::<u16>().ok());
            if let Some(n) = whole.filter(|n| spelled.contains(n) && warnings.len() < WARNINGS_MAX)
            {
                let message = format!("{}: {n}.000 means {n}. Write {n} or {n}000", path.join("."));
                warnings.push(InvalidDocument::new(None, message));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
