//! Lets an underserved lane pass a batch that has filled the window of a metered limit.
//!
//! After its burst, the next waiter of a batch has the turn for up to a minute. A lane that may
//! [borrow the headroom](crate::limit::consumers) would wait behind it, so it goes out of turn.
//!
//! # Invariants
//!
//! - Only a lane of the same priority that has used clearly less overtakes, so no waiter starves.
//! - A resource with reserves lends nothing. Its bursts recur, and loans would erode the reserves.
//! - Nothing here depends on the present time, so the schedule follows from the records.

use crate::collections::index;
use crate::limit::consumers::{CONSUMERS_MAX, Consumer};
use crate::limit::gate::Gate;
use crate::limit::{Fit, Limit};
use crate::model::ids::LeaseSeq;
use crate::model::name::LaneName;
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::Request;
use crate::state::resource::{Resource, ResourceRef};

impl ResourceSpec {
    pub(crate) fn consumer(&self, lane: &LaneName, priority: u8) -> Consumer {
        Consumer { lane: index::hash(lane.as_str()), priority, weight: self.lane(lane).weight }
    }
}

impl Resource {
    /// The units of a limit's headroom that a request may borrow.
    pub(crate) fn loan(&self, limit: &Limit<'_>, request: Request<'_>) -> u64 {
        let gate = limit
            .counter
            .gate
            .as_deref()
            .filter(|gate| gate.is_metered() && self.reserves().is_none());
        gate.map_or(0, |gate| gate.loan(self.spec.consumer(request.lane, request.priority)))
    }
}

impl State {
    /// The gate in which a burst holds back the waiter whose turn it is, and that waiter's consumer.
    fn stalled_head<'a>(&self, resource: ResourceRef<'a>) -> Option<(&'a Gate, Consumer)> {
        let resource = Some(resource.resource)
            .filter(|it| it.spec.feedback.adaptive && it.reserves().is_none())?;
        let lease = self.records.leases.get(resource.live.lanes.as_ref()?.first()?.seq)?;
        let load = lease.load_in(&resource.spec);
        let stalls = resource.limits().filter_map(|limit| {
            let gate = limit.counter.gate.as_deref()?;
            Some((gate.stalls_until(limit.cost(&load))?, gate))
        });
        let (_, gate) = stalls.max_by_key(|(until, _)| *until)?;
        Some((gate, resource.spec.consumer(lease.lane(), lease.priority)))
    }

    /// Returns true if a new request may go before the waiter whose turn it is.
    pub(crate) fn may_overtake(&self, resource: ResourceRef<'_>, request: Request<'_>) -> bool {
        self.stalled_head(resource).is_some_and(|(gate, head)| {
            gate.may_overtake(resource.spec.consumer(request.lane, request.priority), head)
        })
    }

    /// The least served waiter that may do so, and the time at which it fits.
    pub(crate) fn overtaker(
        &self,
        resource: ResourceRef<'_>,
        from: LogTime,
    ) -> Option<(LeaseSeq, Fit)> {
        let ready = &resource.live.lanes.as_ref().filter(|order| order.ready.len() > 1)?.ready;
        let (gate, head) = self.stalled_head(resource)?;
        let rivals = ready.iter().skip(1).take(CONSUMERS_MAX).filter_map(|(turn, lane)| {
            // The ceilings of a lane that has yet to follow a change are unknown.
            let lane = self.records.lanes.get(*lane).filter(|lane| !resource.is_stale(lane))?;
            let rival = resource.spec.consumer(&lane.name, turn.priority);
            gate.may_overtake(rival, head).then(|| (gate.consumers.served(rival), turn.seq))
        });
        let (_, seq) = rivals.min()?;
        let lease = self.records.leases.get(seq)?;
        let load = lease.load_in(&resource.spec);
        let fit = || (seq, self.shared_fit(resource, lease.request_with(seq, &load), from));
        resource.impossible_in(lease.lane(), &load).is_none().then(fit)
    }
}
