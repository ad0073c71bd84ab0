//! Reads the lanes of feature level 4, which its logs need in order to replay.
//!
//! Such a lane has no standing, its counters follow the spec by position, and its resource keeps no
//! sums over the reserves. `lease/lanes/level_4.rs` has the rules that change these lanes.

use crate::collections::lanes::order::{Listing, Turn};
use crate::limit::part::{self, Part, PartKind};
use crate::limit::{Counter, Fit};
use crate::model::ids::LeaseSeq;
use crate::model::lane::LaneAmounts;
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lanes::LaneRecord;
use crate::state::resource::{ResourceRecord, ResourceRef};

impl ResourceRecord {
    /// Returns true if the resource has lanes in use, and they follow the rules of level 4.
    pub(crate) fn has_level_4_lanes(&self) -> bool {
        self.lane_clock().is_some_and(|clock| clock.fairness.is_none())
    }
}

impl State {
    /// The first waiter of each level 4 lane with a reserve, and the time at which it fits out of turn.
    pub(crate) fn level_4_reserved_heads<'a>(
        &'a self,
        resource: ResourceRef<'a>,
        from: LogTime,
    ) -> impl Iterator<Item = (LeaseSeq, Fit)> {
        let settings = resource.has_level_4_lanes().then_some(&resource.resource.spec.lanes);
        let reserving = settings.into_iter().flatten().filter(|(_, lane)| !lane.reserve.is_empty());
        reserving.filter_map(move |(key, _)| {
            let lane = self.lane(resource.id, &key.lane()?)?;
            let Listing::Ready(Turn { seq, .. }) = lane.listing else { return None };
            let lease = self.records.leases.get(seq)?;
            let load = lease.load_in(&resource.spec);
            Some((seq, self.reserved_fit(resource, lane, lease.request_with(seq, &load), from)))
        })
    }
}

impl LaneRecord {
    /// The counters of a lane of level 4, which follow from `spec` by position, as parts.
    pub(crate) fn level_4_parts(
        &self,
        spec: &ResourceSpec,
        resource: &ResourceRecord,
    ) -> Vec<Part> {
        if self.ceilings.is_empty() && self.reserves.is_empty() {
            return Vec::new();
        }
        let parts = |kind, amounts: &LaneAmounts, counters: &[Counter]| -> Vec<Part> {
            let parts = amounts.iter().zip(counters).filter_map(|((name, quota), counter)| {
                let rule = part::spec_of(spec.limits.get(name)?, *quota, spec.feedback).rule;
                let whole = resource.counters.iter().find(|whole| whole.id == counter.id);
                Some(Part::new(kind, rule, counter.clone(), whole.map_or(0, |whole| whole.epoch)))
            });
            parts.collect()
        };
        let settings = spec.lane(&self.name);
        let ceilings = parts(PartKind::Ceiling, &settings.max, &self.ceilings);
        [ceilings, parts(PartKind::Reserve, &settings.reserve, &self.reserves)].concat()
    }
}
