//! Statistics, readiness and metrics.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ratequeue_api::lane::LaneStats;
use ratequeue_api::series::StatsSeries;
use ratequeue_limiter::{
    LaneLimits, LaneName, LaneUsage, QueueHead, ResourceName, ResourceSpec, ResourceUsage,
};
use ratequeue_raft::Group;

use super::error::{Cause, ServiceError};
use super::router::{RequestKind, Router};
use super::{Decided, RequestContext, Routed, Service, wire_pause};
use crate::node::health;
use crate::node::{Member, Node};
use crate::telemetry::metrics::{ClusterSources, RegionContact, Sources};
use crate::telemetry::stats::{Grants, RangeQuery, Recent, Tier};

/// Maximum number of lanes without settings in the statistics of a resource.
const BUSIEST_LANES: usize = 20;

/// A resource's current usage and its activity in the last 10 s, as this node sees them.
#[derive(Debug)]
pub struct ResourceStatus {
    pub usage: ResourceUsage,
    pub spec: Arc<ResourceSpec>,
    pub head: Option<QueueHead>,
    pub recent: Recent,
    pub lanes: BTreeMap<String, LaneStats>,
    /// The ceilings and reserves of those lanes that have any.
    pub lane_limits: Vec<(LaneName, LaneLimits)>,
}

/// A query for time series.
#[derive(Debug, Clone)]
pub struct SeriesQuery {
    pub range: RangeQuery,
    /// A region or `global`. Defaults to both groups of this node.
    pub region: Option<String>,
    /// If set, only buckets that end after this Unix time in milliseconds.
    pub after_ms: Option<u64>,
}

/// Time series, and the first waiters of the resources that were requested by name.
#[derive(Debug)]
pub struct SeriesReport {
    pub series: StatsSeries,
    /// The resource, its group and its first waiter.
    pub heads: Vec<(ResourceName, String, QueueHead)>,
}

impl Service {
    /// Reads time series.
    ///
    /// # Errors
    /// The region does not exist or is unreachable, or too many lists are queued.
    pub async fn series(
        &self,
        query: SeriesQuery,
        context: &RequestContext,
    ) -> Result<Routed<SeriesReport>, ServiceError> {
        let member = self.node.joined_member()?;
        let both = member.groups().map(Group::clone).to_vec();
        let read = async |groups: Vec<Group>| {
            member.region.refresh().await;
            let (node, query) = (Arc::clone(&self.node), query.clone());
            let read = move || {
                let heads = heads_of(&groups, &query.range);
                SeriesReport { series: series_of(&node, &groups, query), heads }
            };
            Ok::<_, ServiceError>(self.node.lists.run(read).await?)
        };

        let Some(region) = &query.region else {
            let (value, group) = (read(both).await?, member.region.clone());
            return Ok(Routed::Local(Decided::new(value, &group, None)));
        };
        member.check_region(region)?;
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        router.by_group(region, async |group: Group| Ok((read(vec![group]).await?, None))).await
    }

    /// Counts the buckets that end after a Unix time in milliseconds.
    pub fn buckets_after(&self, after_ms: u64, tier: Tier) -> u64 {
        buckets_after(self.node.stats.range_end(tier), after_ms, tier)
    }

    /// Reads the statistics of a resource.
    ///
    /// # Errors
    /// The resource does not exist.
    pub async fn resource_status(
        &self,
        name: &ResourceName,
        context: &RequestContext,
    ) -> Result<Routed<ResourceStatus>, ServiceError> {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let read = async |group: Group| {
            self.node.refresh(&group, name).await;
            let current = group.read_now(|state, now| {
                let (spec, lanes) =
                    (state.resource(name)?.spec, state.lane_usage(name, BUSIEST_LANES));
                Some((state.usage(name, now)?, state.queue_head(name, now), spec, lanes))
            });
            let (mut usage, head, spec, lanes) =
                current.ok_or_else(|| ServiceError::resource_not_found(name))?;
            let recent = self.node.stats.recent(group.name(), name);
            self.node.stats.complete(group.name(), name, &mut usage.limits);
            let lanes = listed_lanes(&spec, lanes, &recent.lanes);
            let lane_limits = lane_limits(&group, name, &lanes);
            let lanes = lanes.into_iter().map(|lane| lane_stats(&lane, &recent.lanes)).collect();
            Ok((ResourceStatus { usage, spec, head, recent, lanes, lane_limits }, None))
        };
        self.keep_resource_in_region(name, router.by_resource(name, read).await)
    }

