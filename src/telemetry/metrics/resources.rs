//! Per-resource metrics. Listed resources have their own series, and the rest are summed. The
//! instances of a template are summed under its `match`. A listed instance also has the gauges that
//! are never summed, and reports its part of the sums under separate names.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_limiter::{
    Grants, LaneLimits, LaneUsage, LiveLeases, NamePattern, PauseCause, ResourceName, ResourceSpec,
    ResourceUsage,
};
use ratequeue_raft::Group;

use super::billing;
use super::exposition::Exposition;
use super::instances::{Listing, Sweep};
use super::table::{self, Metric, OTHER};
use crate::telemetry::fast::FastCounts;
use crate::telemetry::stats::{CHUNK, Counts, LISTED_MAX, Stats, Tally, Units, ratio};

/// The resources of both groups that are not listed.
#[derive(Debug, Default)]
struct Others {
    tally: Tally,
    /// The gauges, if this node leads a group.
    live: Option<Live>,
}

#[derive(Debug, Default)]
struct Live {
    resources: u64,
    waiting: u64,
    waiting_load: u64,
    held: u64,
}

impl Live {
    fn of(usage: &ResourceUsage) -> Self {
        Self {
            resources: 1,
            waiting: usage.queue_depth,
            waiting_load: usage.queue_load,
            held: usage.held,
        }
    }

    fn add(&mut self, live: &LiveLeases) {
        self.resources += 1;
        self.waiting += live.waiting;
        self.waiting_load = self.waiting_load.saturating_add(live.waiting_load);
        self.held += live.held;
    }

    fn add_all(&mut self, others: &Self) {
        self.resources += others.resources;
        self.waiting += others.waiting;
        self.waiting_load = self.waiting_load.saturating_add(others.waiting_load);
        self.held += others.held;
    }
}

/// Adds the counters of the busiest and the pinned resources. A leader also adds their gauges, and
/// those of further resources up to the listing limit.
pub(super) fn expose(
    out: &mut Exposition,
    stats: &Stats,
    groups: [&Group; 2],
    listings: &mut [Listing; 2],
) {
    let mut others = Others::default();
    for (group, listing) in groups.into_iter().zip(listings) {
        expose_group(out, stats, group, listing, &mut others);
    }

    expose_tally(out, OTHER, &others.tally);
    billing::expose(out, OTHER, &ResourceSpec::default(), &others.tally);
    if let Some(live) = others.live {
        expose_live(out, OTHER, &live);
    }
}

fn expose_live(out: &mut Exposition, name: &str, live: &Live) {
    out.count(&table::QUEUE_DEPTH, &[name], live.waiting);
    out.count(&table::QUEUE_LOAD, &[name], live.waiting_load);
    out.count(&table::HELD, &[name], live.held);
}

fn expose_group(
    out: &mut Exposition,
    stats: &Stats,
    group: &Group,
    listing: &mut Listing,
    others: &mut Others,
) {
    let is_leader = group.leader() == Some(group.node());
    let (mut counted, unlisted) = stats.choose(group.name());
    others.tally.add(&unlisted);
    let pinned = group.read(|state| {
        let here = stats.pinned().iter().filter(|name| state.has_resource(name));
        here.cloned().collect::<Vec<_>>()
    });
    for name in pinned {
        counted.entry(name).or_default();
    }

    let mut names: BTreeSet<ResourceName> = counted.keys().cloned().collect();
    let mut templates = expose_templates(out, stats, group, is_leader);
    if is_leader {
        let mut sweep = Sweep::new(group, std::mem::take(listing));
        let live = fill_up(group, &mut names, &mut templates, &mut sweep);
        *listing = sweep.choose(stats, group, &names);
        names.extend(listing.names.iter().cloned());
        templates.iter().for_each(|(pattern, live)| expose_live(out, pattern.as_str(), live));
        out.count(&table::LEFT_OUT, &[group.name()], live.resources);
        others.live.get_or_insert_default().add_all(&live);
    }
    expose_listed(out, stats, group, &names, &listing.names, &counted, is_leader);
}

