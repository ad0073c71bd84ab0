//! Per-resource metrics. Listed resources have their own series, and the rest are summed.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_limiter::{LiveLeases, PauseCause, ResourceName, ResourceUsage};
use ratequeue_raft::Group;

use super::exposition::Exposition;
use super::table;
use crate::telemetry::stats::{CHUNK, LISTED_MAX, Stats, Tally, Units, ratio};

/// The label for the sum of unlisted resources or limits. It is not a valid name for either.
const OTHER: &str = "(other)";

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
pub(super) fn expose(out: &mut Exposition, stats: &Stats, groups: [&Group; 2]) {
    let mut others = Others::default();
    for group in groups {
        expose_group(out, stats, group, &mut others);
    }

    expose_tally(out, OTHER, &others.tally);
    if let Some(live) = others.live {
        out.count(&table::QUEUE_DEPTH, &[OTHER], live.waiting);
        out.count(&table::QUEUE_LOAD, &[OTHER], live.waiting_load);
        out.count(&table::HELD, &[OTHER], live.held);
    }
}

fn expose_group(out: &mut Exposition, stats: &Stats, group: &Group, others: &mut Others) {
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
    if is_leader {
        let live = fill_up(group, &mut names);
        out.count(&table::LEFT_OUT, &[group.name()], live.resources);
        others.live.get_or_insert_default().add_all(&live);
    }
    expose_listed(out, group, &names, &counted, is_leader);
}

fn expose_listed(
    out: &mut Exposition,
    group: &Group,
    names: &BTreeSet<ResourceName>,
    counted: &BTreeMap<ResourceName, Tally>,
    is_leader: bool,
) {
    let names: Vec<&ResourceName> = names.iter().collect();
    for chunk in names.chunks(CHUNK) {
        let usages: Vec<_> =
            group.read_now(|state, now| chunk.iter().map(|name| state.usage(name, now)).collect());

        for (name, usage) in chunk.iter().zip(usages) {
            // The resource may have been deleted in the meantime.
            let Some(usage) = usage else { continue };
            if is_leader {
                expose_usage(out, name.as_str(), &usage);
            }
            if let Some(tally) = counted.get(*name) {
                expose_tally(out, name.as_str(), tally);
            }
        }
    }
}

/// Fills the list with resources in name order, and sums the rest.
fn fill_up(group: &Group, names: &mut BTreeSet<ResourceName>) -> Live {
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
            if names.len() < LISTED_MAX {
                names.insert(live.resource);
            } else {
                others.add(&live);
            }
        }
    }
}

/// Adds the counters of a resource.
fn expose_tally(out: &mut Exposition, name: &str, tally: &Tally) {
    let counts = &tally.counts;
    for (metric, outcome, n) in [
        (&table::ACQUIRES, "granted", counts.granted),
        (&table::ACQUIRES, "refused", counts.refused),
        (&table::ACQUIRES, "timed_out", counts.timed_out),
        (&table::ACQUIRES, "rejected", counts.rejected),
        (&table::ACQUIRES, "cancelled", counts.cancelled),
        (&table::LEASES_ENDED, "released", counts.released),
        (&table::LEASES_ENDED, "expired", counts.expired),
        (&table::LEASES_ENDED, "lapsed", counts.lapsed),
    ] {
        out.count(metric, &[name, outcome], n);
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
}

/// Adds the gauges of a resource.
fn expose_usage(out: &mut Exposition, name: &str, usage: &ResourceUsage) {
    out.count(&table::QUEUE_DEPTH, &[name], usage.queue_depth);
    out.count(&table::QUEUE_LOAD, &[name], usage.queue_load);
    out.set(&table::OLDEST_WAIT, &[name], ratio(usage.oldest_wait_ms, 1_000));
    out.count(&table::HELD, &[name], usage.held);
    out.count(&table::QUEUE_SKIPPED, &[name], usage.skipped);
    for cause in [PauseCause::Manual, PauseCause::Throttled] {
        let is_paused = usage.paused.as_ref().is_some_and(|pause| pause.cause == cause);
        out.count(&table::PAUSED, &[name, cause.as_str()], u64::from(is_paused));
    }

    for limit in &usage.limits {
        let labels = [name, limit.name.as_str()];
        out.count(&table::QUOTA, &labels, limit.quota);
        out.count(&table::REMAINING, &labels, limit.remaining);
        out.set(&table::UTILIZATION, &labels, ratio(limit.used, limit.capacity));
    }
}
