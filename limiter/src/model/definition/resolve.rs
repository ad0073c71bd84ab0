//! Converts between a definition and a spec.

use std::collections::BTreeMap;

use super::layer::Layer;
use super::{Amounts, Budgets, Definition, Entries, LaneFields, QueueFields};
use crate::caps;
use crate::model::feedback::FeedbackSpec;
use crate::model::lane::LaneSpec;
use crate::model::name::{LaneKey, LimitName};
use crate::model::patch::{FeedbackPatch, LeasePatch, LimitPatch, Patch};
use crate::model::spec::{
    InvalidResource, LeaseSpec, LimitDraft, LimitSpec, QueueSpec, ResourceSpec,
};

impl Definition {
    /// Fills in the defaults, and validates the result.
    ///
    /// # Errors
    /// [`InvalidResource`] names the invalid field.
    pub fn resolve(&self) -> Result<ResourceSpec, InvalidResource> {
        let spec = self.with_limits(self.finished_limits().collect::<Result<_, _>>()?);
        spec.validate().map(|()| spec)
    }

    /// Like [`Definition::resolve`], but validates nothing, and leaves out the invalid limits.
    pub(super) fn approximate(&self) -> ResourceSpec {
        self.with_limits(self.finished_limits().flatten().collect())
    }

    fn finished_limits(
        &self,
    ) -> impl Iterator<Item = Result<(LimitName, LimitSpec), InvalidResource>> {
        self.limits.iter().map(|(name, limit)| {
            Ok((name.clone(), LimitDraft::default().patched(limit).finish(name)?))
        })
    }

    fn with_limits(&self, limits: BTreeMap<LimitName, LimitSpec>) -> ResourceSpec {
        let (queue, lease) = (QueueSpec::default(), LeaseSpec::default());
        let feedback = FeedbackSpec::default();
        let mut spec = ResourceSpec {
            limits,
            queue: QueueSpec {
                max_waiting: self.queue.max_waiting.or(queue.max_waiting),
                max_wait_ms: self.queue.max_wait_ms.or(caps::WAIT_MS_DEFAULT),
                claim_ms: self.queue.claim_ms.or(queue.claim_ms),
            },
            lease: LeaseSpec {
                default_ttl_ms: self.lease.default_ttl_ms.or(lease.default_ttl_ms),
                max_ttl_ms: self.lease.max_ttl_ms.or(lease.max_ttl_ms),
            },
            feedback: FeedbackSpec {
                max_pause_ms: self.feedback.max_pause_ms.or(feedback.max_pause_ms),
                headroom_percent: self.feedback.headroom_percent.or(feedback.headroom_percent),
                adaptive: self.feedback.adaptive.or(feedback.adaptive),
            },
            lanes: self.lanes.iter().map(|(key, _)| (key.clone(), self.lane(key))).collect(),
            grants: self.grants.or(Default::default()),
            budgets: self.budgets.entries.clone(),
            shadow_budgets: self.shadow_budgets.entries.clone(),
            prices: numbers(&self.prices).into(),
            usage_days: 0,
            fail_fast: self.queue.fail_fast.or(false),
            regional_copies: self.regional_copies.or(false),
            uncapped_waits: self.queue.max_wait_ms.value().is_none(),
        };
        spec.usage_days = self.usage_days.or(default_usage_days(&spec));
        spec
    }

    /// The settings of a lane or prefix, over those of each shorter prefix.
    fn lane(&self, key: &LaneKey) -> LaneSpec {
        let mut layers: Vec<_> = self.lanes.iter().filter(|(outer, _)| outer.covers(key)).collect();
        layers.sort_by_key(|(outer, _)| (*outer == key, outer.as_str().len()));
        let lane = layers.iter().fold(LaneFields::default(), |below, (_, it)| it.over(&below));
        let (mut max, reserve) = (numbers(&lane.max), numbers(&lane.reserve));
        // An inherited ceiling rises to the lane's reserve, which is a guarantee.
        let is_own = |limit| self.lanes.get(key).is_some_and(|own| own.max.get(limit).is_some());
        for (limit, reserved) in reserve.iter().filter(|(limit, _)| !is_own(limit)) {
            max.entry(limit.clone()).and_modify(|most| *most = (*most).max(*reserved));
        }
        LaneSpec {
            weight: lane.weight.or(LaneSpec::default().weight),
            max,
            reserve,
            max_waiting: lane.max_waiting.value().copied(),
        }
    }
}

