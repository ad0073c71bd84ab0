//! Changes to a resource, with the semantics of a JSON merge patch (RFC 7396).

use std::collections::BTreeMap;

use serde::de::{Error, SeqAccess};
use serde::{Deserialize, Serialize};

use crate::model::budget_entry::BudgetEntry;
use crate::model::calendar::CalendarPeriod;
use crate::model::feedback::FeedbackSpec;
use crate::model::lane::{LaneAmounts, LaneSpec};
use crate::model::level::{
    LEVEL_BUDGETS, LEVEL_CALLERS, LEVEL_COPIES, LEVEL_FAST, LEVEL_FEEDBACK, LEVEL_PACE,
    LEVEL_SHARING,
};
use crate::model::name::{LaneKey, LimitName, PriceKey, ZoneName};
use crate::model::spec::{
    Algorithm, Cost, Grants, InvalidResource, Kind, LeaseSpec, LimitDraft, QueueSpec, ResourceSpec,
    TrueUp,
};
use crate::model::stored::{Anchor, Extensible, next, stored};

/// A field of a patch: unchanged, reset to its default (`null`), or set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Patch<T> {
    /// Not mentioned.
    #[default]
    Keep,
    /// `null`.
    Reset,
    /// A value.
    Set(T),
}

impl<'de, T: Deserialize<'de>> Anchor<'de> for Patch<T> {
    fn finish<A: SeqAccess<'de>>(tag: u64, rest: &mut A) -> Result<Self, A::Error> {
        match tag {
            0 => Ok(Self::Keep),
            1 => Ok(Self::Reset),
            2 => next(rest).map(Self::Set),
            _ => Err(Error::custom("invalid patch tag")),
        }
    }
}

/// A field that follows nothing: `None` is its default.
impl<T> From<Option<T>> for Patch<T> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Reset, Self::Set)
    }
}

impl<T: Clone> Patch<T> {
    /// The value that is set, if any.
    pub fn value(&self) -> Option<&T> {
        if let Self::Set(value) = self { Some(value) } else { None }
    }

    pub(crate) fn or(&self, default: T) -> T {
        self.value().cloned().unwrap_or(default)
    }

    fn apply(&self, field: &mut Option<T>) {
        match self {
            Self::Keep => {}
            Self::Reset => *field = None,
            Self::Set(value) => *field = Some(value.clone()),
        }
    }

    fn apply_or_default(&self, field: &mut T, default: T) {
        match self {
            Self::Keep => {}
            Self::Reset => *field = default,
            Self::Set(value) => *field = value.clone(),
        }
    }
}

/// A change to one limit, which creates it if it does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of LimitDraft")]
pub struct LimitPatch {
    pub kind: Patch<Kind>,
    pub algorithm: Patch<Algorithm>,
    pub quota: Patch<u64>,
    pub window_ms: Patch<u64>,
    pub burst: Patch<u64>,
    pub cost: Patch<Cost>,
    pub true_up: Patch<TrueUp>,
    pub overdraft: Patch<bool>,
    pub period: Patch<CalendarPeriod>,
    pub time_zone: Patch<ZoneName>,
}
stored!(LimitPatch: [] kind [algorithm, quota, window_ms, burst, cost, true_up] {
    1: overdraft since LEVEL_FEEDBACK,
    2: period since LEVEL_SHARING,
    3: time_zone since LEVEL_SHARING,
});

/// A change to the settings of one lane. `None` removes a ceiling or a reserve.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of LaneSpec")]
pub struct LanePatch {
    pub weight: Patch<u64>,
    pub max: Patch<BTreeMap<LimitName, Option<u64>>>,
    pub reserve: Patch<BTreeMap<LimitName, Option<u64>>>,
    pub max_waiting: Patch<u32>,
}

impl LanePatch {
    fn apply(&self, lane: &mut LaneSpec) {
        let set = |amounts: &mut LaneAmounts, name, amount: &u64| _ = amounts.insert(name, *amount);
        self.weight.apply_or_default(&mut lane.weight, 1);
        self.max.merge(&mut lane.max, set);
        self.reserve.merge(&mut lane.reserve, set);
        self.max_waiting.apply(&mut lane.max_waiting);
    }
}

impl<K: Clone + Ord, P> Patch<BTreeMap<K, Option<P>>> {
    /// Merges changes into a map. `None` removes an entry.
    fn merge<V>(&self, map: &mut BTreeMap<K, V>, set: impl Fn(&mut BTreeMap<K, V>, K, &P)) {
        match self {
            Self::Keep => {}
            Self::Reset => map.clear(),
            Self::Set(changes) => changes.iter().for_each(|(key, change)| match change {
                Some(change) => set(map, key.clone(), change),
                None => _ = map.remove(key),
            }),
        }
    }
}

