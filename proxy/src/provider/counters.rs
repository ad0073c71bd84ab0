//! The dimensions of a bill beyond its four counts, and the qualifiers of its tokens.
//!
//! A response in the priority tier has 100 tokens of input, of which 60 are audio, and one search.
//! Its bill is 40 `priority_input`, 60 `priority_audio_input` and 1 `searches`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::json::{count, select, strings};
use super::usage::sum;

#[derive(Debug, Deserialize)]
pub(super) struct Dimension {
    pub name: String,
    /// The count of which this dimension is a part.
    pub from: Option<String>,
    /// An earlier dimension that the counters include.
    pub less: Option<String>,
    counters: Vec<Counter>,
}

/// The strings of which one must be at a path.
type Condition = BTreeMap<String, Vec<String>>;

#[derive(Debug, Deserialize)]
struct Counter {
    path: String,
    #[serde(rename = "where")]
    only: Option<Condition>,
    #[serde(default)]
    unless: Condition,
    /// The path of the count within each value.
    #[serde(default)]
    field: String,
    /// Counts the values themselves.
    #[serde(default)]
    each: bool,
}

impl Dimension {
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.counters.iter().map(|counter| &counter.path)
    }

    /// Returns the largest amount of its counters.
    pub fn amount(&self, root: &Value) -> u64 {
        self.counters.iter().map(|counter| counter.amount(root)).max().unwrap_or(0)
    }
}

impl Counter {
    fn amount(&self, root: &Value) -> u64 {
        let kept = select(root, &self.path).into_iter().filter(|value| {
            self.only.as_ref().is_none_or(|only| matches(value, only))
                && !matches(value, &self.unless)
        });
        sum(kept.filter_map(|value| if self.each { Some(1) } else { count(value, &self.field) }))
    }
}

fn matches(value: &Value, condition: &Condition) -> bool {
    condition.iter().any(|(path, texts)| {
        strings(value, path).any(|found| texts.iter().any(|text| text == found))
    })
}

/// A property that changes the price of all tokens, such as the service tier.
#[derive(Debug, Deserialize)]
pub(super) struct Qualifier {
    pub paths: Vec<String>,
    pub headers: Vec<String>,
    names: Vec<String>,
}

impl Qualifier {
    /// Returns the name in a text: `ON_DEMAND_FLEX` has `flex`.
    pub fn name_in(&self, text: &str) -> Option<&str> {
        let mut names = self.names.iter().map(String::as_str);
        names.find(|name| text.split('_').any(|word| word.eq_ignore_ascii_case(name)))
    }
}
