//! Rewrites a release for a group at level 9, as during a rolling upgrade.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::command::{Basis, Release};
use crate::model::level::{LEVEL_EDITS, Level};
use crate::model::load::Load;
use crate::model::name::LimitName;
use crate::model::price::Prices;
use crate::model::pricing::base_of;
use crate::state::State;

impl State {
    /// Below level 10, a bill cannot be partly estimated,
    /// and is ignored if any of its dimensions lacks a price. So a release that would need either is
    /// billed at the fallback prices, and is an estimate as a whole. There are no outages either.
    #[must_use]
    pub fn release_at_level_9(&self, release: &Release) -> Release {
        let (mut accepted, level) = (release.clone(), self.level());
        let lease = self.records.leases.get(release.lease.number());
        if let (Some(bill), Some(billed)) = (lease.and_then(|it| it.bill.as_ref()), &release.billed)
        {
            accepted.billed = fold(billed, &bill.prices, level).or(accepted.billed);
        }
        accepted.feedback.overloaded = false;
        let details = accepted.details.take().unwrap_or_default();
        let is_guess = details.estimated_part.is_some() || details.spend.is_some();
        if (is_guess || accepted.billed != release.billed) && !release.basis.is_unused() {
            accepted.basis = Basis::Estimated;
        }
        accepted
    }
}

/// Moves the units without a price to their fallback, or drops them if that is free. `None` if no
/// dimension is left.
fn fold(billed: &Load, prices: &Prices, level: Level) -> Option<Load> {
    let mut folded: BTreeMap<LimitName, u64> = BTreeMap::new();
    for (name, units) in billed.dimensions() {
        let is_priced = |name: &str| prices.of_load(name, level).is_some();
        let name = match prices.of_report(name.as_str(), Level(LEVEL_EDITS)) {
            Some(_) if !is_priced(name.as_str()) => {
                let base = base_of(name.as_str()).filter(|base| is_priced(base));
                base.and_then(|base| LimitName::new(base).ok())
            }
            Some(_) | None => Some(name.clone()),
        };
        name.into_iter().for_each(|name| *folded.entry(name).or_default() += units);
    }
    (!folded.is_empty()).then(|| Load::Map(Arc::new(folded)))
}
