//! Applies a put or a merge patch to a name's own fields.

use std::collections::BTreeMap;

use super::layer::Layer;
use super::{Amounts, Definition, Entries, LaneFields, Paths, QueueFields, is_cache_price};
use crate::model::edit::Added;
use crate::model::patch::{FeedbackPatch, LanePatch, LeasePatch, LimitPatch, Patch, ResourcePatch};
use crate::model::spec::{Algorithm, InvalidResource, LimitDraft, LimitSpec, ResourceSpec, Rule};

/// In the paths to follow again, this stands for all fields.
const EVERYTHING: &str = "*";

impl Definition {
    /// The result of a put over `own`. With `limits`, the put also gives the settings of the queue, of
    /// leases, of feedback and of grants, whose omitted fields have their defaults.
    pub(crate) fn put_over(&self, own: &Self) -> Self {
        if !self.limits.is_complete {
            return self.over(own);
        }
        let defaults = ResourcePatch {
            queue: Patch::Reset,
            lease: Patch::Reset,
            feedback: Patch::Reset,
            grants: Patch::Reset,
            ..ResourcePatch::default()
        };
        self.over(&Self::from(&defaults).over(own))
    }

    /// Drops the fields in `follow`, sets those that the patch names, and then adds budgets.
    pub(crate) fn patched(
        &self,
        follow: &Paths,
        patch: &ResourcePatch,
        added: &Added,
        inherited: &Self,
    ) -> Result<Self, InvalidResource> {
        let own = self.following(follow, inherited)?;
        let (mut change, known) = (Self::from(patch), own.over(inherited).limits);
        for (name, limit) in &mut change.limits.entries {
            // A new limit stays as it is if the template gains one of the same name.
            if let Some(limit) = limit.as_deref_mut().filter(|_| known.get(name).is_none()) {
                *limit =
                    LimitDraft::from(&LimitDraft::default().patched(limit).finish(name)?).into();
            }
        }
        let mut patched = change.over(&own);
        if change.sets_input_price() {
            // The prices of cached tokens stop following the template, and keep their values.
            let prices = own.inheriting(inherited).prices.entries;
            for (key, price) in prices.into_iter().filter(|(key, _)| is_cache_price(key.as_str())) {
                if !patched.prices.is_complete {
                    patched.prices.entries.entry(key).or_insert(price);
                }
            }
        }
        patched.budgets.add(&added.budgets, &inherited.budgets);
        patched.shadow_budgets.add(&added.shadow_budgets, &inherited.shadow_budgets);
        patched.forget_removals(inherited);
        Ok(patched)
    }

    /// Checks that an inherited `feedback.adaptive` is not turned off under an own bucket that needs it.
    pub(crate) fn check_pace(
        &self,
        before: &ResourceSpec,
        after: &ResourceSpec,
    ) -> Result<(), InvalidResource> {
        let turns_off = before.feedback.adaptive && !after.feedback.adaptive;
        if !turns_off || self.feedback.adaptive != Patch::Keep {
            return Ok(());
        }
        let own = after.limits.iter().filter(|(name, _)| self.limits.get(name).is_some());
        let mut kept = own.filter(|(name, limit)| before.limits.get(*name) == Some(limit));
        let Some((name, _)) = kept.find(|(_, limit)| limit.relies_on_pace()) else { return Ok(()) };
        let allowed = "could admit twice its quota without feedback.adaptive, so set that to true or false for this name";
        Err(InvalidResource::new(format!("limits.{name}"), allowed))
    }

    fn following(&self, follow: &Paths, inherited: &Self) -> Result<Self, InvalidResource> {
        if follow.contains(EVERYTHING) {
            return Ok(Self::default());
        }
        let is_field = |path: &&String| self.has_field(path) || inherited.has_field(path);
        if let Some(path) = follow.iter().find(|path| !is_field(path)) {
            return Err(InvalidResource::new(
                "follow",
                format!("has {path:?}, which is not a field"),
            ));
        }
        let mut own = self.clone();
        own.reopen("", follow, inherited);
        // The prices of cached tokens follow the template together with the input price.
        let is_cache_path =
            |path: &&String| path.strip_prefix("prices.").is_some_and(is_cache_price);
        if follow.contains("prices.input") {
            own.prices.entries.retain(|key, _| !is_cache_price(key.as_str()));
        } else if let Some(path) =
            follow.iter().find(is_cache_path).filter(|_| own.sets_input_price())
        {
            let why = format!("has {path}, which follows only together with prices.input");
            return Err(InvalidResource::new("follow", why));
        }
        Ok(own)
    }
}

impl LimitPatch {
    /// Combines this change with an earlier one. As in any patch, a new kind or algorithm drops the
    /// earlier settings that no longer apply.
    pub(super) fn after(&self, earlier: &Self) -> Self {
        let values = Self::from(LimitDraft::default().patched(earlier).patched(self));
        macro_rules! combined {
            ($($field:ident),+) => {
                Self { $($field: match (&self.$field, &earlier.$field) {
                    (Patch::Keep, Patch::Keep) => Patch::Keep,
                    _ => values.$field,
                }),+ }
            };
        }
        combined!(
            kind, algorithm, quota, window_ms, burst, cost, true_up, overdraft, period, time_zone
        )
    }
}

