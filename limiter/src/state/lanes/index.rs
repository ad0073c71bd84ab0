//! Finds lanes, and lists each in the order of its resource.

use crate::collections::lanes::order::Listing;
use crate::limit::{Fit, part};
use crate::model::ids::{LaneId, LeaseSeq, ResourceId};
use crate::model::name::LaneName;
use crate::state::State;
use crate::state::lanes::Lane;
use crate::state::lease::LeaseRecord;
use crate::state::resource::Resource;

impl State {
    /// The hash of a lane in `Indexes::lanes`.
    pub(crate) fn lane_hash(&self, resource: ResourceId, name: &LaneName) -> u64 {
        self.indexes.lanes.hash(name.as_str()) ^ resource.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// The id of a lane that is in use. O(1) on average.
    pub(crate) fn lane_id(&self, resource: ResourceId, name: &LaneName) -> Option<LaneId> {
        let is = |id| {
            let lane = self.records.lanes.get(LaneId(id));
            lane.is_some_and(|lane| lane.resource == resource && lane.name == *name)
        };
        self.indexes.lanes.find(self.lane_hash(resource, name), is).map(LaneId)
    }

    pub(crate) fn lane(&self, resource: ResourceId, name: &LaneName) -> Option<&Lane> {
        self.records.lanes.get(self.lane_id(resource, name)?)
    }

    /// The lease that a lane serves next. From level 5, deferred leases go before its waiters.
    pub(crate) fn first_of(&self, lane: &Lane) -> Option<(LeaseSeq, &LeaseRecord)> {
        let deferred = lane.deferred.first().filter(|_| lane.standing.is_some());
        let seq = deferred.copied().or_else(|| Some(lane.queue.head()?.1))?;
        Some((seq, self.records.leases.get(seq)?))
    }

    /// The time at which the next lease of a lane fits its ceilings.
    pub(crate) fn first_fit(&self, resource: &Resource, lane: &Lane) -> Fit {
        let Some((_, lease)) = self.first_of(lane) else { return Fit::ALWAYS };
        let load = lease.load_in(&resource.spec);
        // Such a deferred lease stops waiting at once.
        if lease.is_held() && resource.impossible_in(&lane.name, &load).is_some() {
            return Fit::ALWAYS;
        }
        resource.ceiling_fit(
            &resource.parts(lane, self.now(), self.level()),
            &load,
            lease.is_held(),
        )
    }

    /// The listing that follows from a lane's record and leases.
    pub(crate) fn derive_listing(&self, resource: &Resource, lane: &Lane) -> Listing {
        let asleep = |fit: Fit| fit.time().map_or(Listing::Unlisted, Listing::Asleep);
        match self.first_of(lane) {
            Some(_) if lane.is_blocked => asleep(self.first_fit(resource, lane)),
            Some((seq, lease)) if lease.is_held() => Listing::Recharging(seq),
            Some((seq, lease)) => {
                let load = lease.load_in(&resource.spec);
                Listing::Ready(Self::turn_of(resource, lane, lease.request_with(seq, &load)).0)
            }
            None => match lane.idle_until {
                Some(until) if !lane.times.0.is_empty() => Listing::Asleep(until),
                Some(_) => asleep(part::empty_fit(&resource.parts(lane, self.now(), self.level()))),
                None => Listing::Unlisted,
            },
        }
    }

    /// The listing of a lane, which from level 5 is stored, because its spec may have changed since.
    pub(crate) fn listing_of(&self, resource: &Resource, lane: &Lane) -> Listing {
        lane.standing
            .as_ref()
            .map_or_else(|| self.derive_listing(resource, lane), |own| own.listing)
    }

    /// Updates the place of a lane in the order of its resource, if it exists.
    pub(crate) fn relist_lane(&mut self, id: LaneId) -> Option<()> {
        let lane = self.records.lanes.get(id)?;
        let listing = self.listing_of(self.records.resources.get(lane.resource)?, lane);
        let lane = self.records.lanes.get_mut(id)?;
        let order = self.records.resources.get_mut(lane.resource)?.live.lanes.as_mut()?;
        order.relist(id, &mut lane.listing, listing);
        order.rerank(id, &mut lane.ranked, lane.queue.waiting() + lane.held);
        self.list_reserved_head(id)
    }
}
