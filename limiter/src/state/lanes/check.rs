//! Checks of the invariants of lanes. See [`State::check`].

use std::collections::BTreeMap;

use crate::collections::lane_order::Listing;
use crate::limit::Limit;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::name::LaneName;
use crate::state::State;
use crate::state::check::{Broken, ensure};
use crate::state::lanes::{Lane, map_parts};
use crate::state::lease::{LeaseRecord, Presence};
use crate::state::resource::Resource;

impl State {
    /// The lanes of a resource list exactly its leases, and are in the right order.
    pub(crate) fn check_lanes(&self, id: ResourceId, resource: &Resource) -> Result<(), Broken> {
        let name = &resource.name;
        let mut leases: BTreeMap<&LaneName, Vec<(LeaseSeq, &LeaseRecord)>> = BTreeMap::new();
        for (_, seq) in &resource.live.timers {
            let Some(lease) = self.records.leases.get(*seq) else { continue };
            leases.entry(lease.lane()).or_default().push((*seq, lease));
        }
        ensure(resource.live.lanes.is_some() == resource.lane_clock().is_some(), || {
            format!("{name}: has lanes without their clock, or the reverse")
        })?;
        let Some(order) = &resource.live.lanes else {
            let needs_lanes =
                |lane: &&LaneName| !lane.is_default() || !resource.spec.lanes.is_empty();
            return ensure(!leases.keys().any(needs_lanes), || {
                format!("{name}: its leases have no lanes")
            });
        };

        let mut listed = 0;
        for lane_id in &order.all {
            let missing = || Broken(format!("{name}: lane {lane_id} is missing"));
            let lane = self.records.lanes.get(*lane_id).ok_or_else(missing)?;
            let is_listed = match lane.listing {
                Listing::Unlisted => true,
                Listing::Ready(turn) => order.ready.get(&turn) == Some(lane_id),
                Listing::Asleep(at) => order.asleep.contains(&(at, *lane_id)),
            };
            listed += usize::from(lane.listing != Listing::Unlisted);
            let is_current =
                lane.listing == self.listing_of(lane, &resource.spec) || resource.deleted;
            ensure(
                is_listed && is_current && self.lane_id(id, &lane.name) == Some(*lane_id),
                || format!("{name}: lane {} is not indexed correctly", lane.name),
            )?;
            check_lane(resource, lane, &leases.remove(&lane.name).unwrap_or_default())?;
        }
        let is_exact = listed == order.ready.len() + order.asleep.len() && order.changed.is_empty();
        ensure(is_exact && leases.is_empty(), || format!("{name}: the order of its lanes is wrong"))
    }
}

/// A lane's queue and concurrency counters match its leases.
fn check_lane(
    resource: &Resource,
    lane: &Lane,
    leases: &[(LeaseSeq, &LeaseRecord)],
) -> Result<(), Broken> {
    let held = leases.iter().filter(|(_, lease)| lease.is_held());
    let waiting = leases.iter().filter(|(_, lease)| lease.is_waiting());
    let competing = waiting.clone().filter(|(_, lease)| lease.client.presence != Presence::Skipped);
    let is_listed = lane.held == held.clone().count() as u64
        && lane.queue.kept() == waiting.count() as u64
        && lane.queue.head() == competing.map(|(seq, lease)| (lease.priority, *seq)).min();
    ensure(is_listed, || format!("{}: lane {} lists the wrong leases", resource.name, lane.name))?;

    let (spec, settings) = (&resource.spec, resource.spec.lane(&lane.name));
    let is_right = |limit: Limit<'_>| {
        let cost =
            held.clone().map(|(_, lease)| limit.cost(&lease.load)).fold(0, u64::saturating_add);
        limit.spec.rule.is_rate() || limit.view(Default::default()).used == cost
    };
    let mut parts = map_parts(spec, &settings.max, &lane.ceilings, is_right).chain(map_parts(
        spec,
        &settings.reserve,
        &lane.reserves,
        is_right,
    ));
    let is_complete =
        (lane.ceilings.len(), lane.reserves.len()) == (settings.max.len(), settings.reserve.len());
    ensure(is_complete && (resource.deleted || parts.all(|is_right| is_right)), || {
        format!("{}: the counters of lane {} are wrong", resource.name, lane.name)
    })
}
