//! Finds lanes, and lists each in the order of its resource.

use crate::collections::lane_order::{Listing, Turn};
use crate::limit::Fit;
use crate::model::ids::{LaneId, ResourceId};
use crate::model::name::LaneName;
use crate::model::spec::ResourceSpec;
use crate::state::State;
use crate::state::lanes::{Lane, virtual_cost};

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

    /// The listing that follows from a lane's record and waiters.
    pub(crate) fn listing_of(&self, lane: &Lane, spec: &ResourceSpec) -> Listing {
        let asleep = |fit: Fit| fit.time().map_or(Listing::Unlisted, Listing::Asleep);
        let head = lane.queue.head();
        match head.and_then(|(_, seq)| Some((seq, self.records.leases.get(seq)?))) {
            Some((_, lease)) if lane.is_blocked => {
                asleep(lane.ceiling_fit(spec, &lease.load_in(spec)))
            }
            Some((seq, lease)) => {
                let cost = virtual_cost(lease.load.total(), spec.lane(&lane.name).weight);
                let finish = lane.times.get(lease.priority).saturating_add(cost);
                Listing::Ready(Turn { priority: lease.priority, finish, seq })
            }
            None => match lane.idle_until {
                Some(until) if !lane.times.0.is_empty() => Listing::Asleep(until),
                Some(_) => asleep(lane.empty_fit(spec)),
                None => Listing::Unlisted,
            },
        }
    }

    /// Updates the listing of a lane, if it exists.
    pub(crate) fn relist_lane(&mut self, id: LaneId) -> Option<()> {
        let lane = self.records.lanes.get(id)?;
        let listing = self.listing_of(lane, &self.records.resources.get(lane.resource)?.spec);
        let lane = self.records.lanes.get_mut(id)?;
        let order = self.records.resources.get_mut(lane.resource)?.live.lanes.as_mut()?;
        order.relist(id, &mut lane.listing, listing);
        Some(())
    }
}