/// The fields that a merge patch names. `null` sets a default, or removes an entry.
impl From<&ResourcePatch> for Definition {
    fn from(patch: &ResourcePatch) -> Self {
        let mut queue = match &patch.queue {
            Patch::Keep => QueueFields::default(),
            Patch::Reset => QueueFields {
                max_waiting: Patch::Reset,
                max_wait_ms: Patch::Reset,
                claim_ms: Patch::Reset,
                fail_fast: Patch::Reset,
            },
            Patch::Set(queue) => QueueFields {
                max_waiting: queue.max_waiting.clone(),
                max_wait_ms: queue.max_wait_ms.clone(),
                claim_ms: queue.claim_ms.clone(),
                fail_fast: Patch::Keep,
            },
        };
        queue.fail_fast = patch.fail_fast.over(&queue.fail_fast);
        Self {
            limits: changed(&patch.limits, LimitPatch::clone),
            queue,
            lease: section(
                &patch.lease,
                LeasePatch { default_ttl_ms: Patch::Reset, max_ttl_ms: Patch::Reset },
            ),
            feedback: section(
                &patch.feedback,
                FeedbackPatch {
                    max_pause_ms: Patch::Reset,
                    headroom_percent: Patch::Reset,
                    adaptive: Patch::Reset,
                },
            ),
            lanes: entries(&patch.lanes, |lane: &LanePatch| LaneFields {
                weight: lane.weight.clone(),
                max: amounts(&lane.max),
                reserve: amounts(&lane.reserve),
                max_waiting: lane.max_waiting.clone(),
            }),
            grants: patch.grants.clone(),
            budgets: (&patch.budgets).into(),
            shadow_budgets: (&patch.shadow_budgets).into(),
            prices: amounts(&patch.prices),
            usage_days: patch.usage_days.clone(),
            regional_copies: patch.regional_copies.clone(),
        }
    }
}

fn section<T: Clone + Default>(patch: &Patch<T>, reset: T) -> T {
    match patch {
        Patch::Keep => T::default(),
        Patch::Reset => reset,
        Patch::Set(fields) => fields.clone(),
    }
}

fn amounts<K: Clone + Ord>(patch: &Patch<BTreeMap<K, Option<u64>>>) -> Amounts<K> {
    entries(patch, |amount| Patch::Set(*amount))
}

fn entries<K: Clone + Ord, P, V>(
    patch: &Patch<BTreeMap<K, Option<P>>>,
    convert: impl Fn(&P) -> V,
) -> Entries<K, V> {
    match patch {
        Patch::Keep => Entries::default(),
        Patch::Reset => Entries::complete([]),
        Patch::Set(changes) => changed(changes, convert),
    }
}

fn changed<K: Clone + Ord, P, V>(
    changes: &BTreeMap<K, Option<P>>,
    convert: impl Fn(&P) -> V,
) -> Entries<K, V> {
    let entry = |(key, change): (&K, &Option<P>)| {
        (key.clone(), change.as_ref().map(|change| Box::new(convert(change))))
    };
    Entries { is_complete: false, entries: changes.iter().map(entry).collect() }
}

impl ResourceSpec {
    /// Extends a patch that turns `feedback.adaptive` off. Only that setting keeps a bucket whose burst
    /// is its quota from admitting twice the quota, so such buckets become sliding windows.
    pub(crate) fn keeping_bounds(&self, patch: &ResourcePatch) -> ResourcePatch {
        let adaptive = Definition::from(patch).feedback.adaptive;
        let turns_off = self.feedback.adaptive && adaptive != Patch::Keep && !adaptive.or(false);
        let mut extended = patch.clone();
        for (name, _) in self.limits.iter().filter(|(_, it)| turns_off && it.relies_on_pace()) {
            let change = extended.limits.entry(name.clone()).or_insert(Some(LimitPatch::default()));
            let keeps_shape = |it: &&mut LimitPatch| {
                **it == LimitPatch { quota: it.quota.clone(), ..LimitPatch::default() }
            };
            if let Some(change) = change.as_mut().filter(keeps_shape) {
                change.algorithm = Patch::Set(Algorithm::SlidingWindow);
            }
        }
        extended
    }

    /// Rejects a put that turns `feedback.adaptive` off and keeps a preset's bucket, which states its quota
    /// as its burst. A put has its limits in full, so a converted bucket would return with the next put.
    pub(crate) fn check_bounds(&self, after: &Self) -> Result<(), InvalidResource> {
        let turns_off = self.feedback.adaptive && !after.feedback.adaptive;
        let is_presets = |it: &LimitSpec| matches!(it.rule, Rule::TokenBucket { quota, burst, .. } if burst == Some(quota));
        let was_paced = |name| self.limits.get(name).is_some_and(LimitSpec::relies_on_pace);
        let mut kept = after.limits.iter().filter(|(name, _)| turns_off && was_paced(*name));
        let Some((name, _)) = kept.find(|(_, it)| it.relies_on_pace() && is_presets(it)) else {
            return Ok(());
        };
        let allowed = "could admit twice its quota without feedback.adaptive, so give it the algorithm sliding_window, or a small burst. To allow that much, omit its burst";
        Err(InvalidResource::new(format!("limits.{name}"), allowed))
    }
}
