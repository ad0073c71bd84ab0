//! Decides whether the limits of a resource have space for a request, and from when.

use smallvec::SmallVec;

use crate::limit::part::{self, Reserve};
use crate::limit::withheld::Withheld;
use crate::limit::{Fit, Limit};
use crate::model::ids::LeaseSeq;
use crate::model::level::Level;
use crate::model::load::Load;
use crate::model::name::LaneName;
use crate::model::outcome::Refusal;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::lanes::{LANE_RULES, Lane};
use crate::state::resource::{Resource, ResourceRef};

impl Resource {
    /// Returns the refusal for a new or waiting request that no wait can help.
    pub(crate) fn never_admits(
        &self,
        lane: &LaneName,
        load: &Load,
        level: Level,
    ) -> Option<Refusal> {
        self.impossible_in(lane, load).or_else(|| self.spec.uncounted(load, level))
    }

    /// Returns the refusal for a load that its lane can never be granted.
    pub(crate) fn impossible_in(&self, lane: &LaneName, load: &Load) -> Option<Refusal> {
        let refusal = self.impossible(load);
        if refusal.is_some() || self.spec.lanes.is_empty() {
            return refusal;
        }
        let settings = self.spec.lane(lane);
        self.limits().find_map(|limit| {
            let (rule, (quotas, capacities)) = (limit.spec.rule, self.reserved_in(&limit));
            let own = settings.reserve.get(limit.name).copied().unwrap_or(0);
            let quota = rule.quota().saturating_sub(quotas.saturating_sub(own));
            let withheld = capacities.saturating_sub(part::capacity_of(rule, own));
            let mut capacity = rule.capacity().saturating_sub(withheld);
            // A metered limit admits only its quota in a window, whatever its burst.
            if quota == 0 && self.spec.feedback.meters(rule.window_ms()) {
                capacity = 0;
            }
            if limit.spec.overdraft && capacity > 0 {
                capacity = capacity.max(quota);
            }
            if let Some(max) = settings.max.get(limit.name) {
                capacity =
                    capacity.min(part::spec_of(limit.spec, *max, self.spec.feedback).max_cost());
            }
            let cost = limit.cost(load);
            let is_too_large = cost.max(limit.needed(load, LANE_RULES)) > capacity;
            let limit = limit.name.clone();
            is_too_large.then_some(Refusal::LoadExceedsCapacity { limit, cost, capacity })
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
        // Without reserves or a loan the time of the fit is not needed, which saves a division per limit.
        if resource.spec.lanes.is_empty() {
            let fits = resource.fits(request.load, now, self.level());
            if fits || !resource.spec.feedback.adaptive {
                return fits;
            }
        }
        self.shared_fit(resource, request, now).is_by(now)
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
        let Some(reserves) = resource.reserves() else {
            let is_plain = resource.spec.lanes.is_empty() || resource.keeps_reserve_sums();
            return if is_plain {
                limit.fit_with(needed, resource.loan(limit, request))
            } else {
                self.search_fit(resource, limit, request, from)
            };
        };
        let Some(sums) = reserves.of_limit(limit.counter.id).filter(|sums| sums.quota > 0) else {
            return limit.fit(needed);
        };
        let own = reserves.position(request.lane);
        let own_quota = own.and_then(|_| resource.spec.lane(request.lane).reserve.get(limit.name));
        if needed == 0 || own_quota == Some(&sums.quota) {
            return limit.fit(needed);
        }
        limit.fit_beside(needed, limit.reserve_base(|| sums.quota), |whole| {
            let fit = |withheld: &Withheld| withheld.fit(whole, own, needed, limit.reserved, from);
            let known =
                sums.withheld.iter().find(|sum| (sum.rule, sum.base) == (whole.rule, whole.base));
            // The sums follow a new pace only when the resource is advanced.
            known.map_or_else(
                || fit(&self.sum_withheld(resource, &reserves.lanes, limit, whole)),
                fit,
            )
        })
    }

    /// The reserves in a limit, apart from that of one lane.
    pub(super) fn other_reserves(
        &self,
        resource: ResourceRef<'_>,
        limit: &Limit<'_>,
        own: &LaneName,
    ) -> SmallVec<[Reserve<'_>; 4]> {
        let others = resource.spec.lanes.iter().filter_map(|(key, settings)| {
            let quota = *settings.reserve.get(limit.name)?;
            let lane = self.lane(resource.id, &key.lane().filter(|other| other != own)?);
            Some(Reserve {
                quota,
                counter: lane.and_then(|lane| lane.reserve_in(limit.counter.id)),
            })
        });
        others.collect()
    }

    /// Like [`State::limit_fit`], without the sums that level 5 keeps. O(reserves) for each step.
    pub(crate) fn search_fit(
        &self,
        resource: ResourceRef<'_>,
        limit: &Limit<'_>,
        request: Request<'_>,
        from: LogTime,
    ) -> Fit {
        let reserves = self.other_reserves(resource, limit, request.lane);
        let needed = limit.needed(request.load, self.level());
        if reserves.is_empty() || needed == 0 {
            return limit.fit_with(needed, resource.loan(limit, request));
        }
        let base = resource.reserve_base(limit);
        limit
            .fit_beside(needed, base, |whole| whole.search(&reserves, needed, limit.reserved, from))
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
        resource: ResourceRef<'_>,
        lane: &Lane,
        request: Request<'_>,
        from: LogTime,
    ) -> Fit {
        let (load, parts) = (request.load, resource.parts(lane, from, self.level()));
        let own = resource.own_reserve_fit(&parts, load);
        if own == Fit::OnRelease {
            return own;
        }
        let limits = resource.limits().map(|limit| match lane.reserve_in(limit.counter.id) {
            Some(_) => limit.fit_reserved(limit.needed(load, LANE_RULES), limit.cost(load)),
            None => self.limit_fit(resource, &limit, request, from),
        });
        limits.fold(own.max(resource.pause_fit()), Ord::max)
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
        let is_bypass = request.tries_in_outage && resource.outage_detector().is_some();
        let limits = rates.map(|limit| match is_bypass {
            true => self.configured_fit(resource, &limit, request, from),
            false => self.limit_fit(resource, &limit, request, from),
        });
        let pause = if is_bypass { resource.firm_pause_fit() } else { resource.pause_fit() };
        let lane = self.lane(resource.id, lease.lane());
        let ceilings = lane.map(|lane| {
            resource.ceiling_fit(&resource.parts(lane, from, self.level()), load, true)
        });
        limits.chain(ceilings).fold(pause, Ord::max).time()
    }
}
