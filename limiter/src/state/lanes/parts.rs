//! The ceilings and reserves of a lane, as limits: their quotas now, and their conversion to a spec.

use std::borrow::Cow;

use crate::limit::part::{self, Part, PartKind};
use crate::limit::{Counter, Fit, HeldCost, Limit};
use crate::model::lane::LaneSpec;
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::name::LimitName;
use crate::model::numbers::scale;
use crate::model::spec::{Cost, LimitSpec};
use crate::model::time::LogTime;
use crate::state::lanes::{LANE_RULES, Lane, LaneRecord};
use crate::state::resource::{Resource, ResourceRecord};

/// Gives the parts of one lane their quotas under the present paces.
pub(crate) struct PartSizes<'a> {
    resource: &'a Resource,
    /// The largest fraction of a limit that the lane reserves.
    reserved: (u64, u64),
}

impl<'a> PartSizes<'a> {
    pub fn new(resource: &'a Resource, parts: &[Part]) -> Self {
        let reserves = parts.iter().filter(|part| part.kind == PartKind::Reserve);
        let fractions = reserves.filter_map(|part| {
            Some((part.rule.quota(), resource.reserve_base(&resource.limit_of(part)?)))
        });
        let times = |one: u64, other: u64| u128::from(one) * u128::from(other);
        let largest = fractions.max_by(|a, b| times(a.0, b.1).cmp(&times(b.0, a.1)));
        Self { resource, reserved: largest.unwrap_or((0, 1)) }
    }

    /// The lane's reserved fraction of an amount.
    pub fn reserved_of(&self, amount: u128) -> u128 {
        (amount / u128::from(self.reserved.1.max(1))).saturating_mul(self.reserved.0.into())
    }

    pub fn spec(&self, part: &Part) -> Option<(&'a LimitName, LimitSpec)> {
        let whole = self.resource.limit_of(part)?;
        let quota = match part.kind {
            PartKind::Ceiling => part.rule.quota(),
            PartKind::Reserve => {
                scale(part.rule.quota(), whole.pace(), self.resource.reserve_base(&whole))
            }
            PartKind::Proportion => scale(whole.pace(), self.reserved.0, self.reserved.1),
        };
        Some((whole.name, part::spec_of(whole.spec, quota.max(1), self.resource.spec.feedback)))
    }
}

impl Resource {
    fn limit_of(&self, part: &Part) -> Option<Limit<'_>> {
        self.limits().find(|limit| limit.counter.id == part.counter.id)
    }

    /// Maps the ceilings among some parts, or else the others.
    pub(crate) fn map_parts<T>(
        &self,
        parts: &[Part],
        ceilings: bool,
        map: impl Fn(Limit<'_>, PartKind) -> T,
    ) -> impl Iterator<Item = T> {
        let sizes = PartSizes::new(self, if ceilings { &[] } else { parts });
        parts.iter().filter(move |part| part.is_ceiling() == ceilings).filter_map(move |part| {
            let (name, spec) = sizes.spec(part)?;
            Some(map(Limit { name, spec: &spec, counter: &part.counter, reserved: 0 }, part.kind))
        })
    }

    /// The parts of a lane. Those of a lane that has yet to follow a change are converted copies.
    pub(crate) fn parts<'a>(&self, lane: &'a Lane, now: LogTime, level: Level) -> Cow<'a, [Part]> {
        match &lane.standing {
            Some(standing) if !self.is_stale(lane) => Cow::Borrowed(&standing.parts),
            None if self.has_level_4_lanes() => lane.level_4_parts(&self.spec, self).into(),
            Some(_) | None => lane.parts_under(self, None, now, level).into(),
        }
    }

    /// Returns true if a lane has yet to follow a change of its resource, a reset or level 5.
    pub(crate) fn is_stale(&self, lane: &LaneRecord) -> bool {
        let clock = self.lane_clock().filter(|_| !self.has_level_4_lanes());
        clock.is_some_and(|clock| lane.standing.as_ref().is_none_or(|own| own.epoch != clock.epoch))
    }

    /// The time at which a load fits some ceilings. A deferred lease holds its slots already.
    pub(crate) fn ceiling_fit(&self, parts: &[Part], load: &Load, is_deferred: bool) -> Fit {
        let fit = |limit: Limit<'_>, _| match is_deferred && !limit.spec.rule.is_rate() {
            true => Fit::ALWAYS,
            false => limit.fit(limit.needed(load, LANE_RULES)),
        };
        self.map_parts(parts, true, fit).fold(Fit::ALWAYS, Ord::max)
    }

    /// The time at which a load fits the reserves among some parts, and the proportions that go with
    /// them in limits that others need. A load above a whole proportion needs it empty.
    pub(crate) fn own_reserve_fit(&self, parts: &[Part], load: &Load) -> Fit {
        let fit = |part: Limit<'_>, kind| match part.needed(load, LANE_RULES) {
            _ if kind == PartKind::Proportion && !self.is_contended(&part) => Fit::ALWAYS,
            needed if part.cost(load) <= part.spec.max_cost() => part.fit(needed),
            _ if kind == PartKind::Proportion => part.fit(part.spec.rule.capacity()),
            _ => Fit::OnRelease,
        };
        self.map_parts(parts, false, fit).max().unwrap_or(Fit::OnRelease)
    }
}

