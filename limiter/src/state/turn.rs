//! Decides which waiter of a resource goes next, and when a load fits its lane's share.

use std::borrow::Cow;

use smallvec::SmallVec;

use crate::collections::lane_order::{Listing, Turn};
use crate::limit::part::{self, Reserve};
use crate::limit::{Fit, Limit};
use crate::model::lane::LaneAmounts;
use crate::model::load::Load;
use crate::model::name::LaneName;
use crate::model::outcome::Refusal;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lane::{LANE_RULES, Lane, map_parts, virtual_cost};
use crate::state::request::Request;
use crate::state::resource::{Resource, ResourceRecord};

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
    /// The time at which a load fits one limit beside the unused reserves of the other lanes.
    pub(crate) fn limit_fit(
        &self,
        (id, resource): (u64, &Resource),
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
            let counter = self.lane(id, &other).and_then(|lane| lane.reserves.get(nth?));
            Reserve { quota, counter }
        };
        let reserves: SmallVec<[_; 4]> =
            resource.reserves_beside(request.lane, limit).map(reserve).collect();
        limit.fit_beside(&reserves, needed, from)
    }

    /// The time at which a request fits when it is its turn. Ceilings are not considered.
    pub(crate) fn shared_fit(
        &self,
        (id, resource): (u64, &Resource),
        request: Request<'_>,
        from: LogTime,
    ) -> Fit {
        let fits =
            resource.limits().map(|limit| self.limit_fit((id, resource), &limit, request, from));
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
            false => self.limit_fit((lane.resource, resource), &limit, request, from),
        });
        own.chain(limits).fold(resource.pause_fit(), Ord::max)
    }

    /// The time at which a deferred lease can be recharged, within its lane's ceilings and beside
    /// the reserves of other lanes. It holds its slots already, and does not wait at all if the
    /// limits have become too small for it.
    pub(crate) fn recharge_at(&self, seq: u64, from: LogTime) -> Option<LogTime> {
        let lease = self.records.leases.get(seq)?;
        let (id, load) = (lease.resource, &lease.load);
        let resource = self.records.resources.get(id)?;
        if resource.impossible_in(lease.lane(), load).is_some() {
            return Some(LogTime(0));
        }
        let rates = resource.limits().filter(|limit| limit.spec.rule.is_rate());
        let request = lease.request_with(seq, load);
        let limits = rates.map(|limit| self.limit_fit((id, resource), &limit, request, from));
        let ceilings = self.lane(id, lease.lane()).into_iter().flat_map(|lane| {
            let max = &resource.spec.lane(&lane.name).max;
            map_parts(&resource.spec, max, &lane.ceilings, |part| {
                part.spec.rule.is_rate().then(|| part.fit(part.needed(load, LANE_RULES)))
            })
        });
        limits.chain(ceilings.flatten()).fold(resource.pause_fit(), Ord::max).time()
    }

    /// The turn of a request that is, or would be, the first of its lane, and whether it is next.
    pub(crate) fn turn_of(resource: &Resource, lane: &Lane, request: Request<'_>) -> (Turn, bool) {
        let Request { priority, seq, .. } = request;
        let start = resource.lane_clock().map_or(0, |clock| lane.start(clock, priority));
        let cost = virtual_cost(request.load.total(), resource.spec.lane(&lane.name).weight);
        let turn = Turn { priority, finish: start.saturating_add(cost), seq };
        let first = resource.live.lanes.as_ref().and_then(|order| order.first());
        (turn, first.is_none_or(|first| turn <= first))
    }

    /// Returns true if a new request can be granted at once.
    pub(crate) fn admits(
        &self,
        id: u64,
        resource: &Resource,
        request: Request<'_>,
        now: LogTime,
    ) -> bool {
        if !resource.live.deferred.is_empty() {
            return false;
        }
        if resource.live.lanes.is_none() {
            return !resource.live.queue.blocks(request.priority)
                && resource.fits(request.load, now, self.level());
        }
        let Some(lane) = self.lane(id, request.lane) else { return false };
        let is_next = || Self::turn_of(resource, lane, request).1;
        lane.queue.head().is_none_or(|(first, _)| request.priority < first)
            && lane.ceiling_fit(&resource.spec, request.load).is_by(now)
            && (self.reserved_fit(resource, lane, request, now).is_by(now)
                || (is_next() && self.shared_fit((id, resource), request, now).is_by(now)))
    }

    /// The waiter whose turn it is.
    pub(crate) fn head(resource: &Resource) -> Option<u64> {
        match &resource.live.lanes {
            Some(order) => order.first().map(|turn| turn.seq),
            None => resource.live.queue.head(),
        }
    }

    /// The time at which the waiter whose turn it is fits.
    pub(crate) fn head_fit(&self, id: u64, resource: &Resource, from: LogTime) -> Option<Fit> {
        let seq = Self::head(resource)?;
        let lease = self.records.leases.get(seq)?;
        let load = lease.load_in(&resource.spec);
        Some(self.shared_fit((id, resource), lease.request_with(seq, &load), from))
    }

    /// The first waiter of each lane with a reserve, and the time at which it fits out of turn.
    pub(crate) fn reserved_heads<'a>(
        &'a self,
        id: u64,
        resource: &'a Resource,
        from: LogTime,
    ) -> impl Iterator<Item = (u64, Fit)> {
        let reserving = resource.spec.lanes.iter().filter(|(_, lane)| !lane.reserve.is_empty());
        reserving.filter_map(move |(key, _)| {
            let lane = self.lane(id, &key.lane()?)?;
            let Listing::Ready(Turn { seq, .. }) = lane.listing else { return None };
            let lease = self.records.leases.get(seq)?;
            let load = lease.load_in(&resource.spec);
            Some((seq, self.reserved_fit(resource, lane, lease.request_with(seq, &load), from)))
        })
    }

    /// The waiter to grant next, and whether it fits now. Reserves go before `head`, oldest first.
    pub(crate) fn next_waiter(
        &self,
        (id, resource): (u64, &Resource),
        head: u64,
        now: LogTime,
    ) -> Option<(u64, bool)> {
        if !resource.live.deferred.is_empty() {
            return None;
        }
        let reserved = self.reserved_heads(id, resource, now).filter(|(_, fit)| fit.is_by(now));
        let reserved = reserved.map(|(seq, _)| seq).min();
        let seq = reserved.unwrap_or(head);
        let lease = self.records.leases.get(seq)?;
        let load = lease.load_in(&resource.spec);
        let fits = if resource.spec.lanes.is_empty() {
            resource.fits(&load, now, self.level())
        } else {
            reserved.is_some() || self.head_fit(id, resource, now)?.is_by(now)
        };
        Some((seq, fits && resource.impossible_in(lease.lane(), &load).is_none()))
    }
}
