//! Metrics of actual usage, spend and budgets.

use std::collections::BTreeMap;

use ratequeue_limiter::ResourceSpec;

use super::exposition::Exposition;
use super::table::{self, OTHER};
use crate::telemetry::stats::Tally;

/// Adds the counters of a resource. Those that its definition implies start at 0.
pub(super) fn expose(out: &mut Exposition, name: &str, spec: &ResourceSpec, tally: &Tally) {
    expose_used(out, name, spec, tally);
    for (shadow, entries, over) in [
        ("false", &spec.budgets, &tally.over_budget),
        ("true", &spec.shadow_budgets, &tally.over_shadow_budget),
    ] {
        // A fallback is no part of the label, so that the series continues when that changes.
        let mut counts: BTreeMap<_, _> =
            entries.iter().map(|it| (it.without_fallbacks(), 0)).collect();
        for (entry, count) in &over.entries {
            *counts.entry(entry.without_fallbacks()).or_default() += count;
        }
        counts.extend((over.others > 0).then(|| (OTHER.to_owned(), over.others)));
        for (budget, count) in counts {
            out.count(&table::OVER_BUDGET, &[name, &budget, shadow], count);
        }
    }
}

fn expose_used(out: &mut Exposition, name: &str, spec: &ResourceSpec, tally: &Tally) {
    let (configured, others) = tally.used.configured(spec);
    let lanes = configured.iter().map(|(lane, used)| (lane.as_str(), used));
    for (lane, used) in lanes.chain([(OTHER, &others)]) {
        if !spec.lanes.is_empty() {
            out.count(&table::LANE_USED, &[name, lane], used.total);
        }
        if used.spend.is_some() || !spec.prices.is_empty() {
            out.count(&table::SPEND, &[name, lane], used.spend.unwrap_or_default());
        }
        let named = used.dimensions.iter().map(|(dimension, units)| (dimension.as_str(), *units));
        let rest = (used.other_dimensions > 0).then_some((OTHER, used.other_dimensions));
        for (dimension, units) in named.chain(rest) {
            out.count(&table::DIMENSION_USED, &[name, lane, dimension], units);
        }
    }
}