/// Adds the counters of the templates, and on a leader their numbers of instances. Returns empty
/// gauges for the templates that are listed.
fn expose_templates(
    out: &mut Exposition,
    stats: &Stats,
    group: &Group,
    is_leader: bool,
) -> BTreeMap<NamePattern, Live> {
    let mut counted = stats.templates(group.name());
    let (mut listed, mut after) = (BTreeMap::new(), None);
    loop {
        let chunk = group.read(|state| state.templates(after.as_ref(), CHUNK));
        let Some(last) = chunk.last() else { break };
        after = Some(last.name.clone());

        for view in chunk {
            let Some(pattern) = view.pattern else { continue };
            if let Some(tally) = counted.remove(&pattern) {
                expose_tally(out, pattern.as_str(), &tally);
                expose_lane_grants(out, pattern.as_str(), &view.spec, &tally);
                billing::expose(out, pattern.as_str(), &view.spec, &tally);
            } else if listed.len() + counted.len() >= LISTED_MAX {
                continue;
            }
            if is_leader {
                let instances = group.read(|state| state.instances(&pattern));
                out.count(&table::INSTANCES, &[view.name.template_name()], instances);
            }
            listed.insert(pattern, Live::default());
        }
    }
    counted.keys().for_each(|deleted| stats.remove_template(group.name(), deleted));
    listed
}

fn expose_listed(
    out: &mut Exposition,
    stats: &Stats,
    group: &Group,
    names: &BTreeSet<ResourceName>,
    instances: &BTreeSet<ResourceName>,
    counted: &BTreeMap<ResourceName, Tally>,
    is_leader: bool,
) {
    let names: Vec<&ResourceName> = names.iter().collect();
    for chunk in names.chunks(CHUNK) {
        let usages: Vec<_> = group.read_now(|state, now| {
            let read = |name| {
                let spec = state.resource(name)?.spec;
                let lanes =
                    (is_leader && !spec.lanes.is_empty()).then(|| state.lane_usage(name, 0));
                Some((state.usage(name, now)?, spec, lanes))
            };
            chunk.iter().copied().map(read).collect()
        });

        for (name, usage) in chunk.iter().zip(usages) {
            // The resource may have been deleted in the meantime.
            let Some((mut usage, spec, lanes)) = usage else { continue };
            if is_leader {
                stats.complete(group.name(), name, &mut usage.limits);
                if instances.contains(*name) {
                    expose_instance(
                        out,
                        name.as_str(),
                        &spec,
                        &usage,
                        &stats.instance(group.name(), name),
                    );
                } else {
                    expose_live(out, name.as_str(), &Live::of(&usage));
                }
                expose_usage(out, name.as_str(), &usage);
                expose_blocks(out, name.as_str(), &spec, &usage);
            }
            if let Some(lanes) = lanes {
                expose_lane_usage(out, name.as_str(), &usage, &lanes);
                expose_lane_limits(out, group, name, &lanes);
            }
            if let Some(tally) = counted.get(*name) {
                expose_tally(out, name.as_str(), tally);
                expose_lane_grants(out, name.as_str(), &spec, tally);
                billing::expose(out, name.as_str(), &spec, tally);
            }
        }
    }
}

/// Adds an instance's part of the sums of its template.
fn expose_instance(
    out: &mut Exposition,
    name: &str,
    spec: &ResourceSpec,
    usage: &ResourceUsage,
    counts: &Counts,
) {
    out.count(&table::INSTANCE_QUEUE_DEPTH, &[name], usage.queue_depth);
    out.count(&table::INSTANCE_QUEUE_LOAD, &[name], usage.queue_load);
    out.count(&table::INSTANCE_HELD, &[name], usage.held);
    expose_acquires(out, &table::INSTANCE_ACQUIRES, name, counts);
    out.count(&table::INSTANCE_THROTTLED, &[name], counts.throttled);
    if counts.spend > 0 || !spec.prices.is_empty() {
        out.count(&table::INSTANCE_SPEND, &[name], counts.spend);
    }
}

