//! Definitions: a name's own settings, and how they combine with inherited ones.
//!
//! A [`ResourceSpec`] has a value for every setting. A [`Definition`] has a value only for the
//! settings that were given, and is laid over the definition of a template:
//!
//! | | `limits.rpm` | `limits.tpm` | `budgets` |
//! |---|---|---|---|
//! | The template `openai/*` | 500 a minute | 90,000 a minute | `tenant:{lane}` |
//! | The override `openai/gpt-4o` | a quota of 1,000 | | |
//! | Its spec | 1,000 a minute | 90,000 a minute | `tenant:{lane}` |
//!
//! Each setting is a [`Patch`]: `Keep` follows the layer below, and `Reset` has the default whatever
//! that layer says. Defaults are filled in last, because some depend on other settings.

mod budgets;
mod export;
mod layer;
mod patching;
mod resolve;

use serde::{Deserialize, Serialize};

pub use budgets::Budgets;
pub use export::{Export, Fingerprint};
pub use layer::{Entries, Paths};
use layer::{Layer, child, is_whole, layer, leads_to};

use crate::model::level::LEVEL_EDITS;
use crate::model::name::{LaneKey, LimitName, PriceKey};
use crate::model::patch::{FeedbackPatch, LeasePatch, LimitPatch, Patch};
use crate::model::spec::{Grants, ResourceSpec};
use crate::model::stored::stored;

/// After this many rounds, [`Definition::pinned_to`] sets every field explicitly.
const PINNING_ROUNDS_MAX: usize = 8;

/// The own settings of a resource or template. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of ResourceSpec")]
pub struct Definition {
    pub limits: Entries<LimitName, LimitPatch>,
    pub queue: QueueFields,
    pub lease: LeasePatch,
    pub feedback: FeedbackPatch,
    pub lanes: Entries<LaneKey, LaneFields>,
    pub grants: Patch<Grants>,
    pub budgets: Budgets,
    pub shadow_budgets: Budgets,
    pub prices: Amounts<PriceKey>,
    pub usage_days: Patch<u64>,
    pub regional_copies: Patch<bool>,
}
stored!(Definition: [limits, queue, lease, feedback, lanes] grants [budgets, shadow_budgets, prices, usage_days] {
    1: regional_copies since LEVEL_EDITS,
});

/// Prices, or the ceilings or reserves of a lane.
pub type Amounts<K> = Entries<K, Patch<u64>>;

/// The queue settings of a definition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of QueueSpec")]
pub struct QueueFields {
    pub max_waiting: Patch<u32>,
    pub max_wait_ms: Patch<u64>,
    pub claim_ms: Patch<u64>,
    pub fail_fast: Patch<bool>,
}

/// The settings of a lane in a definition. Unset fields also follow the entries of shorter prefixes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of LaneSpec")]
pub struct LaneFields {
    pub weight: Patch<u64>,
    pub max: Amounts<LimitName>,
    pub reserve: Amounts<LimitName>,
    pub max_waiting: Patch<u32>,
}

layer!(Definition {
    limits,
    queue,
    lease,
    feedback,
    lanes,
    grants,
    budgets,
    shadow_budgets,
    prices,
    usage_days,
    regional_copies
});
layer!(QueueFields { max_waiting, max_wait_ms, claim_ms, fail_fast });
layer!(LeasePatch { default_ttl_ms, max_ttl_ms });
layer!(FeedbackPatch { max_pause_ms, headroom_percent, adaptive });
layer!(LaneFields { weight, max, reserve, max_waiting });
layer!(LimitPatch {
    kind, algorithm, quota, window_ms, burst, cost, true_up, overdraft, period, time_zone
} LimitPatch::after);

/// Returns true for the key of a price for cached tokens.
#[must_use]
pub fn is_cache_price(key: &str) -> bool {
    key.starts_with("cache_")
}

impl Definition {
    /// Fills the unset fields from the definition below. The prices of cached tokens belong to an
    /// input price, so a definition with its own input price inherits none of them.
    #[must_use]
    pub fn inheriting(&self, below: &Self) -> Self {
        let mut full = self.over(below);
        if self.sets_input_price() {
            let is_own = |key: &PriceKey| self.prices.entries.contains_key(key);
            full.prices.entries.retain(|key, _| is_own(key) || !is_cache_price(key.as_str()));
        }
        full
    }

    fn sets_input_price(&self) -> bool {
        self.prices.iter().any(|(key, _)| key.as_str() == "input")
    }

    /// The paths of the fields that the definition sets. A path covers everything under it, unless
    /// some of that is listed too.
    #[must_use]
    pub fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        self.list("", &mut paths);
        paths
    }

    /// The definition that has these [paths](Definition::paths), with the values of `spec`.
    #[must_use]
    pub fn with_paths(spec: &ResourceSpec, paths: &Paths) -> Self {
        Self::from(spec).select("", paths)
    }

    /// Adds the fields that are needed to have exactly `spec` on top of `inherited`.
    pub(crate) fn pinned_to(&self, spec: &ResourceSpec, inherited: &Self) -> Self {
        let (mut pinned, wanted) = (self.clone(), Self::from(spec));
        // A new field can change others: the default of `usage_days`, or the lanes under a prefix.
        for _ in 0..PINNING_ROUNDS_MAX {
            pinned.forget_removals(inherited);
            let full = pinned.inheriting(inherited);
            if full.resolve().as_ref() == Ok(spec) {
                return pinned;
            }
            let present = Self::from(&full.approximate());
            let mut changes = wanted.changes_from(&present);
            // A missing lane starts empty, so that it follows shorter prefixes wherever it can.
            for (key, lane) in &mut changes.lanes.entries {
                if let Some(lane) = lane.as_deref_mut().filter(|_| present.lanes.get(key).is_none())
                {
                    *lane = LaneFields::default();
                }
            }
            pinned = changes.over(&pinned);
        }
        wanted
    }

    /// Unsets the budgets and the prices if neither this definition nor the inherited one has any. A spec
    /// from below level 10 has explicit empty lists, which would hide those that a template gains later.
    pub(crate) fn unset_empty_lists(mut self, inherited: &Self) -> Self {
        let lists = [
            (&mut self.budgets, &inherited.budgets),
            (&mut self.shadow_budgets, &inherited.shadow_budgets),
        ];
        for (own, inherited) in lists {
            if own.entries.is_empty() && inherited.entries.is_empty() {
                *own = Budgets::default();
            }
        }
        if self.prices.iter().chain(inherited.prices.iter()).next().is_none() {
            self.prices = Amounts::default();
        }
        self
    }

    /// Drops the removals of limits, lanes and prices that are not inherited. They would hide an entry
    /// that the template gains later.
    fn forget_removals(&mut self, inherited: &Self) {
        self.limits.forget_removals(&inherited.limits);
        self.lanes.forget_removals(&inherited.lanes);
        self.prices.forget_removals(&inherited.prices);
    }
}