/// A change to the feedback settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of FeedbackSpec")]
pub struct FeedbackPatch {
    pub max_pause_ms: Patch<u64>,
    pub headroom_percent: Patch<u64>,
    pub adaptive: Patch<bool>,
}
stored!(FeedbackPatch: [] max_pause_ms [headroom_percent] { 1: adaptive since LEVEL_PACE });

/// A change to the queue settings. Its stored form is in `model/stored_queue.rs`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of QueueSpec")]
pub struct QueuePatch {
    pub max_waiting: Patch<u32>,
    pub max_wait_ms: Patch<u64>,
    pub claim_ms: Patch<u64>,
}

/// A change to the lease settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of LeaseSpec")]
pub struct LeasePatch {
    pub default_ttl_ms: Patch<u64>,
    pub max_ttl_ms: Patch<u64>,
}

/// A change to a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourcePatch {
    /// Limits to change or create; `None` removes one.
    pub limits: BTreeMap<LimitName, Option<LimitPatch>>,
    /// The queue settings.
    pub queue: Patch<QueuePatch>,
    /// The lease settings.
    pub lease: Patch<LeasePatch>,
    /// The feedback settings.
    pub feedback: Patch<FeedbackPatch>,
    /// Lanes to change or configure; `None` removes the settings of one.
    pub lanes: Patch<BTreeMap<LaneKey, Option<LanePatch>>>,
    /// The way in which leases are granted.
    pub grants: Patch<Grants>,
    /// The whole list of budgets.
    pub budgets: Patch<Vec<BudgetEntry>>,
    /// The whole list of shadow budgets.
    pub shadow_budgets: Patch<Vec<BudgetEntry>>,
    /// Prices to change or add; `None` removes one.
    pub prices: Patch<BTreeMap<PriceKey, Option<u64>>>,
    /// The days for which daily usage is kept.
    pub usage_days: Patch<u64>,
    /// `queue.fail_fast`, which a reset of `queue` also resets.
    pub fail_fast: Patch<bool>,
    /// True if regional resources may use this global budget.
    pub regional_copies: Patch<bool>,
}
stored!(ResourcePatch: [] limits [queue, lease] {
    1: feedback since LEVEL_FEEDBACK,
    2: lanes since LEVEL_SHARING,
    3: grants since LEVEL_FAST,
    4: budgets since LEVEL_BUDGETS,
    5: shadow_budgets since LEVEL_BUDGETS,
    6: prices since LEVEL_BUDGETS,
    7: usage_days since LEVEL_BUDGETS,
    8: fail_fast since LEVEL_BUDGETS,
    9: regional_copies since LEVEL_COPIES,
});

impl ResourcePatch {
    /// The feature level needed to decode this patch.
    pub(crate) fn level(&self) -> u32 {
        let claims = matches!(&self.queue, Patch::Set(queue) if queue.claim_ms != Patch::Keep);
        let limits = self.limits.values().flatten().map(Extensible::extension_level);
        let is_fixed = |limit: &LimitPatch| limit.algorithm == Patch::Set(Algorithm::FixedWindow);
        let fixed = self.limits.values().flatten().any(is_fixed).then_some(LEVEL_SHARING);
        let feedback = match &self.feedback {
            Patch::Set(feedback) => Some(feedback.extension_level()),
            Patch::Keep | Patch::Reset => None,
        };
        let others = claims.then_some(LEVEL_CALLERS).into_iter().chain(fixed).chain(feedback);
        let lanes = match &self.lanes {
            Patch::Set(lanes) => lanes.keys().map(LaneKey::level).max(),
            Patch::Keep | Patch::Reset => None,
        };
        let lists = [&self.budgets, &self.shadow_budgets].into_iter().filter_map(Patch::value);
        let budgets = lists.flatten().map(BudgetEntry::level);
        limits.chain(others).chain(lanes).chain(budgets).fold(self.extension_level(), u32::max)
    }
}

