//! Decides which request of a resource goes next.

use crate::collections::lane_order::{Listing, Turn};
use crate::limit::Fit;
use crate::model::ids::LeaseSeq;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::lanes::{Lane, virtual_cost};
use crate::state::resource::{Resource, ResourceRef};

impl State {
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
        resource: ResourceRef<'_>,
        request: Request<'_>,
        now: LogTime,
    ) -> bool {
        if !resource.live.deferred.is_empty() {
            return false;
        }
        if resource.live.lanes.is_none() {
            return !resource.live.queue.blocks(request.priority)
                && self.fits(resource, request, now);
        }
        let Some(lane) = self.lane(resource.id, request.lane) else { return false };
        let is_next = || Self::turn_of(&resource, lane, request).1;
        lane.queue.head().is_none_or(|(first, _)| request.priority < first)
            && lane.ceiling_fit(&resource.spec, request.load).is_by(now)
            && (self.reserved_fit(&resource, lane, request, now).is_by(now)
                || (is_next() && self.fits(resource, request, now)))
    }

    /// The waiter whose turn it is.
    pub(crate) fn head(resource: &Resource) -> Option<LeaseSeq> {
        match &resource.live.lanes {
            Some(order) => order.first().map(|turn| turn.seq),
            None => resource.live.queue.head(),
        }
    }

    /// The time at which the waiter whose turn it is fits.
    pub(crate) fn head_fit(&self, resource: ResourceRef<'_>, from: LogTime) -> Option<Fit> {
        let seq = Self::head(&resource)?;
        let lease = self.records.leases.get(seq)?;
        let load = lease.load_in(&resource.spec);
        Some(self.shared_fit(resource, lease.request_with(seq, &load), from))
    }

    /// The first waiter of each lane with a reserve, and the time at which it fits out of turn.
    pub(crate) fn reserved_heads<'a>(
        &'a self,
        resource: ResourceRef<'a>,
        from: LogTime,
    ) -> impl Iterator<Item = (LeaseSeq, Fit)> {
        let reserving =
            resource.resource.spec.lanes.iter().filter(|(_, lane)| !lane.reserve.is_empty());
        reserving.filter_map(move |(key, _)| {
            let lane = self.lane(resource.id, &key.lane()?)?;
            let Listing::Ready(Turn { seq, .. }) = lane.listing else { return None };
            let lease = self.records.leases.get(seq)?;
            let load = lease.load_in(&resource.spec);
            Some((seq, self.reserved_fit(&resource, lane, lease.request_with(seq, &load), from)))
        })
    }

    /// The waiter to grant next, and whether it fits now. Reserves go before `head`, oldest first.
    pub(crate) fn next_waiter(
        &self,
        resource: ResourceRef<'_>,
        head: LeaseSeq,
        now: LogTime,
    ) -> Option<(LeaseSeq, bool)> {
        if !resource.live.deferred.is_empty() {
            return None;
        }
        let reserved = self.reserved_heads(resource, now).filter(|(_, fit)| fit.is_by(now));
        let reserved = reserved.map(|(seq, _)| seq).min();
        let seq = reserved.unwrap_or(head);
        let lease = self.records.leases.get(seq)?;
        let load = lease.load_in(&resource.spec);
        let fits = reserved.is_some() || self.fits(resource, lease.request_with(seq, &load), now);
        Some((seq, fits && resource.impossible_in(lease.lane(), &load).is_none()))
    }
}