impl Lane {
    /// The lane's parts, converted to a resource's spec and periods. Without the loads of its `held`
    /// leases, a part that weighs them keeps its count.
    pub fn parts_under(
        &self,
        resource: &ResourceRecord,
        held: Option<&[Load]>,
        now: LogTime,
        level: Level,
    ) -> Vec<Part> {
        let known = match &self.standing {
            Some(standing) => Cow::Borrowed(&standing.parts[..]),
            None => self.level_4_parts(&resource.spec, resource).into(),
        };
        let held = |cost: &Cost| match cost {
            Cost::One => Some(HeldCost(self.held.into())),
            Cost::Load | Cost::Dimension(_) => {
                held.map(|loads| HeldCost(loads.iter().map(|it| u128::from(it.cost(cost))).sum()))
            }
        };
        convert(&known, resource, resource.spec.lane(&self.name), held, now, level)
    }
}

/// The parts for some settings. Usage carries over from the `known` ones wherever that of the whole
/// limit did.
pub(crate) fn convert(
    known: &[Part],
    resource: &ResourceRecord,
    settings: &LaneSpec,
    held: impl Fn(&Cost) -> Option<HeldCost>,
    now: LogTime,
    level: Level,
) -> Vec<Part> {
    let epoch = resource.lane_clock().map_or(0, |clock| clock.epoch);
    let mut parts = Vec::new();
    for whole in resource.limits() {
        let ceiling = settings.max.get(whole.name).map(|quota| (PartKind::Ceiling, *quota));
        let reserve = settings.reserve.get(whole.name).map(|quota| (PartKind::Reserve, *quota));
        let proportions = settings.reserve.iter().filter_map(|(name, quota)| {
            Some(scale(
                whole.spec.rule.quota(),
                *quota,
                resource.spec.limits.get(name)?.rule.quota(),
            ))
        });
        let reserve = reserve.or_else(|| Some((PartKind::Proportion, proportions.max()?.max(1))));
        for (kind, quota) in ceiling.into_iter().chain(reserve) {
            let spec = part::spec_of(whole.spec, quota, resource.spec.feedback);
            let is_same = |part: &&Part| {
                part.counter.id == whole.counter.id
                    && part.is_ceiling() == (kind == PartKind::Ceiling)
            };
            let mut part = known.iter().find(is_same).cloned().unwrap_or_else(|| {
                let counter = Counter::new(whole.counter.id, &spec, now, |_| HeldCost(0));
                Part::new(kind, spec.rule, Counter { epoch, ..counter }, whole.counter.epoch)
            });
            part.follow(kind, &spec, whole.counter, held(&spec.cost), now, level);
            parts.push(part);
        }
    }
    parts.shrink_to_fit();
    parts
}
