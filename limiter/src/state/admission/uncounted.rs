//! Rejects a load that no limit counts.
//!
//! With a limit on `input`, a load of `{"prompt": 900}` would cost nothing, and so be granted without
//! bound. A load passes if any limit counts one of its dimensions, even with 0 units, or counts its
//! sum. So does an empty map, and any load of a resource with prices or budgets.

use crate::model::level::Level;
use crate::model::load::{Load, Uncounted};
use crate::model::outcome::Refusal;
use crate::model::spec::{Cost, ResourceSpec};

impl ResourceSpec {
    /// Returns true if the limits count dimensions, and nothing counts any other dimension.
    pub(crate) fn counts_only_own_dimensions(&self) -> bool {
        let costs = || self.limits.values().map(|limit| &limit.cost);
        !costs().any(|cost| *cost == Cost::Load)
            && costs().any(|cost| cost.dimension().is_some())
            && !self.is_billed()
    }

    /// Returns true if the resource has dimension limits, yet no limit counts any part of this
    /// non-empty map. That usually means a misspelled dimension, unless a price or a budget counts it.
    #[must_use]
    pub fn ignores(&self, load: &Load) -> bool {
        load.dimensions().next().is_some()
            && self.counts_only_own_dimensions()
            && !self.spell(load).dimensions().any(|(name, _)| self.counts(name.as_str()))
    }

    /// Returns the refusal for a request whose load no limit counts.
    pub(crate) fn uncounted(&self, load: &Load, level: Level) -> Option<Refusal> {
        (level.rejects_uncounted_loads() && self.ignores(load)).then(|| {
            Refusal::Uncounted(Box::new(Uncounted {
                given: load.dimensions().map(|(name, _)| name.to_string()).collect(),
                counted: self.dimensions().into_iter().map(ToString::to_string).collect(),
            }))
        })
    }
}
