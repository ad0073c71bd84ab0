//! Finds the lasting usage that an edit would discard.
//!
//! A limit loses all its usage if no limit of the new spec counts the same thing. A token bucket loses
//! the part that exceeds its new burst and quota. A lane loses its usage of a ceiling that is removed.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::limit::{Debt, Limit};
use crate::model::edit::{Change, Edit, Loss, Lost};
use crate::model::lane::settings;
use crate::model::level::Level;
use crate::model::name::{LaneKey, LimitName};
use crate::model::outcome::Refusal;
use crate::model::patch::{LanePatch, Patch};
use crate::model::spec::{LimitSpec, ResourceSpec, Rule};
use crate::state::State;
use crate::state::resource::ResourceRecord;

type LanesPatch = Patch<BTreeMap<LaneKey, Option<LanePatch>>>;

/// The usage that an edit may discard.
#[derive(Debug, Clone)]
pub(super) enum DiscardPolicy {
    All,
    /// Only the usage of the limits and ceilings that the edit removes by name.
    Named {
        limits: Vec<LimitName>,
        lanes: LanesPatch,
    },
}

/// A counter that keeps at most `kept` units under a new spec.
struct AtRiskCounter<'a> {
    limit: &'a LimitName,
    /// The lanes whose ceiling it is; `None` for the limit itself.
    lanes: Option<&'a LaneKey>,
    kept: u64,
}

impl DiscardPolicy {
    pub fn of(edit: &Edit) -> Self {
        if edit.discard_usage {
            return Self::All;
        }
        let lanes = match &edit.change {
            Change::Patch { patch, .. } => patch.lanes.clone(),
            Change::Put { .. } | Change::Delete { .. } => Patch::Keep,
        };
        Self::Named { limits: edit.change.removed_limits(), lanes }
    }

    /// Returns true if a change between two specs can lose usage that the edit may not discard.
    pub fn may_lose(&self, before: &ResourceSpec, after: &ResourceSpec, level: Level) -> bool {
        !self.risks(before, after, level).is_empty()
    }

    fn risks<'a>(
        &self,
        before: &'a ResourceSpec,
        after: &'a ResourceSpec,
        level: Level,
    ) -> Vec<AtRiskCounter<'a>> {
        let Self::Named { limits, lanes } = self else { return Vec::new() };
        let renamed = before.renamed_at(after, level);
        let keys: BTreeSet<_> = before.lanes.keys().chain(after.lanes.keys()).collect();
        let has_ceiling = |spec: &ResourceSpec, key: &LaneKey, limit| {
            settings(&spec.lanes, key.as_str()).max.contains_key::<LimitName>(limit)
        };

        let mut risks = Vec::new();
        for (limit, spec) in before.lasting_limits() {
            let Some((heir, new)) = before.heir_in(limit, after, &renamed) else {
                risks.extend((!limits.contains(limit)).then_some(AtRiskCounter {
                    limit,
                    lanes: None,
                    kept: 0,
                }));
                continue;
            };
            let kept = most_kept(new, level);
            risks.extend((kept < most_kept(spec, level)).then_some(AtRiskCounter {
                limit,
                lanes: None,
                kept,
            }));
            let freed = keys.iter().filter(|key| {
                has_ceiling(before, key, limit)
                    && !has_ceiling(after, key, heir)
                    && !removes(lanes, key, limit)
            });
            risks.extend(freed.map(|key| AtRiskCounter { limit, lanes: Some(key), kept: 0 }));
        }
        risks
    }
}

/// Returns true if a patch has a `null` for the ceiling of a lane, or for that of a prefix above it.
fn removes(patch: &LanesPatch, lane: &LaneKey, limit: &LimitName) -> bool {
    let Patch::Set(lanes) = patch else { return *patch == Patch::Reset };
    let mut changes = lanes.iter().filter(|(key, _)| key.covers(lane)).map(|(_, change)| change);
    changes.any(|change| match change.as_ref().map(|change| &change.max) {
        None | Some(Patch::Reset) => true,
        Some(Patch::Set(ceilings)) => ceilings.get(limit) == Some(&None),
        Some(Patch::Keep) => false,
    })
}

/// The most usage that a limit takes over at a change. See `Counter::cap_backlog`.
fn most_kept(limit: &LimitSpec, level: Level) -> u64 {
    match (limit.rule, limit.debt(level)) {
        (rule @ Rule::TokenBucket { .. }, Debt::Capped) => {
            rule.capacity().saturating_add(rule.quota())
        }
        _ => u64::MAX,
    }
}

impl State {
    pub(super) fn check_loss(
        &self,
        record: &ResourceRecord,
        after: Option<&ResourceSpec>,
        discards: &DiscardPolicy,
    ) -> Result<(), Refusal> {
        self.loss(record, after, discards).map_or(Ok(()), |it| Err(Refusal::UsageLoss(it.into())))
    }

    /// The usage that a resource would lose under another spec, or without any if it is deleted.
    pub(super) fn loss(
        &self,
        record: &ResourceRecord,
        after: Option<&ResourceSpec>,
        discards: &DiscardPolicy,
    ) -> Option<Loss> {
        let spec = after.map_or_else(Cow::default, Cow::Borrowed);
        let lost = |AtRiskCounter { limit, lanes, kept }| {
            let whole = record.limits().find(|it| it.name == limit)?;
            let units = self.used_by(record, &whole, lanes).checked_sub(kept).filter(|n| *n > 0)?;
            let (limit, cost) = (limit.clone(), whole.spec.cost.clone());
            Some(Lost { limit, lanes: lanes.cloned(), cost, units })
        };
        let risks = discards.risks(&record.spec, &spec, self.level());
        let usage: Vec<_> = risks.into_iter().filter_map(lost).collect();
        let is_paused = after.is_none()
            && !matches!(discards, DiscardPolicy::All)
            && record.pause.as_ref().is_some_and(|pause| pause.manual_until > self.now());
        let resource = record.name.clone();
        (is_paused || !usage.is_empty()).then_some(Loss { resource, usage, is_paused, others: 0 })
    }

    /// The usage of a limit, or of a lane's ceiling in it. A prefix may have too many lanes to read
    /// in one log entry, so it counts as having used all of the limit's.
    fn used_by(&self, record: &ResourceRecord, whole: &Limit<'_>, lanes: Option<&LaneKey>) -> u64 {
        let now = self.now();
        let Some(name) = lanes.and_then(LaneKey::lane) else {
            return whole.counter.used(whole.spec.rule, now);
        };
        let lane = self.find_resource(&record.name).and_then(|id| self.lane(id, &name));
        let parts = lane.into_iter().flat_map(|it| it.parts_under(record, None, now, self.level()));
        let ceiling = parts.filter(|it| it.is_ceiling() && it.counter.id == whole.counter.id);
        ceiling.map(|it| it.counter.used(it.rule, now)).sum()
    }
}
