//! Keeps the sums over a resource's reserves in step with its lanes and its paces.

use crate::collections::lanes::order::Listing;
use crate::collections::lanes::reserves::{LimitReserves, ReservedHead, Reserves};
use crate::limit::part::{self, PartKind, Whole};
use crate::limit::withheld::Withheld;
use crate::limit::{Counter, Limit};
use crate::model::ids::{LaneId, ResourceId};
use crate::model::name::LaneName;
use crate::state::State;
use crate::state::lanes::Lane;
use crate::state::resource::{Resource, ResourceRecord, ResourceRef};

impl ResourceRecord {
    /// The sums of the quotas and of the capacities of all reserves in a limit. O(configured lanes).
    pub(crate) fn sum_reserves(&self, limit: &Limit<'_>) -> (u64, u64) {
        let quotas = self.spec.lanes.values().filter_map(|lane| lane.reserve.get(limit.name));
        quotas.fold((0, 0), |(quotas, capacities), quota| {
            (quotas + quota, capacities + part::capacity_of(limit.spec.rule, *quota))
        })
    }
}

impl Resource {
    /// Returns true if [`Resource::reserves`] has the sums over all reserves that the spec defines.
    pub(crate) fn keeps_reserve_sums(&self) -> bool {
        self.lane_clock().is_some() && !self.has_level_4_lanes()
    }

    pub(crate) fn reserves(&self) -> Option<&Reserves> {
        self.live.lanes.as_ref()?.reserves.as_ref()
    }

    /// The sums of the quotas and of the capacities of all reserves in a limit.
    pub(crate) fn reserved_in(&self, limit: &Limit<'_>) -> (u64, u64) {
        match self.reserves().and_then(|reserves| reserves.of_limit(limit.counter.id)) {
            Some(reserves) => (reserves.quota, reserves.capacity),
            None if self.keeps_reserve_sums() => (0, 0),
            None => self.sum_reserves(limit),
        }
    }

    /// Returns true if a limit binds, or may be about to.
    pub(crate) fn is_contended(&self, limit: &Limit<'_>) -> bool {
        let whole = self.limits().find(|whole| whole.counter.id == limit.counter.id);
        self.fairness().zip(whole).is_some_and(|(all, whole)| all.binding.is_close(&whole))
    }

    /// The quota of which the reserves in a limit are parts.
    pub(crate) fn reserve_base(&self, limit: &Limit<'_>) -> u64 {
        limit.reserve_base(|| self.reserved_in(limit).0)
    }
}

impl Lane {
    /// The counter of its reserve in a limit.
    pub fn reserve_in(&self, limit: u32) -> Option<&Counter> {
        let parts = self.standing.iter().flat_map(|standing| &standing.parts);
        let reserves =
            parts.filter(|part| part.kind == PartKind::Reserve).map(|part| &part.counter);
        reserves.chain(&self.reserves).find(|counter| counter.id == limit)
    }
}

impl State {
    /// Sums the reserves that are withheld from one usage of a limit. O(reserves).
    pub(crate) fn sum_withheld(
        &self,
        resource: ResourceRef<'_>,
        lanes: &[(LaneName, Option<ReservedHead>)],
        limit: &Limit<'_>,
        whole: &Whole<'_>,
    ) -> Withheld {
        let quota = |name| resource.spec.lane(name).reserve.get(limit.name).copied().unwrap_or(0);
        let quotas = lanes.iter().map(|(name, _)| quota(name));
        let mut withheld = Withheld::new(whole.rule, whole.base, quotas);
        for (nth, (name, _)) in lanes.iter().enumerate() {
            let lane = self.lane(resource.id, name);
            withheld.set(nth, lane.and_then(|lane| lane.reserve_in(limit.counter.id)));
        }
        withheld
    }