/// Adds the counters of the lanes with settings, and the sum over the other lanes.
fn expose_lane_grants(out: &mut Exposition, name: &str, spec: &ResourceSpec, tally: &Tally) {
    if spec.lanes.is_empty() {
        return;
    }
    let (configured, others) = tally.lanes.configured(spec);
    let lanes = configured.iter().map(|(lane, grants)| (lane.as_str(), *grants));
    for (lane, grants) in lanes.chain([(OTHER, others)]) {
        out.count(&table::LANE_GRANTED, &[name, lane], grants.count);
        out.count(&table::LANE_GRANTED_LOAD, &[name, lane], grants.load);
    }
}

/// Adds the gauges of these lanes, and the rest of the resource's leases as the other lanes.
fn expose_lane_usage(out: &mut Exposition, name: &str, usage: &ResourceUsage, lanes: &[LaneUsage]) {
    let (mut waiting, mut held) = (usage.queue_depth, usage.held);
    for lane in lanes {
        out.count(&table::LANE_QUEUE_DEPTH, &[name, lane.name.as_str()], lane.queue_depth);
        out.count(&table::LANE_HELD, &[name, lane.name.as_str()], lane.held);
        (waiting, held) =
            (waiting.saturating_sub(lane.queue_depth), held.saturating_sub(lane.held));
    }
    out.count(&table::LANE_QUEUE_DEPTH, &[name, OTHER], waiting);
    out.count(&table::LANE_HELD, &[name, OTHER], held);
}

/// Adds the usage of the ceilings and reserves of these lanes.
fn expose_lane_limits(
    out: &mut Exposition,
    group: &Group,
    name: &ResourceName,
    lanes: &[LaneUsage],
) {
    let all: Vec<_> = group.read_now(|state, now| {
        lanes.iter().map(|lane| state.lane_limits(name, &lane.name, now)).collect()
    });
    for (lane, limits) in lanes.iter().zip(all) {
        let LaneLimits { ceilings, reserves } = limits.unwrap_or_default();
        for (parts, used, remaining) in [
            (ceilings, &table::LANE_MAX_USED, &table::LANE_MAX_REMAINING),
            (reserves, &table::LANE_RESERVE_USED, &table::LANE_RESERVE_REMAINING),
        ] {
            for part in parts {
                let labels = [name.as_str(), lane.name.as_str(), part.name.as_str()];
                out.count(used, &labels, part.used);
                out.count(remaining, &labels, part.remaining);
            }
        }
    }
}

/// Fills the list with resources in name order, adds instances to their templates, and sums the
/// rest.
fn fill_up(
    group: &Group,
    names: &mut BTreeSet<ResourceName>,
    templates: &mut BTreeMap<NamePattern, Live>,
    sweep: &mut Sweep,
) -> Live {
    let mut others = Live::default();
    let mut after = None;
    loop {
        let chunk = group.read(|state| state.live_leases(after.as_ref(), CHUNK));
        let Some(last) = chunk.last() else { return others };
        after = Some(last.resource.clone());

        for live in chunk {
            if names.contains(&live.resource) {
                continue;
            }
            if let Some(pattern) = &live.pattern {
                templates.get_mut(pattern).unwrap_or(&mut others).add(&live);
                sweep.offer(&live.resource, pattern);
            } else if names.len() < LISTED_MAX {
                names.insert(live.resource);
            } else {
                others.add(&live);
            }
        }
    }
}

fn expose_acquires(out: &mut Exposition, metric: &Metric, name: &str, counts: &Counts) {
    for (outcome, n) in [
        ("granted", counts.granted),
        ("refused", counts.refused),
        ("timed_out", counts.timed_out),
        ("rejected", counts.rejected),
        ("cancelled", counts.cancelled),
    ] {
        out.count(metric, &[name, outcome], n);
    }
}