impl LimitDraft {
    pub(crate) fn patched(mut self, patch: &LimitPatch) -> Self {
        // A limit that changes its kind keeps its quota and cost, and drops the old kind's
        // settings.
        if let Patch::Set(Kind::Concurrency) = patch.kind {
            self.algorithm = None;
            self.window_ms = None;
            self.burst = None;
            self.true_up = None;
            self.overdraft = None;
        }

        if let Patch::Set(Algorithm::SlidingWindow) = patch.algorithm {
            self.burst = None;
            self.overdraft = None;
        }

        // The same goes for a change between a calendar period and a window.
        let sets = |algorithm| patch.algorithm == Patch::Set(algorithm);
        if sets(Algorithm::FixedWindow) || matches!(patch.period, Patch::Set(_)) {
            (self.algorithm, self.window_ms, self.burst, self.overdraft) = (None, None, None, None);
        } else if self.period.is_some()
            && (sets(Algorithm::SlidingWindow)
                || sets(Algorithm::TokenBucket)
                || patch.kind == Patch::Set(Kind::Concurrency)
                || matches!(patch.window_ms, Patch::Set(_)))
        {
            (self.algorithm, self.period, self.time_zone) = (None, None, None);
        }

        patch.period.apply(&mut self.period);
        patch.time_zone.apply(&mut self.time_zone);
        patch.kind.apply(&mut self.kind);
        patch.algorithm.apply(&mut self.algorithm);
        patch.quota.apply(&mut self.quota);
        patch.window_ms.apply(&mut self.window_ms);
        patch.burst.apply(&mut self.burst);
        patch.cost.apply(&mut self.cost);
        patch.true_up.apply(&mut self.true_up);
        patch.overdraft.apply(&mut self.overdraft);
        self
    }
}

impl ResourceSpec {
    /// Applies a patch.
    ///
    /// # Errors
    /// [`InvalidResource`] if the result is invalid, for example because it has no limit.
    pub fn patched(&self, patch: &ResourcePatch) -> Result<Self, InvalidResource> {
        let mut next = self.clone();
        for (name, change) in &patch.limits {
            match change {
                None => {
                    next.limits.remove(name);
                }
                Some(change) => {
                    let draft = self.limits.get(name).map(LimitDraft::from).unwrap_or_default();
                    next.limits.insert(name.clone(), draft.patched(change).finish(name)?);
                }
            }
        }

        match &patch.queue {
            Patch::Keep => {}
            Patch::Reset => (next.queue, next.fail_fast) = Default::default(),
            Patch::Set(change) => {
                let default = QueueSpec::default();
                change
                    .max_waiting
                    .apply_or_default(&mut next.queue.max_waiting, default.max_waiting);
                change
                    .max_wait_ms
                    .apply_or_default(&mut next.queue.max_wait_ms, default.max_wait_ms);
                change.claim_ms.apply_or_default(&mut next.queue.claim_ms, default.claim_ms);
            }
        }

        match &patch.lease {
            Patch::Keep => {}
            Patch::Reset => next.lease = LeaseSpec::default(),
            Patch::Set(change) => {
                let default = LeaseSpec::default();
                change
                    .default_ttl_ms
                    .apply_or_default(&mut next.lease.default_ttl_ms, default.default_ttl_ms);
                change.max_ttl_ms.apply_or_default(&mut next.lease.max_ttl_ms, default.max_ttl_ms);
            }
        }

        match &patch.feedback {
            Patch::Keep => {}
            Patch::Reset => next.feedback = FeedbackSpec::default(),
            Patch::Set(change) => {
                let (to, default) = (&mut next.feedback, FeedbackSpec::default());
                change.max_pause_ms.apply_or_default(&mut to.max_pause_ms, default.max_pause_ms);
                change
                    .headroom_percent
                    .apply_or_default(&mut to.headroom_percent, default.headroom_percent);
                change.adaptive.apply_or_default(&mut to.adaptive, default.adaptive);
            }
        }

        patch
            .lanes
            .merge(&mut next.lanes, |lanes, key, lane| lane.apply(lanes.entry(key).or_default()));
        patch.grants.apply_or_default(&mut next.grants, Grants::Committed);
        patch.budgets.apply_or_default(&mut next.budgets, Vec::new());
        patch.shadow_budgets.apply_or_default(&mut next.shadow_budgets, Vec::new());
        let mut prices = (*self.prices).clone();
        patch.prices.merge(&mut prices, |prices, key, price| _ = prices.insert(key, *price));
        next.prices = prices.into();
        patch.usage_days.apply_or_default(&mut next.usage_days, 0);
        patch.fail_fast.apply_or_default(&mut next.fail_fast, false);
        patch.regional_copies.apply_or_default(&mut next.regional_copies, false);
        next.validate()?;
        Ok(next)
    }
}