    /// The sums over the reserves of a resource, without its heads. O(reserves).
    pub(crate) fn sum_reserves(&self, resource: ResourceRef<'_>) -> Option<Reserves> {
        let reserving = resource.spec.lanes.iter().filter(|(_, lane)| !lane.reserve.is_empty());
        let mut reserves = Reserves::default();
        reserves.lanes = reserving.filter_map(|(key, _)| Some((key.lane()?, None))).collect();
        if reserves.lanes.is_empty() || !resource.keeps_reserve_sums() {
            return None;
        }
        for limit in resource.limits() {
            let (quota, capacity) = resource.sum_reserves(&limit);
            let wholes = limit.wholes(limit.reserve_base(|| quota)).filter(|_| quota > 0);
            let withheld = |whole| self.sum_withheld(resource, &reserves.lanes, &limit, &whole);
            let (id, pace, withheld) =
                (limit.counter.id, limit.pace(), wholes.map(withheld).collect());
            let is_contended = resource.is_contended(&limit);
            reserves.limits.push(LimitReserves {
                id,
                quota,
                capacity,
                pace,
                is_contended,
                withheld,
            });
        }
        Some(reserves)
    }

    /// Rebuilds the sums, after loading, a change or a reset.
    pub(crate) fn index_reserves(&mut self, id: ResourceId) -> Option<()> {
        let reserves = self.sum_reserves(self.records.resources.get(id)?.with_id(id));
        let names = reserves.iter().flat_map(|reserves| &reserves.lanes);
        let lanes: Vec<_> = names.filter_map(|(name, _)| self.lane_id(id, name)).collect();
        self.records.resources.get_mut(id)?.live.lanes.as_mut()?.reserves = reserves;
        lanes.into_iter().for_each(|lane| _ = self.list_reserved_head(lane));
        Some(())
    }

    /// Rebuilds the sums if a pace has changed, or the limits that are contended. Returns `Some`
    /// in that case.
    pub(crate) fn follow_paces(&mut self, id: ResourceId) -> Option<()> {
        let resource = self.records.resources.get(id)?;
        let is_current = |(limit, sums): (Limit<'_>, &LimitReserves)| {
            let rules = limit.wholes(0).filter(|_| sums.quota > 0).map(|whole| whole.rule);
            (sums.pace, sums.is_contended) == (limit.pace(), resource.is_contended(&limit))
                && rules.eq(sums.withheld.iter().map(|sum| sum.rule))
        };
        let is_current = resource.limits().zip(&resource.reserves()?.limits).all(is_current);
        if is_current { None } else { self.index_reserves(id) }
    }

    /// Updates the sums after the counters of a lane have changed, or the lane has been evicted.
    pub(crate) fn recount_reserves(
        &mut self,
        id: ResourceId,
        name: &LaneName,
        lane: LaneId,
    ) -> Option<()> {
        let reserves =
            self.records.resources.get_mut(id)?.live.lanes.as_mut()?.reserves.as_mut()?;
        let (nth, lane) = (reserves.position(name)?, self.records.lanes.get(lane));
        for LimitReserves { id, withheld, .. } in &mut reserves.limits {
            let counter = lane.and_then(|lane| lane.reserve_in(*id));
            withheld.iter_mut().for_each(|withheld| withheld.set(nth, counter));
        }
        if lane.is_none() {
            reserves.set_head(nth, None);
        }
        Some(())
    }

    /// The first waiter of a lane, if time alone lets it go out of turn.
    pub(crate) fn reserved_head(&self, resource: &Resource, lane: &Lane) -> Option<ReservedHead> {
        let Listing::Ready(turn) = lane.listing else { return None };
        let load = self.records.leases.get(turn.seq)?.load_in(&resource.spec);
        let at = resource.own_reserve_fit(&lane.standing.as_ref()?.parts, &load).time()?;
        let limits = resource.counters.iter().map(|whole| lane.reserve_in(whole.id).is_some());
        let limits = limits.fold(0, |bits, is_reserved| bits << 1 | u32::from(is_reserved));
        Some(ReservedHead { limits, at, seq: turn.seq })
    }

    pub(crate) fn list_reserved_head(&mut self, id: LaneId) -> Option<()> {
        let lane = self.records.lanes.get(id)?;
        let resource = self.records.resources.get(lane.resource)?;
        let (nth, head) =
            (resource.reserves()?.position(&lane.name)?, self.reserved_head(resource, lane));
        let order = self.records.resources.get_mut(lane.resource)?.live.lanes.as_mut()?;
        order.reserves.as_mut().map(|reserves| reserves.set_head(nth, head))
    }
}
