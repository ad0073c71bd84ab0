//! Describes the requests that a definition accepted before a change, and rejects after it.

use std::collections::BTreeMap;
use std::sync::Arc;

use ratequeue_limiter::{BudgetEntry, LimitName, Load, ResourceSpec, SPEND};

use super::fallbacks::is_same_budget;
use super::inventory::{Defined, Definitions};

const SCALAR: Load = Load::Scalar(1);
/// The dimensions that the price of `input` covers too.
const CACHED: [&str; 3] = ["cache_read", "cache_write", "cache_write_1h"];

/// Warns about the loads that new limits or prices reject.
pub fn loads(before: &ResourceSpec, after: &Defined) -> Vec<String> {
    let (label, spec, mut warnings) = (after.label(), &after.spec, Vec::new());
    if let Some(dimension) = dimension(spec).filter(|_| dimension(before).is_none()) {
        warnings.push(format!(
            "The {label} now limits the dimension {dimension}. Requests that need it are rejected if \
             their load is a single number."
        ));
    } else if spec.counts(SPEND) && before.dimensions().is_empty() {
        warnings.push(format!(
            "The {label} now limits spend. Requests that acquire it directly, and not as a budget, \
             are rejected if their load is a single number."
        ));
    }

    let is_lost = |load: &Load| before.prices.accept(load) && !spec.prices.accept(load);
    let mut lost = Vec::from_iter(is_lost(&SCALAR).then(|| "is a single number".to_owned()));
    if before.prices.is_empty() && !spec.prices.is_empty() {
        lost.push("has a dimension without a price".to_owned());
    } else {
        let priced = before.prices.keys().map(|key| key.as_str()).chain(CACHED);
        let priced = priced.filter(|key| !["one", "load"].contains(key));
        let loads: BTreeMap<_, _> = priced.filter_map(|key| Some((key, one_unit(key)?))).collect();
        let keys = loads.iter().filter(|(_, load)| is_lost(load));
        lost.extend(keys.map(|(key, _)| format!("has {key}")));
    }
    if !lost.is_empty() {
        warnings.push(format!(
            "With the new prices of the {label}, requests are rejected if their load {}.",
            lost.join(", or ")
        ));
    }
    warnings
}

/// Warns about each budget that a definition has gained, and that serves only some of its requests.
pub fn budgets(before: &ResourceSpec, after: &Defined, all: &Definitions) -> Vec<String> {
    let took_scalars = before.dimensions().is_empty() && before.prices.accept(&SCALAR);
    let warnings = |entry: &BudgetEntry| {
        let (candidates, label) = (all.candidates(entry), after.label());
        let uncovered =
            entry.prefix().filter(|it| all.above(it).is_none() && !candidates.is_empty());
        let uncovered = uncovered.map(|prefix| {
            format!(
                "Budget \"{entry}\" of the {label} has no template for {prefix}*. Requests that need \
                 a name without a definition are rejected."
            )
        });
        let counted = candidates.iter().find_map(|it| dimension(&it.spec)).filter(|_| took_scalars);
        uncovered.into_iter().chain(counted.map(|dimension| {
            format!(
                "Budget \"{entry}\" of the {label} limits the dimension {dimension}. Requests that \
                 need it are rejected if their load is a single number."
            )
        }))
    };
    let is_gained = |new: &&BudgetEntry| !before.budgets.iter().any(|old| is_same_budget(old, new));
    after.spec.budgets.iter().filter(is_gained).flat_map(warnings).collect()
}

/// Returns a dimension that requests must send. A budget's spend is computed for them.
fn dimension(spec: &ResourceSpec) -> Option<&LimitName> {
    spec.dimensions().into_iter().find(|name| name.as_str() != SPEND)
}

fn one_unit(dimension: &str) -> Option<Load> {
    Some(Load::Map(Arc::new([(LimitName::new(dimension).ok()?, 1)].into())))
}
