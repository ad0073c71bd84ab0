//! Wait estimates, and the margin for late delivery.

use crate::caps;
use crate::collections::queue::Sum;
use crate::limit::{Fit, Limit};
use crate::model::ids::LeaseSeq;
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::name::LimitName;
use crate::model::outcome::Blocked;
use crate::model::spec::{Cost, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::lanes::Lane;
use crate::state::lease::LeaseRecord;
use crate::state::resource::{Resource, ResourceRef};

impl State {
    /// The reasons why a request cannot be granted now, in the form that a refusal may have at the
    /// group's level.
    pub(crate) fn blocked(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        now: LogTime,
    ) -> Blocked {
        let mut blocked = self.obstacles(resource, request, now);
        if !self.level().names_all_causes() {
            (blocked.pause, blocked.is_behind_deferred, blocked.is_reserved) = (None, false, false);
        }
        Blocked { retry_after_ms: self.estimate_ms(resource, request, now), ..blocked }
    }

    /// The reasons why a request cannot be granted now, without an estimate.
    pub(crate) fn obstacles(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        now: LogTime,
    ) -> Blocked {
        let (limits, ceilings) = self.exhausted(resource, request, now);
        let is_reserved = !resource.spec.lanes.is_empty()
            && resource.limits().any(|limit| {
                limits.contains(limit.name)
                    && limit.fits(limit.needed(request.load, self.level()), now)
            });
        let mut violated: Vec<_> = limits.into_iter().map(Some).collect();
        if violated.is_empty() && ceilings.is_empty() {
            violated.push(None);
        }
        let own_deferred = self.lane_in(resource, request).and_then(|lane| lane.deferred.first());
        let mut deferred = resource.first_deferred().into_iter().chain(own_deferred.copied());
        Blocked {
            violated,
            ceilings,
            pause: resource.paused_for(request, now).map(|pause| pause.cause),
            is_behind_deferred: deferred.any(|seq| seq != request.seq),
            is_reserved,
            retry_after_ms: 0,
        }
    }

    /// The limits and the ceilings that a request does not fit now.
    pub(crate) fn exhausted(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        now: LogTime,
    ) -> (Vec<LimitName>, Vec<LimitName>) {
        let fits = |limit: &Limit<'_>| limit.fits(limit.needed(request.load, self.level()), now);
        let limits = resource.limits().filter(|limit| {
            !fits(limit) || !self.limit_fit(resource, limit, request, now).is_by(now)
        });
        let lane = self.lane_in(resource, request);
        let parts = lane.map(|lane| resource.parts(lane, now, self.level())).unwrap_or_default();
        let name = |limit: Limit<'_>, _| (!fits(&limit)).then(|| limit.name.clone());
        let ceilings = resource.map_parts(&parts, true, name).flatten();
        (limits.map(|limit| limit.name.clone()).collect(), ceilings.collect())
    }

    fn lane_in(&self, resource: ResourceRef<'_>, request: Request<'_>) -> Option<&Lane> {
        resource.live.lanes.as_ref().and_then(|_| self.lane(resource.id, request.lane))
    }

    /// The waiters that will be granted before a request. In a bypass, they are at most the others that
    /// have its flag.
    pub(crate) fn ahead(&self, resource: ResourceRef<'_>, request: Request<'_>) -> Sum {
        let all = self.ahead_in_turn(resource, request);
        if !resource.is_bypassed_by(request) {
            return all;
        }
        let flagged = resource.live.queue.flagged.as_ref().map_or(0, |flagged| flagged.len());
        let count = flagged.saturating_sub((request.seq != LeaseSeq::NEW).into()).min(all.count);
        Sum { count, load: all.load / u128::from(all.count.max(1)) * u128::from(count) }
    }

    /// The waiters whose turn comes before that of a request. With lanes this is an estimate, in which
    /// every other lane has weight 1 and gets its share for as long as the request's own is served.
    fn ahead_in_turn(&self, resource: ResourceRef<'_>, request: Request<'_>) -> Sum {
        let (queue, Request { priority, seq, .. }) = (&resource.live.queue, request);
        let Some(order) = &resource.live.lanes else { return queue.ahead(priority, seq) };
        let lane = self.lane(resource.id, request.lane);
        let own = |seq| lane.map(|lane| lane.queue.before(priority, seq)).unwrap_or_default();
        let higher = queue.ahead(priority, LeaseSeq::FIRST);
        let rivals = queue.ahead(priority, LeaseSeq::NEW).minus(higher).minus(own(LeaseSeq::NEW));

        let is_ready = lane.is_some_and(|lane| lane.queue.waiting() > 0 && !lane.is_blocked);
        let lanes = order.ready.len().saturating_sub(is_ready.into()) as u64;
        let weight = resource.spec.lane(request.lane).weight.max(1);
        let count = match Self::head(&resource) == Some(seq) {
            true => 0,
            false => ((own(seq).count + 1) * lanes).div_ceil(weight).min(rivals.count),
        };
        let load = rivals.load * u128::from(count) / u128::from(rivals.count.max(1));
        higher.plus(own(seq)).plus(Sum { count, load })
    }

    /// The time until the reset of the fixed windows that a request does not fit beside the reserves.
    fn reset_ms(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        now: LogTime,
    ) -> Option<u64> {
        let resets = resource.limits().filter_map(|limit| {
            let (_, ends_at) = limit.counter.period()?;
            let fit = self.limit_fit(resource, &limit, request, now);
            (fit == Fit::OnRelease && now < ends_at).then(|| ends_at.in_ms(now))
        });
        resets.max()
    }

    /// Estimates the time until a request and everything ahead of it have fit. At least 1 ms.
    pub(crate) fn estimate_ms(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        now: LogTime,
    ) -> u64 {
        let (queue, level) = (&resource.live.queue, self.level());
        let Request { load, priority, seq, .. } = request;
        let is_bypass = resource.is_bypassed_by(request);
        let fits_ms = |limit: Limit<'_>, ahead: Sum| {
            let cost_ahead = match &limit.spec.cost {
                Cost::One => u128::from(ahead.count),
                Cost::Dimension(name) if resource.live.lanes.is_some() || is_bypass => {
                    let units = queue.dimensions.get(name).map_or(0, |queue| queue.total().load);
                    units * u128::from(ahead.count) / u128::from(queue.total().count.max(1))
                }
                // Level 1 stores its estimates, so it must go on summing all dimensions.
                Cost::Dimension(name) if level.keeps_no_estimates() => {
                    queue.dimensions.get(name).map_or(0, |queue| queue.ahead(priority, seq).load)
                }
                Cost::Load | Cost::Dimension(_) => ahead.load,
            };
            let needed = cost_ahead.saturating_add(u128::from(limit.needed(load, level)));
            let fits_us = match is_bypass {
                true => limit.configured_in_us(needed, now),
                false => limit.fits_in_us(needed, ahead.count, now),
            };
            fits_us.map_or(caps::RETRY_AFTER_CONCURRENCY_MS, |us| us.div_ceil(1000))
        };

        let ahead = self.ahead(resource, request);
        let paused_ms = resource.paused_for(request, now).map_or(1, |pause| pause.retry_after_ms());
        let mut estimate_ms =
            resource.limits().map(|limit| fits_ms(limit, ahead)).fold(1, u64::max);
        if is_bypass {
            let lane = self.lane_in(resource, request);
            let parts = lane.map(|lane| resource.parts(lane, now, level)).unwrap_or_default();
            let ceilings = resource.map_parts(&parts, true, |it, _| fits_ms(it, Sum::default()));
            return ceilings.fold(estimate_ms.max(paused_ms), u64::max).min(caps::DURATION_MS_MAX);
        }
        if let Some(lane) = self.lane_in(resource, request) {
            let (parts, own) =
                (resource.parts(lane, now, self.level()), lane.queue.before(priority, seq));
            let in_ms = |fit: Fit| fit.time().map(|at| at.in_ms(now).max(1));
            let shared_ms = in_ms(self.shared_fit(resource, request, now));
            let shared_ms = shared_ms.or_else(|| self.reset_ms(resource, request, now));
            estimate_ms = estimate_ms.max(shared_ms.unwrap_or(caps::RETRY_AFTER_CONCURRENCY_MS));
            if own.count == 0 {
                let reserved_ms = in_ms(self.reserved_fit(resource, lane, request, now));
                estimate_ms = estimate_ms.min(reserved_ms.unwrap_or(u64::MAX));
            }
            let ceilings = resource.map_parts(&parts, true, |limit, _| fits_ms(limit, own));
            estimate_ms = ceilings.fold(estimate_ms, u64::max);
        }
        let own_deferred = self.lane_in(resource, request).and_then(|lane| lane.deferred.first());
        for seq in resource.first_deferred().iter().chain(own_deferred) {
            let recharge_ms = self.recharge_at(*seq, now).map(|at| at.in_ms(now));
            estimate_ms = estimate_ms.max(recharge_ms.unwrap_or(caps::RETRY_AFTER_CONCURRENCY_MS));
        }
        estimate_ms.max(paused_ms).min(caps::DURATION_MS_MAX)
    }
}

/// The age beyond which a held lease must be recharged before it is delivered; `None` if never.
pub(crate) fn late_after_ms(resource: &Resource, lease: &LeaseRecord, level: Level) -> Option<u64> {
    let may_be_late = level.recharges_late_grants() && lease.recharges() < caps::RECHARGES_MAX;
    delivery_margin_ms(&resource.spec, &lease.load).filter(|_| may_be_late)
}

/// The age beyond which a grant of this load is late; `None` if no rate limit is charged.
pub(crate) fn delivery_margin_ms(spec: &ResourceSpec, load: &Load) -> Option<u64> {
    let charged = spec.limits.values().filter(|limit| load.cost(&limit.cost) > 0);
    let window_ms = charged.filter_map(|limit| limit.rule.window_ms()).min()?;
    Some((window_ms / caps::LATE_WINDOW_DIVISOR).max(caps::LATE_MS_MIN))
}
