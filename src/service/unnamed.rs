//! Finds limits that count a dimension which no load names, and which therefore limit nothing.
//!
//! One load may well omit a dimension, such as `images`. So a node warns only after several grants
//! without it, and never again once a load or a usage report has named it. The record is in the
//! node's memory, and affects no decision.

use std::collections::HashMap;

use parking_lot::Mutex;
use ratequeue_limiter::{Cost, LimitName, Load, ResourceName, ResourceView, SPEND};

/// The number of grants without a dimension from which each has a warning.
const OMISSIONS_MIN: u8 = 10;
/// When the record is full, it starts over.
const ENTRIES_MAX: usize = 16_384;

#[derive(Debug, Clone, Copy)]
enum History {
    Omitted(u8),
    Named,
}

/// The history of each dimension of a resource. The instances of a template share theirs.
#[derive(Debug, Default)]
pub struct UnnamedDimensions(Mutex<HashMap<(ResourceName, LimitName), History>>);

impl UnnamedDimensions {
    /// Records the load of a grant, and returns a warning for each limit that no load has used.
    pub fn record_load(&self, resource: &ResourceView, load: &Load) -> Vec<String> {
        let warning = |(limit, dimension)| {
            format!(
                "Limit \"{limit}\" of {} has no effect: no load has named its dimension \
                 \"{dimension}\". Set its \"cost\" to \"one\" to count requests, or to \"load\" to \
                 count all dimensions.",
                resource.name
            )
        };
        self.record(resource, load, 1).into_iter().map(warning).collect()
    }

    /// Records a usage report, which may be the first to name a dimension.
    pub fn record_usage(&self, resource: &ResourceView, used: &Load) {
        self.record(resource, used, 0);
    }

    /// Returns the limits whose dimension has been omitted too often, each with that dimension.
    fn record<'a>(
        &self,
        resource: &'a ResourceView,
        load: &Load,
        omissions: u8,
    ) -> Vec<(&'a LimitName, &'a LimitName)> {
        let mut unnamed = Vec::new();
        // Clients send an empty map for a request without a prompt.
        let map = match load {
            Load::Map(map) if !map.is_empty() => map,
            Load::Map(_) | Load::Scalar(_) => return unnamed,
        };
        let owner = resource.template.as_ref().unwrap_or(&resource.name);
        let mut counted: Vec<&LimitName> = Vec::new();
        for (name, limit) in &resource.spec.limits {
            let Cost::Dimension(dimension) = &limit.cost else { continue };
            // The prices of other resources supply this one.
            if dimension.as_str() == SPEND {
                continue;
            }
            let is_named = map.keys().any(|key| key == dimension || is_alias(key, dimension));
            let mut histories = self.0.lock();
            if histories.len() >= ENTRIES_MAX {
                histories.clear();
            }
            let key = (owner.clone(), dimension.clone());
            let history = histories.entry(key).or_insert(History::Omitted(0));
            if is_named {
                *history = History::Named;
            } else if let History::Omitted(count) = history {
                // Several limits may count one dimension.
                if !counted.contains(&dimension) {
                    counted.push(dimension);
                    *count = count.saturating_add(omissions);
                }
                if *count >= OMISSIONS_MIN {
                    unnamed.push((name, dimension));
                }
            }
        }
        unnamed
    }
}

fn is_alias(key: &LimitName, dimension: &LimitName) -> bool {
    matches!(
        (key.as_str(), dimension.as_str()),
        ("input", "input_tokens") | ("output", "output_tokens")
    )
}
