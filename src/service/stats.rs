//! Watching: how a resource stands, whether the node is ready, the metrics.

use std::sync::Arc;

use bytes::Bytes;
use ratequeue_api::series::{ResourceSeries, StatsSeries};
use ratequeue_limiter::{QueueHead, ResourceName, ResourceUsage};
use ratequeue_raft::Group;

use super::error::{Cause, ServiceError};
use super::router::{CallKind, Router};
use super::{Answered, Decided, Incoming, Service};
use crate::node::Node;
use crate::telemetry::metrics::Sources;
use crate::telemetry::stats::series::COARSE_STEP_S;
use crate::telemetry::stats::{RangeQuery, Recent};

/// How a resource stands, and what it did in the last 10 s, as this node sees it.
#[derive(Debug)]
pub struct ResourceStanding {
    pub usage: ResourceUsage,
    /// The first in the queue.
    pub head: Option<QueueHead>,
    pub recent: Recent,
}

/// Which series are asked for, and from when on.
#[derive(Debug, Clone)]
pub struct SeriesQuery {
    pub range: RangeQuery,
    /// Of this region, or the global group; of both groups of this node when absent.
    pub region: Option<String>,
    /// Only buckets that end later, in milliseconds since 1970.
    pub after_ms: Option<u64>,
}

/// Series, and how the queues of those resources stand that are asked for by name.
#[derive(Debug)]
pub struct SeriesStanding {
    pub series: StatsSeries,
    /// The first in each queue, with the name of its group.
    pub heads: Vec<(ResourceName, String, QueueHead)>,
}

impl Service {
    /// How resources stood and what they did, over time.
    ///
    /// # Errors
    /// When there is no such region, it cannot be reached, or too many lists wait.
    pub async fn series(
        &self,
        query: SeriesQuery,
        call: &Incoming,
    ) -> Result<Answered<SeriesStanding>, ServiceError> {
        let member = self.node.joined_member()?;
        let both = member.groups().map(Group::clone).to_vec();
        let read = async |groups: Vec<Group>| {
            let (node, query) = (Arc::clone(&self.node), query.clone());
            let read = move || {
                let heads = heads_of(&groups, &query.range);
                SeriesStanding { series: series_of(&node, &groups, query), heads }
            };
            Ok::<_, ServiceError>(self.node.lists.run(read).await?)
        };

        let Some(region) = &query.region else {
            let (value, group) = (read(both).await?, member.region.clone());
            return Ok(Answered::Here(Decided { value, group, index: None }));
        };
        member.check_region(region)?;
        let router = Router::new(&self.node, call, CallKind::Read)?;
        router.by_group(region, async |group: Group| Ok((read(vec![group]).await?, None))).await
    }

    /// How many buckets this node has that end after a time, in milliseconds since 1970.
    pub fn buckets_after(&self, after_ms: u64, is_coarse: bool) -> usize {
        buckets_after(&self.node, self.node.stats.range_end(is_coarse), after_ms, is_coarse)
    }

    /// How a resource stands.
    ///
    /// # Errors
    /// When there is none.
    pub async fn standing(
        &self,
        name: &ResourceName,
        call: &Incoming,
    ) -> Result<Answered<ResourceStanding>, ServiceError> {
        let router = Router::new(&self.node, call, CallKind::Read)?;
        let read = async |group: Group| {
            let (usage, head) =
                group.read_now(|state, now| (state.usage(name, now), state.queue_head(name, now)));
            let usage = usage.ok_or_else(|| ServiceError::resource_not_found(name))?;
            let recent = self.node.stats.recent(group.name(), name);
            Ok((ResourceStanding { usage, head, recent }, None))
        };
        router.by_resource(name, read).await
    }

    /// Whether the node is in touch with a quorum of its group, and caught up.
    ///
    /// # Errors
    /// Why it is not.
    pub async fn ready(&self) -> Result<(), ServiceError> {
        if self.node.is_leaving() {
            return Err(Cause::ShuttingDown.into());
        }
        Ok(self.node.joined_member()?.region.read_barrier().await?)
    }

