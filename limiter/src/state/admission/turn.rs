//! Decides which request of a resource goes next.

use std::borrow::Cow;

use crate::collections::lanes::order::Turn;
use crate::collections::lanes::reserves::{ReservedHead, Reserves};
use crate::limit::{Fit, Limit};
use crate::model::ids::LeaseSeq;
use crate::model::load::Load;
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::lanes::Lane;
use crate::state::lanes::standing::HeadStride;
use crate::state::lanes::stride::virtual_cost;
use crate::state::resource::{Resource, ResourceRef};

impl Resource {
    /// The deferred lease that goes before all waiters. From level 5, one that its lane's ceilings
    /// hold back delays only that lane.
    pub(crate) fn first_deferred(&self) -> Option<LeaseSeq> {
        let first = self.live.deferred.first()?;
        match self.live.lanes.as_ref().filter(|_| !self.has_level_4_lanes()) {
            Some(order) => order.recharging.keys().next().copied(),
            None => Some(*first),
        }
    }

    /// The stride of a request that is, or would be, the first of its lane; `None` below level 5.
    pub(crate) fn head_stride(&self, lane: &Lane, request: Request<'_>) -> Option<HeadStride> {
        let (standing, fairness) = (lane.standing.as_ref()?, self.fairness()?);
        let seq = request.seq;
        let new = || {
            let (stride, measure) = (self.stride_of(request.load), self.measure());
            HeadStride { seq, stride, measure, ratio: standing.ratio(measure, fairness) }
        };
        Some(standing.head.filter(|head| head.seq == seq).unwrap_or_else(new))
    }
}

impl State {
    /// The turn of a request that is, or would be, the first of its lane, and whether it is next.
    pub(crate) fn turn_of(resource: &Resource, lane: &Lane, request: Request<'_>) -> (Turn, bool) {
        let Request { priority, seq, .. } = request;
        let start = resource.lane_clock().map_or(0, |clock| lane.start(clock, priority));
        let weight = resource.spec.lane(&lane.name).weight;
        let cost = match resource.head_stride(lane, request) {
            Some(HeadStride { stride, ratio, .. }) => ratio.of(stride) / u128::from(weight.max(1)),
            None => virtual_cost(request.load.total(), weight),
        };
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
        if resource.first_deferred().is_some() {
            return false;
        }
        if resource.live.lanes.is_none() {
            return !resource.live.queue.blocks(request.priority)
                && self.fits(resource, request, now);
        }
        let Some(lane) = self.lane(resource.id, request.lane) else { return false };
        let is_next =
            || Self::turn_of(&resource, lane, request).1 || self.may_overtake(resource, request);
        lane.queue.head().is_none_or(|(first, _)| request.priority < first)
            && lane.deferred.is_empty()
            && resource
                .ceiling_fit(&resource.parts(lane, now, self.level()), request.load, false)
                .is_by(now)
            && (self.reserved_fit(resource, lane, request, now).is_by(now)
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

    /// The waiters that may be the next to go out of turn, and the time at which each fits. With
    /// `is_due`, those that cannot fit at `from` may be left out.
    pub(crate) fn reserved_heads<'a>(
        &'a self,
        resource: ResourceRef<'a>,
        from: LogTime,
        is_due: bool,
    ) -> impl Iterator<Item = (LeaseSeq, Fit)> {
        let sets = resource.resource.reserves().into_iter().flat_map(Reserves::heads);
        let indexed = sets.filter_map(move |heads| {
            let heads = heads.take_while(|head| !is_due || head.at <= from);
            self.first_to_fit(resource, heads, from)
        });
        indexed.chain(self.level_4_reserved_heads(resource, from))
    }

    /// The head that fits first among those of lanes that reserve the same limits, and the time.
    ///
    /// The heads come in the order in which they fit their own reserves. A later one can fit sooner
    /// only if it needs less of some limit, so most need no closer look.
    fn first_to_fit<'a>(
        &'a self,
        resource: ResourceRef<'a>,
        heads: impl Iterator<Item = &'a ReservedHead>,
        from: LogTime,
    ) -> Option<(LeaseSeq, Fit)> {
        let mut first: Option<(LeaseSeq, Fit, Cow<'a, Load>)> = None;
        for head in heads {
            let earliest = Fit::At(head.at.max(from)).max(resource.pause_fit());
            if first.as_ref().is_some_and(|(_, fit, _)| *fit <= earliest) {
                break;
            }
            let lease = self.records.leases.get(head.seq)?;
            let load = lease.load_in(&resource.spec);
            if first.as_ref().is_some_and(|(.., other)| !needs_less(&resource.spec, &load, other)) {
                continue;
            }
            let lane = self.lane(resource.id, lease.lane())?;
            let fit = self.reserved_fit(resource, lane, lease.request_with(head.seq, &load), from);
            if first.as_ref().is_none_or(|(_, other, _)| fit < *other) {
                first = Some((head.seq, fit, load));
            }
        }
        first.map(|(seq, fit, _)| (seq, fit))
    }

    /// The limit that holds back longest the waiter whose turn it is, if any does.
    pub(crate) fn blocker(&self, resource: ResourceRef<'_>, now: LogTime) -> Option<u32> {
        let seq = Self::head(&resource)?;
        let lease = self.records.leases.get(seq)?;
        let load = lease.load_in(&resource.spec);
        let request = lease.request_with(seq, &load);
        let fit =
            |limit: Limit<'_>| (self.limit_fit(resource, &limit, request, now), limit.counter.id);
        let (fit, id) = resource.limits().map(fit).max()?;
        (!fit.is_by(now)).then_some(id)
    }

    /// The waiter to grant next, and whether it fits now. Reserves go before `head`, oldest first.
    pub(crate) fn next_waiter(
        &self,
        resource: ResourceRef<'_>,
        head: LeaseSeq,
        now: LogTime,
    ) -> Option<(LeaseSeq, bool)> {
        if resource.first_deferred().is_some() {
            return None;
        }
        let reserved = self.reserved_heads(resource, now, true).filter(|(_, fit)| fit.is_by(now));
        let reserved = reserved.map(|(seq, _)| seq).min();
        let seq = reserved.unwrap_or(head);
        let lease = self.records.leases.get(seq)?;
        let load = lease.load_in(&resource.spec);
        let fits = reserved.is_some() || self.fits(resource, lease.request_with(seq, &load), now);
        let overtaker = (!fits).then(|| self.overtaker(resource, now)).flatten();
        if let Some((seq, _)) = overtaker.filter(|(_, fit)| fit.is_by(now)) {
            return Some((seq, true));
        }
        Some((seq, fits && resource.impossible_in(lease.lane(), &load).is_none()))
    }
}

/// Returns true if a load needs less of some limit than another load.
fn needs_less(spec: &ResourceSpec, load: &Load, other: &Load) -> bool {
    let need = |load: &Load, cost| (load.cost(cost), load.mentions(cost));
    spec.limits.values().any(|limit| need(load, &limit.cost) < need(other, &limit.cost))
}