fn default_usage_days(spec: &ResourceSpec) -> u64 {
    if spec.is_billed() { caps::USAGE_DAYS_BILLED } else { 0 }
}

fn numbers<K: Clone + Ord>(amounts: &Amounts<K>) -> BTreeMap<K, u64> {
    amounts.iter().filter_map(|(key, amount)| Some((key.clone(), *amount.value()?))).collect()
}

impl<K: Clone + Ord> Amounts<K> {
    /// These amounts, which replace the inherited ones if they are complete, and else add to them.
    #[must_use]
    pub fn of(amounts: &BTreeMap<K, u64>, is_complete: bool) -> Self {
        let amounts = amounts.iter().map(|(key, amount)| (key.clone(), Patch::Set(*amount)));
        Self { is_complete, ..Self::complete(amounts) }
    }
}

impl<K: Clone + Ord> From<&BTreeMap<K, u64>> for Amounts<K> {
    fn from(amounts: &BTreeMap<K, u64>) -> Self {
        Self::of(amounts, true)
    }
}

/// Sets every field from a spec, so that nothing is inherited. A spec from below level 10 is read this way.
impl From<&ResourceSpec> for Definition {
    fn from(spec: &ResourceSpec) -> Self {
        let limits = spec.limits.iter();
        let lanes = spec.lanes.iter().map(|(key, lane)| {
            let fields = LaneFields {
                weight: Patch::Set(lane.weight),
                max: (&lane.max).into(),
                reserve: (&lane.reserve).into(),
                max_waiting: lane.max_waiting.into(),
            };
            (key.clone(), fields)
        });
        Self {
            limits: Entries::complete(
                limits.map(|(name, limit)| (name.clone(), LimitDraft::from(limit).into())),
            ),
            queue: QueueFields {
                max_waiting: Patch::Set(spec.queue.max_waiting),
                max_wait_ms: (!spec.uncapped_waits).then_some(spec.queue.max_wait_ms).into(),
                claim_ms: Patch::Set(spec.queue.claim_ms),
                fail_fast: Patch::Set(spec.fail_fast),
            },
            lease: LeasePatch {
                default_ttl_ms: Patch::Set(spec.lease.default_ttl_ms),
                max_ttl_ms: Patch::Set(spec.lease.max_ttl_ms),
            },
            feedback: FeedbackPatch {
                max_pause_ms: Patch::Set(spec.feedback.max_pause_ms),
                headroom_percent: Patch::Set(spec.feedback.headroom_percent),
                adaptive: Patch::Set(spec.feedback.adaptive),
            },
            lanes: Entries::complete(lanes),
            grants: Patch::Set(spec.grants),
            budgets: Budgets::complete(spec.budgets.clone()),
            shadow_budgets: Budgets::complete(spec.shadow_budgets.clone()),
            prices: (&*spec.prices).into(),
            // A resource that gains prices later then starts to keep its usage.
            usage_days: (spec.usage_days > 0 || spec.is_billed()).then_some(spec.usage_days).into(),
            regional_copies: Patch::Set(spec.regional_copies),
        }
    }
}

/// A limit that inherits nothing.
impl From<LimitDraft> for LimitPatch {
    fn from(draft: LimitDraft) -> Self {
        Self {
            kind: draft.kind.into(),
            algorithm: draft.algorithm.into(),
            quota: draft.quota.into(),
            window_ms: draft.window_ms.into(),
            burst: draft.burst.into(),
            cost: draft.cost.into(),
            true_up: draft.true_up.into(),
            overdraft: draft.overdraft.into(),
            period: draft.period.into(),
            time_zone: draft.time_zone.into(),
        }
    }
}
