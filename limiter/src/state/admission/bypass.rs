//! Lets a request with `try_in_outage` reach a provider that is [down](crate::state::feedback::outage).
//!
//! For example, an outage has paused a resource for a minute, and a batch with timeouts waits. A chat is
//! granted at once all the same. It gets the provider's 529, and its program falls back to another model.
//!
//! # Invariants
//!
//! - A bypass ignores only the pace, the pause that overloads have caused, and the waiters without the flag.
//! - The lease of a pool does not bypass a queue while another of its resources is healthier.

use crate::caps;
use crate::limit::{Fit, Limit};
use crate::model::feedback::PauseView;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::feedback::outage::Health;
use crate::state::feedback::pause::fit_after;
use crate::state::lease::LeaseRecord;
use crate::state::resource::{Resource, ResourceRecord, ResourceRef};

impl ResourceRecord {
    /// The end of the pauses that neither a bypass nor the end of an outage can shorten.
    pub(crate) fn firm_pause_fit(&self) -> Fit {
        let pause = self.pause.as_ref().filter(|_| self.outage_detector().is_some());
        pause.map_or(self.pause_fit(), |pause| fit_after(pause.firm_until()))
    }

    /// Returns true if there is an outage, and the request does not wait for its end.
    pub(crate) fn is_bypassed_by(&self, request: Request<'_>) -> bool {
        request.tries_in_outage && self.health() == Health::Down
    }

    /// The pause that holds a request back at `now`, if any.
    pub(crate) fn paused_for(&self, request: Request<'_>, now: LogTime) -> Option<PauseView> {
        let pause = self.pause.as_ref()?;
        let until = if self.is_bypassed_by(request) { pause.firm_until() } else { pause.until() };
        pause.view_until(until, now)
    }
}

impl Resource {
    /// The first waiters with the flag, one for each priority and lane.
    fn flagged_heads(&self) -> impl Iterator<Item = (u8, LeaseSeq)> {
        self.live.queue.flagged.iter().flat_map(|flagged| flagged.heads())
    }
}

impl State {
    /// The time at which a load fits a limit as it is configured, beside the reserves of other lanes.
    pub(crate) fn configured_fit(
        &self,
        resource: ResourceRef<'_>,
        limit: &Limit<'_>,
        request: Request<'_>,
        from: LogTime,
    ) -> Fit {
        let reserves = self.other_reserves(resource, limit, request.lane);
        limit.configured_fit(limit.needed(request.load, self.level()), &reserves, from)
    }

    /// The time from which a request may bypass the queue, apart from the waiters that may too.
    fn bypass_fit(&self, resource: ResourceRef<'_>, request: Request<'_>, from: LogTime) -> Fit {
        let Some(detector) = resource.outage_detector() else { return Fit::OnRelease };
        let ceilings =
            self.lane(resource.id, request.lane).map(|lane| match resource.is_stale(lane) {
                // The ceilings of a lane that has yet to follow a change are unknown.
                true => Fit::OnRelease,
                false => resource.ceiling_fit(
                    &resource.parts(lane, from, self.level()),
                    request.load,
                    false,
                ),
            });
        let limits = resource.limits().map(|it| self.configured_fit(resource, &it, request, from));
        limits.chain(ceilings).fold(detector.next_bypass().max(resource.firm_pause_fit()), Ord::max)
    }

    /// Returns true if a new request may bypass the queue at once.
    pub(crate) fn may_bypass(
        &self,
        resource: ResourceRef<'_>,
        request: Request<'_>,
        members: &[ResourceId],
        now: LogTime,
    ) -> bool {
        request.tries_in_outage
            && resource.outage_detector().is_some()
            && resource.flagged_heads().next().is_none_or(|(first, _)| request.priority < first)
            && !self.has_healthier(&resource, members, None, now)
            && self.bypass_fit(resource, request, now).is_by(now)
    }

    /// Returns true if the provider of one of some resources is less likely to be down. Those that an
    /// operator has paused do not count, and neither do those that a waiter has avoided.
    pub(crate) fn has_healthier(
        &self,
        resource: &Resource,
        members: &[ResourceId],
        waiter: Option<&LeaseRecord>,
        now: LogTime,
    ) -> bool {
        members.iter().filter_map(|id| self.records.resources.get(*id)).any(|member| {
            member.health() < resource.health()
                && member.pause.as_ref().is_none_or(|pause| pause.manual_until <= now)
                && waiter.is_none_or(|waiter| waiter.tries_in(&member.name))
        })
    }

    /// The waiters that may be the next to bypass the queue, in order, and the time at which each fits.
    /// Only a lane with ceilings can be passed over.
    pub(crate) fn bypassers<'a>(
        &'a self,
        resource: ResourceRef<'a>,
        from: LogTime,
    ) -> impl Iterator<Item = (LeaseSeq, Fit)> {
        let most = if resource.outage_detector().is_some() { caps::BYPASS_LANES_MAX } else { 0 };
        let mut may_pass_over = true;
        resource.resource.flagged_heads().take(most).map_while(move |(_, seq)| {
            let lease = self.records.leases.get(seq).filter(|_| may_pass_over)?;
            may_pass_over = !resource.spec.lane(lease.lane()).max.is_empty();
            let load = lease.load_in(&resource.spec);
            let fit = match resource.impossible_in(lease.lane(), &load) {
                Some(_) => Fit::OnRelease,
                None => self.bypass_fit(resource, lease.request_with(seq, &load), from),
            };
            Some((seq, fit))
        })
    }

    /// The waiter that may bypass the queue now, if any.
    pub(crate) fn next_bypasser(
        &self,
        resource: ResourceRef<'_>,
        now: LogTime,
    ) -> Option<LeaseSeq> {
        self.bypassers(resource, now).find(|(_, fit)| fit.is_by(now)).map(|(seq, _)| seq)
    }
}
