//! Decides whether the limits of a resource have space for a request, and from when.

use std::borrow::Cow;

use smallvec::SmallVec;

use crate::limit::part::{self, Reserve};
use crate::limit::{Fit, Limit};
use crate::model::ids::LeaseSeq;
use crate::model::lane::LaneAmounts;
use crate::model::load::Load;
use crate::model::name::LaneName;
use crate::model::outcome::Refusal;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::lanes::{LANE_RULES, Lane, map_parts};
use crate::state::resource::{Resource, ResourceRecord, ResourceRef};

impl ResourceRecord {
    /// Returns the refusal for a load that its lane can never be granted.
    pub(crate) fn impossible_in(&self, lane: &LaneName, load: &Load) -> Option<Refusal> {
        let refusal = self.impossible(load);
        if refusal.is_some() || self.spec.lanes.is_empty() {
            return refusal;
        }
        self.limits().find_map(|limit| {
            let rule = limit.spec.rule;
            let (mut capacity, mut quota) = (rule.capacity(), rule.quota());
            for (_, reserve) in self.reserves_beside(lane, &limit) {
                capacity = capacity.saturating_sub(part::capacity_of(rule, reserve));
                quota = quota.saturating_sub(reserve);
            }
            if limit.spec.overdraft && capacity > 0 {
                capacity = capacity.max(quota);
            }
            if let Some(max) = self.spec.lane(lane).max.get(limit.name) {
                capacity =
                    capacity.min(part::spec_of(limit.spec, *max, self.spec.feedback).max_cost());
            }
            let cost = limit.cost(load);
            let is_too_large = cost.max(limit.needed(load, LANE_RULES)) > capacity;
            let limit = limit.name.clone();
            is_too_large.then_some(Refusal::LoadExceedsCapacity { limit, cost, capacity })
        })
    }

    /// Scales the reserves of a lane to the paces of their limits.
    fn paced<'a>(&self, reserve: &'a LaneAmounts) -> Cow<'a, LaneAmounts> {
        let mut paced = Cow::Borrowed(reserve);
        for limit in self.limits() {
            let gate = limit.counter.gate.as_ref().filter(|gate| gate.cause().is_some());
            if let (Some(gate), Some(amount)) = (gate, reserve.get(limit.name)) {
                paced.to_mut().insert(limit.name.clone(), gate.scaled(*amount).max(1));
            }
        }
        paced
    }

    /// The reserves of the other lanes in one limit.
    fn reserves_beside<'a>(
        &'a self,
        lane: &'a LaneName,
        limit: &'a Limit<'_>,
    ) -> impl Iterator<Item = (LaneName, u64)> {
        self.spec.lanes.iter().filter_map(move |(key, settings)| {
            let quota = *settings.reserve.get(limit.name)?;
            Some((key.lane().filter(|other| other != lane)?, quota))
        })
    }
}

impl State {
    /// Returns true if a request whose turn it is fits now, whether it is new or has waited.
    pub(crate) fn fits(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        now: LogTime,
    ) -> bool {
        // Without reserves the time of the fit is not needed, which saves a division per limit.
        if resource.spec.lanes.is_empty() {
            resource.fits(request.load, now, self.level())
        } else {
            self.shared_fit(resource, request, now).is_by(now)
        }
    }

    /// The time at which a load fits one limit beside the unused reserves of the other lanes.
    pub(crate) fn limit_fit(
        &self,
        resource: ResourceRef<'_>,
        limit: &Limit<'_>,
        request: Request<'_>,
        from: LogTime,
    ) -> Fit {
        let needed = limit.needed(request.load, self.level());
        if resource.spec.lanes.is_empty() {
            return limit.fit(needed);
        }
        let reserve = |(other, quota): (LaneName, u64)| {
            let nth = resource.spec.lane(&other).reserve.keys().position(|name| name == limit.name);
            let counter = self.lane(resource.id, &other).and_then(|lane| lane.reserves.get(nth?));
            Reserve { quota, counter }
        };
        let reserves: SmallVec<[_; 4]> =
            resource.reserves_beside(request.lane, limit).map(reserve).collect();
        limit.fit_beside(&reserves, needed, from)
    }

    /// The time at which a request fits when it is its turn. Ceilings are not considered.
    pub(crate) fn shared_fit(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        from: LogTime,
    ) -> Fit {
        let fits = resource.limits().map(|limit| self.limit_fit(resource, &limit, request, from));
        fits.fold(resource.pause_fit(), Ord::max)
    }

    /// The time at which a request fits out of turn, on its lane's reserve.
    pub(crate) fn reserved_fit(
        &self,
        resource: &Resource,
        lane: &Lane,
        request: Request<'_>,
        from: LogTime,
    ) -> Fit {
        let (load, reserve) = (request.load, &resource.spec.lane(&lane.name).reserve);
        if reserve.is_empty() {
            return Fit::OnRelease;
        }
        let paced = resource.paced(reserve);
        let own = map_parts(&resource.spec, &paced, &lane.reserves, |part| {
            let is_possible = part.cost(load) <= part.spec.max_cost();
            if is_possible { part.fit(part.needed(load, LANE_RULES)) } else { Fit::OnRelease }
        });
        let limits = resource.limits().map(|limit| match reserve.contains_key(limit.name) {
            true => limit.fit_reserved(limit.needed(load, LANE_RULES), limit.cost(load)),
            false => self.limit_fit(resource.with_id(lane.resource), &limit, request, from),
        });
        own.chain(limits).fold(resource.pause_fit(), Ord::max)
    }

    /// The time at which a deferred lease can be recharged, within its lane's ceilings and beside
    /// the reserves of other lanes. It holds its slots already, and does not wait at all if the
    /// limits have become too small for it.
    pub(crate) fn recharge_at(&self, seq: LeaseSeq, from: LogTime) -> Option<LogTime> {
        let lease = self.records.leases.get(seq)?;
        let (id, load) = (lease.resource, &lease.load);
        let resource = self.records.resources.get(id)?.with_id(id);
        if resource.impossible_in(lease.lane(), load).is_some() {
            return Some(LogTime(0));
        }
        let rates = resource.limits().filter(|limit| limit.spec.rule.is_rate());
        let request = lease.request_with(seq, load);
        let limits = rates.map(|limit| self.limit_fit(resource, &limit, request, from));
        let ceilings = self.lane(resource.id, lease.lane()).into_iter().flat_map(|lane| {
            let max = &resource.spec.lane(&lane.name).max;
            map_parts(&resource.spec, max, &lane.ceilings, |part| {
                part.spec.rule.is_rate().then(|| part.fit(part.needed(load, LANE_RULES)))
            })
        });
        limits.chain(ceilings.flatten()).fold(resource.pause_fit(), Ord::max).time()
    }
}