    /// Checks that the node can reach a quorum of its group and has caught up.
    ///
    /// # Errors
    /// The reason why it is not ready.
    pub async fn ready(&self) -> Result<(), ServiceError> {
        if self.node.is_leaving() {
            return Err(Cause::ShuttingDown.into());
        }
        let member = self.node.joined_member()?;
        if let Some(why) = member.regions.health.unserved.borrow().values().next() {
            return Err(Cause::Unhealthy(why.clone()).into());
        }
        Ok(member.ready().await?)
    }

    /// Renders the metrics as Prometheus text, at most a second old.
    ///
    /// # Errors
    /// Too many scrapes are queued.
    pub async fn metrics(&self) -> Result<Bytes, ServiceError> {
        if let Some([region, global]) = self.node.member().map(|member| &member.holders) {
            tokio::join!(region.flush(None), global.flush(None));
        }
        let node = Arc::clone(&self.node);
        let text = self.node.scrapes.run(move || {
            let cluster = node.member().map(cluster_sources);
            node.metrics.text(&Sources {
                region: &node.options.region,
                stats: &node.stats,
                fast: &node.fast,
                relayed: &node.relayed,
                overload: &node.admission_control.report,
                certificates: node.options.certificate_expiries(),
                cluster,
            })
        });
        Ok(text.await?)
    }
}

/// Chooses the lanes to list: those with settings or leases, then those with recent grants, and then
/// idle ones whose ceilings the group still counts.
fn listed_lanes(
    spec: &ResourceSpec,
    mut lanes: Vec<LaneUsage>,
    recent: &BTreeMap<LaneName, Grants>,
) -> Vec<LaneUsage> {
    let is_configured = |lane: &LaneUsage| spec.lanes.contains_key(lane.name.as_str());
    let is_idle = |lane: &mut LaneUsage| !is_configured(lane) && lane.queue_depth + lane.held == 0;
    let mut capped: Vec<_> = lanes.extract_if(.., is_idle).collect();
    capped.retain(|lane| !spec.lane(&lane.name).max.is_empty() && !recent.contains_key(&lane.name));
    let free = BUSIEST_LANES.saturating_sub(lanes.iter().filter(|l| !is_configured(l)).count());
    let mut idle: Vec<_> = recent.iter().collect();
    idle.retain(|(name, _)| lanes.iter().all(|lane| lane.name != **name));
    idle.sort_by_key(|(_, grants)| Reverse(grants.load));
    let idle = idle.into_iter().map(|(name, _)| LaneUsage {
        name: name.clone(),
        weight: spec.lane(name).weight,
        queue_depth: 0,
        held: 0,
    });
    lanes.extend(idle.chain(capped).take(free));
    if spec.lanes.is_empty() && lanes.iter().all(|lane| lane.name.is_default()) {
        return Vec::new();
    }
    lanes
}

fn lane_stats(lane: &LaneUsage, recent: &BTreeMap<LaneName, Grants>) -> (String, LaneStats) {
    let grants = recent.get(&lane.name).copied().unwrap_or_default();
    let mut stats = LaneStats::default();
    (stats.weight, stats.queue_depth, stats.held) = (lane.weight, lane.queue_depth, lane.held);
    (stats.granted, stats.granted_load) = (grants.count, grants.load);
    (lane.name.to_string(), stats)
}

