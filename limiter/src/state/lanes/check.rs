//! Checks of the invariants of lanes. See [`State::check`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::collections::lanes::order::Listing;
use crate::limit::part::PartKind;
use crate::limit::{Fit, Limit};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::level::Level;
use crate::model::name::LaneName;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::check::{Broken, ensure};
use crate::state::lanes::Lane;
use crate::state::lease::{LeaseRecord, Presence};
use crate::state::resource::{Resource, ResourceRef};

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
                Listing::Recharging(seq) => order.recharging.get(&seq) == Some(lane_id),
            };
            listed += usize::from(lane.listing != Listing::Unlisted);
            let is_current = match resource.is_stale(lane) {
                true => {
                    resource.is_sweeping_lanes() && lane.listing == self.listing_of(resource, lane)
                }
                false => lane.listing == self.derive_listing(resource, lane),
            };
            let leases_len = lane.queue.waiting() + lane.held;
            let is_ranked =
                leases_len == 0 || order.busiest.contains(&(Reverse(leases_len), *lane_id));
            let is_current = (is_current && is_ranked) || resource.deleted;
            ensure(
                is_listed && is_current && self.lane_id(id, &lane.name) == Some(*lane_id),
                || format!("{name}: lane {} is not indexed correctly", lane.name),
            )?;
            check_lane(
                resource,
                lane,
                &leases.remove(&lane.name).unwrap_or_default(),
                self.now(),
                self.level(),
            )?;
        }
        let is_exact = listed == order.ready.len() + order.asleep.len() + order.recharging.len();
        ensure(is_exact && order.changed.is_empty() && leases.is_empty(), || {
            format!("{name}: the order of its lanes is wrong")
        })?;
        self.check_reserves(resource.with_id(id))
    }

    /// The sums over the reserves match the lanes, and give the times that a plain search finds.
    fn check_reserves(&self, resource: ResourceRef<'_>) -> Result<(), Broken> {
        if resource.deleted {
            return Ok(());
        }
        let mut expected = self.sum_reserves(resource);
        if let Some(reserves) = &mut expected {
            for (nth, (name, _)) in reserves.lanes.clone().iter().enumerate() {
                let lane = self.lane(resource.id, name);
                reserves.set_head(nth, lane.and_then(|lane| self.reserved_head(&resource, lane)));
            }
        }
        ensure(resource.reserves() == expected.as_ref(), || {
            format!("{}: the sums over its reserves are wrong", resource.name)
        })?;

        let Some((seq, lease)) =
            Self::head(&resource).and_then(|seq| Some((seq, self.records.leases.get(seq)?)))
        else {
            return Ok(());
        };
        let load = lease.load_in(&resource.spec);
        let (request, now) = (lease.request_with(seq, &load), self.now());
        let is_possible = resource.impossible_in(request.lane, &load).is_none();
        for limit in resource.limits().filter(|limit| is_possible && limit.reserved == 0) {
            let found = self.limit_fit(resource, &limit, request, now);
            let searched = self.search_fit(resource, &limit, request, now);
            ensure(found == searched || searched < Fit::At(now), || {
                format!("{}/{}: fits {found:?}, not {searched:?}", resource.name, limit.name)
            })?;
        }
        Ok(())
    }
}

/// A lane's queue and concurrency counters match its leases.
fn check_lane(
    resource: &Resource,
    lane: &Lane,
    leases: &[(LeaseSeq, &LeaseRecord)],
    now: LogTime,
    level: Level,
) -> Result<(), Broken> {
    let held = leases.iter().filter(|(_, lease)| lease.is_held());
    let waiting = leases.iter().filter(|(_, lease)| lease.is_waiting());
    let competing = waiting.clone().filter(|(_, lease)| lease.client.presence != Presence::Skipped);
    let deferred = held.clone().filter(|(_, lease)| lease.is_deferred()).map(|(seq, _)| seq);
    let is_listed = lane.held == held.clone().count() as u64
        && lane.deferred.iter().eq(deferred.collect::<BTreeSet<_>>())
        && lane.queue.kept() == waiting.count() as u64
        && lane.queue.head() == competing.map(|(seq, lease)| (lease.priority, *seq)).min();
    ensure(is_listed, || format!("{}: lane {} lists the wrong leases", resource.name, lane.name))?;

    let (settings, parts) = (resource.spec.lane(&lane.name), resource.parts(lane, now, level));
    let is_right = |limit: Limit<'_>, _| {
        let cost =
            held.clone().map(|(_, lease)| limit.cost(&lease.load)).fold(0, u64::saturating_add);
        limit.spec.rule.is_rate() || limit.view(Default::default()).used == cost
    };
    let count = |kind| parts.iter().filter(|part| part.kind == kind).count();
    let is_complete = [PartKind::Ceiling, PartKind::Reserve].map(count)
        == [settings.max.len(), settings.reserve.len()];
    let mut parts = resource
        .map_parts(&parts, true, is_right)
        .chain(resource.map_parts(&parts, false, is_right));
    ensure(is_complete && (resource.deleted || parts.all(|is_right| is_right)), || {
        format!("{}: the counters of lane {} are wrong", resource.name, lane.name)
    })
}