/// Adds the counters of a resource.
fn expose_tally(out: &mut Exposition, name: &str, tally: &Tally) {
    let counts = &tally.counts;
    expose_acquires(out, &table::ACQUIRES, name, counts);
    for (outcome, n) in
        [("released", counts.released), ("expired", counts.expired), ("lapsed", counts.lapsed)]
    {
        out.count(&table::LEASES_ENDED, &[name, outcome], n);
    }

    out.count(&table::THROTTLED, &[name], counts.throttled);
    out.count(&table::USAGE_WARNINGS, &[name], counts.usage_warnings);
    out.count(&table::LOAD_RESERVED, &[name], counts.load_reserved);
    out.count(&table::LOAD_USED, &[name], counts.load_used);

    let limits = tally.corrected.by_limit().map(|(limit, units)| (limit.as_str(), units));
    let others =
        Some((OTHER, tally.corrected.others)).filter(|(_, units)| *units != Units::default());
    for (limit, units) in limits.chain(others) {
        out.count(&table::REFUNDED, &[name, limit], units.refunded);
        out.count(&table::DEBITED, &[name, limit], units.debited);
    }
    expose_fast(out, name, tally);
}

/// Adds the counters of fast grants, once a resource has any.
fn expose_fast(out: &mut Exposition, name: &str, Tally { counts, holder, .. }: &Tally) {
    if counts.fast + counts.written_off > 0 {
        out.count(&table::WRITTEN_OFF, &[name], counts.written_off);
        out.count(&table::ADOPTED, &[name], counts.adopted);
        out.count(&table::DUPLICATE_KEYS, &[name], counts.duplicate_keys);
    }
    if *holder == FastCounts::default() {
        return;
    }
    out.count(&table::FAST_GRANTS, &[name], holder.grants);
    for (reason, n) in [
        ("no_block", holder.no_block),
        ("recalled", holder.recalled),
        ("too_large", holder.too_large),
        ("ineligible", holder.ineligible),
    ] {
        out.count(&table::FAST_MISSES, &[name, reason], n);
    }
}

/// Adds the gauges of a resource that have no sum for a template.
fn expose_usage(out: &mut Exposition, name: &str, usage: &ResourceUsage) {
    out.set(&table::OLDEST_WAIT, &[name], ratio(usage.oldest_wait_ms, 1_000));
    out.count(&table::QUEUE_SKIPPED, &[name], usage.skipped);
    out.count(&table::DEFERRED, &[name], usage.deferred);
    for cause in [PauseCause::Manual, PauseCause::Throttled] {
        let is_paused = usage.paused.as_ref().is_some_and(|pause| pause.cause == cause);
        out.count(&table::PAUSED, &[name, cause.as_str()], u64::from(is_paused));
    }

    for limit in &usage.limits {
        let labels = [name, limit.name.as_str()];
        out.count(&table::QUOTA, &labels, limit.quota);
        if let Some(window_ms) = limit.window_ms {
            out.set(&table::WINDOW, &labels, ratio(window_ms, 1_000));
        }
        if let Some(pace) = limit.pace {
            out.count(&table::PACE, &labels, pace);
        }
        if let Some(provider_limit) = limit.provider_limit {
            out.count(&table::PROVIDER_LIMIT, &labels, provider_limit);
        }
        out.count(&table::REMAINING, &labels, limit.remaining);
        out.set(&table::UTILIZATION, &labels, ratio(limit.used, limit.capacity));
        out.set(&table::QUOTA_UTILIZATION, &labels, ratio(limit.quota_used, limit.paced_quota()));
    }
}

/// Adds the gauges of a resource that is fast or still has blocks.
fn expose_blocks(out: &mut Exposition, name: &str, spec: &ResourceSpec, usage: &ResourceUsage) {
    if spec.grants == Grants::Committed && usage.blocks == 0 {
        return;
    }
    out.count(&table::BLOCKS, &[name], usage.blocks);
    for limit in &usage.limits {
        out.count(&table::RESERVED, &[name, limit.name.as_str()], limit.reserved);
    }
}