fn lane_limits(
    group: &Group,
    name: &ResourceName,
    lanes: &[LaneUsage],
) -> Vec<(LaneName, LaneLimits)> {
    group.read_now(|state, now| {
        let all = lanes.iter().map(|lane| &lane.name);
        let all = all.filter_map(|lane| Some((lane.clone(), state.lane_limits(name, lane, now)?)));
        all.filter(|(_, limits)| *limits != LaneLimits::default()).collect()
    })
}

fn cluster_sources(member: &Member) -> ClusterSources<'_> {
    let regions = member.regions.others().into_iter().map(|name| {
        let contact = member.regions.contact(&name);
        RegionContact { name, is_reachable: contact.via.is_some(), round_trip: contact.round_trip }
    });
    let (groups, moved_aside) = (member.groups(), member.moved_aside);
    let settles_failing = member.holders.each_ref().map(|holders| holders.failing_for());
    let problems = member.regions.health.own.lock().problems.clone();
    let causes = health::Cause::ALL.map(|cause| (cause.name(), cause.is_among(&problems))).into();
    ClusterSources { groups, settles_failing, regions: regions.collect(), moved_aside, causes }
}

/// Reads the first waiter of each named resource, locking the state once for each.
fn heads_of(groups: &[Group], range: &RangeQuery) -> Vec<(ResourceName, String, QueueHead)> {
    let names = range.names.iter().filter(|name| range.is_readable(name));
    let named = names.flat_map(|name| groups.iter().map(move |group| (name, group)));
    let heads = named.filter_map(|(name, group)| {
        let head = group.read_now(|state, now| state.queue_head(name, now))?;
        Some((name.clone(), group.name().to_owned(), head))
    });
    heads.collect()
}

/// Merges the series and the totals of these groups.
fn series_of(node: &Node, groups: &[Group], query: SeriesQuery) -> StatsSeries {
    let SeriesQuery { mut range, region: _, after_ms } = query;
    let (stats, tier) = (&node.stats, range.tier);
    let end = stats.range_end(tier);
    if let Some(after_ms) = after_ms {
        range.buckets = range.buckets.min(buckets_after(end, after_ms, tier));
    }

    let names: Vec<_> = groups.iter().map(Group::name).collect();
    let mut all = StatsSeries::default();
    all.step_ms = tier.step_s * 1_000;
    all.end_ms = end * all.step_ms;
    all.sampled_ms = Some(stats.sampled_s() * 1_000);
    all.since_ms =
        names.iter().map(|name| stats.since_s(name, tier) * 1_000).min().unwrap_or_default();
    all.total = stats.total(&names, &range, end);
    let mut ranked = Vec::new();
    for group in groups {
        all.index.insert(group.name().to_owned(), group.applied_index().unwrap_or_default());
        for mut one in stats.range(group.name(), &range, end) {
            let view = group.read_now(|state, now| state.resource_at(&one.name, now));
            let has_it = |group: &Group| group.read(|state| state.has_resource(&one.name));
            // A long range includes a deleted resource, unless the other group now has its name.
            if view.is_some() || (tier.is_long() && !groups.iter().any(has_it)) {
                one.series.paused = view.and_then(|view| view.paused).as_ref().map(wire_pause);
                ranked.push(one);
            }
        }
    }

    // Each group returned up to the overall maximum.
    ranked.sort_by(|one, other| (one.rank, &one.name).cmp(&(other.rank, &other.name)));
    ranked.truncate(range.max);
    all.resources = ranked.into_iter().map(|one| (one.name.to_string(), one.series)).collect();
    all
}

/// Counts the buckets that end after `after_ms`, and come before the number `end`.
fn buckets_after(end: u64, after_ms: u64, tier: Tier) -> u64 {
    end.saturating_sub(after_ms / 1_000 / tier.step_s)
}