    /// The metrics as Prometheus text, at most a second old.
    ///
    /// # Errors
    /// When too many wait for it.
    pub async fn metrics(&self) -> Result<Bytes, ServiceError> {
        let node = Arc::clone(&self.node);
        let text = self.node.scrapes.run(move || {
            let (region, stats, member) = (&node.options.region, &node.stats, node.member());
            node.metrics.text(&Sources { region, stats, member })
        });
        Ok(text.await?)
    }
}

/// Who is first in the queues of the resources that are named. Each is read by itself, so that
/// the state is never locked for long.
fn heads_of(groups: &[Group], range: &RangeQuery) -> Vec<(ResourceName, String, QueueHead)> {
    let names = range.names.iter().filter(|name| range.is_readable(name));
    let named = names.flat_map(|name| groups.iter().map(move |group| (name, group)));
    let heads = named.filter_map(|(name, group)| {
        let head = group.read_now(|state, now| state.queue_head(name, now))?;
        Some((name.clone(), group.name().to_owned(), head))
    });
    heads.collect()
}

/// The series of these groups, and those of all of their resources together.
fn series_of(node: &Node, groups: &[Group], query: SeriesQuery) -> StatsSeries {
    let SeriesQuery { mut range, region: _, after_ms } = query;
    let end = node.stats.range_end(range.coarse);
    let end_ms = node.stats.second_ms(end);
    if let Some(after_ms) = after_ms {
        let new = buckets_after(node, end, after_ms, range.coarse);
        range.buckets = range.buckets.min(new);
    }

    let since_ms = node.stats.second_ms(0);
    let step_ms = step_ms(range.coarse);
    let mut all = StatsSeries { step_ms, end_ms, since_ms, ..StatsSeries::default() };
    let mut ranked = Vec::new();
    for group in groups {
        all.index.insert(group.name().to_owned(), group.applied_index().unwrap_or_default());
        let (resources, total) = node.stats.range(group.name(), &range, end);
        ranked.extend(resources);
        add(&mut all.total, total);
    }

    // Each group has given as many as there may be of all.
    ranked.sort_by(|one, other| (one.rank, &one.name).cmp(&(other.rank, &other.name)));
    ranked.truncate(range.max);
    all.resources = ranked.into_iter().map(|one| (one.name.to_string(), one.series)).collect();
    all
}

/// Length of a bucket.
fn step_ms(is_coarse: bool) -> u64 {
    if is_coarse { COARSE_STEP_S * 1_000 } else { 1_000 }
}

/// How many buckets before the second `end` end after a time, in milliseconds since 1970.
fn buckets_after(node: &Node, end: u64, after_ms: u64, is_coarse: bool) -> usize {
    let new = node.stats.second_ms(end).saturating_sub(after_ms).div_ceil(step_ms(is_coarse));
    usize::try_from(new).unwrap_or(usize::MAX)
}

/// Adds what another group did. Of two waits the longer one counts.
fn add(sum: &mut ResourceSeries, other: ResourceSeries) {
    type Row = Vec<Option<u32>>;
    let merge = |sum: &mut Row, other: Row, with: fn(u32, u32) -> u32| {
        if sum.is_empty() {
            *sum = other;
            return;
        }

        for (mine, its) in sum.iter_mut().zip(other) {
            *mine = match (*mine, its) {
                (Some(mine), Some(its)) => Some(with(mine, its)),
                (mine, its) => mine.or(its),
            };
        }
    };

    merge(&mut sum.queue_depth, other.queue_depth, u32::saturating_add);
    merge(&mut sum.held, other.held, u32::saturating_add);
    merge(&mut sum.granted, other.granted, u32::saturating_add);
    merge(&mut sum.released, other.released, u32::saturating_add);
    merge(&mut sum.rejected, other.rejected, u32::saturating_add);
    merge(&mut sum.expired, other.expired, u32::saturating_add);
    merge(&mut sum.wait_p50_ms, other.wait_p50_ms, u32::max);
    merge(&mut sum.wait_p99_ms, other.wait_p99_ms, u32::max);
}
