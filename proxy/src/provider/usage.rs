//! Token counts in the usage objects of all supported formats.

use serde::Deserialize;
use serde_json::Value;

use super::DATA;
use super::json::{COUNT_MAX, count, select};

/// Sums of paths. The first sum whose first path has a count applies.
pub(super) type Alternatives = Vec<Vec<String>>;

#[derive(Debug, Deserialize)]
pub(super) struct UsagePaths {
    pub roots: Vec<String>,
    pub input_only_roots: Vec<String>,
    input: Alternatives,
    pub output: Alternatives,
    pub total: Alternatives,
    cached: Alternatives,
    /// The marks of an event that ends the generation.
    #[serde(rename = "final")]
    pub last: Vec<String>,
    parts: String,
    /// The content types of the streams that have an event on each line.
    pub json_lines: Vec<String>,
    pub not_after: Vec<String>,
}

/// Tokens that a provider has counted. An unknown dimension keeps its charge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub input: Option<u64>,
    pub output: Option<u64>,
}

impl Usage {
    pub const UNKNOWN: Self = Self { input: None, output: None };
    pub const ZERO: Self = Self { input: Some(0), output: Some(0) };

    /// Reads a body or an event. `generates` is false for endpoints such as embeddings.
    pub(super) fn read(event: &Value, generates: bool, counts_cached: bool) -> Self {
        let paths = &DATA.usage;
        let find = |roots: &[String]| {
            let mut objects = roots.iter().flat_map(|root| select(event, root));
            objects.find_map(|object| read_object(object, generates, counts_cached))
        };
        let input_only = || Some(Self { output: None, ..find(&paths.input_only_roots)? });
        find(&paths.roots).or_else(input_only).unwrap_or_default()
    }
}

/// Returns `None` if the object has no count.
fn read_object(object: &Value, generates: bool, counts_cached: bool) -> Option<Usage> {
    let paths = &DATA.usage;
    let with_parts = |alternatives| read_with_parts(object, alternatives);
    let (mut input, mut output) = (with_parts(&paths.input), with_parts(&paths.output));
    let total = read(object, &paths.total);
    if (input, output) == (None, None) {
        input = Some(total?).filter(|_| !generates);
    }
    // Some providers count reasoning or audio only in the total.
    output = output.max(total.zip(input).and_then(|(total, input)| total.checked_sub(input)));
    let free = read(object, &paths.cached).filter(|_| !counts_cached).unwrap_or(0);
    Some(Usage { input: input.map(|input| input.saturating_sub(free)), output })
}

/// Returns the count of an object, or the sum over its parts if that is larger.
pub(super) fn read_with_parts(object: &Value, alternatives: &Alternatives) -> Option<u64> {
    let parts = object.get(&DATA.usage.parts).and_then(Value::as_array).into_iter().flatten();
    let of_parts = sum(parts.filter_map(|part| read(part, alternatives)));
    read(object, alternatives).max((of_parts > 0).then_some(of_parts))
}

pub(super) fn read(object: &Value, alternatives: &Alternatives) -> Option<u64> {
    alternatives.iter().find_map(|paths| {
        count(object, paths.first()?)?;
        Some(sum(paths.iter().filter_map(|path| count(object, path))))
    })
}

pub(super) fn sum(counts: impl Iterator<Item = u64>) -> u64 {
    counts.fold(0, |sum, count| (sum + count).min(COUNT_MAX))
}
