//! The cluster status as one node sees it: regions, nodes, groups and changes in progress.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_api::cluster::{
    ChangeKind, ChangeView, ClusterView, DiskView, FilesView, FollowerView, GroupReport, GroupView,
    HealthView, LinkView, LinksView, NodeHealth, NodeReport, NodeStanding, NodeView, NodesView,
    RegionView, Role, RoomView,
};
use ratequeue_raft::{DiskPressure, Group, NodeId, NodeRole};

use super::book::{AddressBook, Change};
use super::survey::response_timeout;
use crate::auth::keyring::unix_ms;
use crate::node::peer_calls::{PeerAnswer, PeerCall, PeerError};
use crate::node::{Member, Node};
use crate::telemetry::metrics::open_files;
use crate::telemetry::overload;

/// Returns this node's view of the cluster.
pub async fn of(node: &Node) -> ClusterView {
    let cluster = &node.options.cluster;
    let mut groups = BTreeMap::new();
    if let Some(member) = node.member() {
        for group in member.groups() {
            let mut view = group_view(member, group).await;
            // This keeps the node's join open, and with it all other nodes out of the region.
            view.settled &= !(node.restores_region() && group.name() == node.options.region);
            groups.insert(group.name().to_owned(), view);
        }
    }

    ClusterView {
        name: cluster.name.clone(),
        cluster_id: node.member().map(|member| member.identity.cluster_id.clone()),
        node: node.options.id,
        regions: regions(node),
        groups,
        changes: under_way(node),
        founding: node.founds(),
        requires_keys: node.requires_keys(),
        round_trip_ms: millis(cluster.round_trip()),
        insecure: node.options.insecure.clone(),
    }
}

fn regions(node: &Node) -> BTreeMap<String, RegionView> {
    let mut regions: BTreeMap<String, RegionView> = BTreeMap::new();
    let nodes: Vec<NodeView> = match node.member() {
        Some(member) => member.regions.nodes().into_values().collect(),
        None => {
            let own = &node.options.own;
            node.options
                .cluster
                .views()
                .map(|view| if view.id == own.id { own.clone() } else { view })
                .collect()
        }
    };
    for view in nodes {
        regions.entry(view.region.clone()).or_default().nodes.push(view);
    }

    let Some(member) = node.member() else { return regions };
    for (name, region) in &mut regions {
        if *name == node.options.region {
            region.reachable = working_leader(member, &member.region).is_some();
        } else {
            let contact = member.regions.contact(name);
            region.reachable = contact.via.is_some();
            region.round_trip_ms = contact.round_trip.map(millis);
        }
    }
    regions
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns a group's leader, unless it has lost its majority. Such a leader still sends heartbeats.
fn working_leader(member: &Member, group: &Group) -> Option<NodeId> {
    let (health, term) = (&member.regions.health, group.status().term);
    group.leader().filter(|id| !health.lacks_majority(*id, group.name(), term, Instant::now()))
}

async fn group_view(member: &Member, group: &Group) -> GroupView {
    let status = group.status();
    let (applied_index, digest) = group.digest().await;
    let followers = status.progress.iter().map(|(id, progress)| {
        (*id, FollowerView { matched_index: progress.matched, lag: progress.lag })
    });

    GroupView {
        role: match status.role {
            NodeRole::Leader => Role::Leader,
            NodeRole::Follower => Role::Follower,
            NodeRole::Candidate => Role::Candidate,
            NodeRole::Learner => Role::Learner,
            NodeRole::Stopped => Role::Stopped,
        },
        leader: working_leader(member, group),
        term: status.term,
        settled: status.is_settled(),
        followers: followers.collect(),
        voters: status.voters.into_keys().collect(),
        learners: status.learners.into_keys().collect(),
        last_log_index: status.last_log_index.unwrap_or_default(),
        applied_index,
        lag: status.committed.unwrap_or_default().saturating_sub(applied_index),
        feature_level: group.level(),
        digest: format!("{digest:016x}"),
    }
}

/// Returns this node's report on itself.
pub async fn report(node: &Node, is_ready: bool) -> NodeReport {
    let mut groups = BTreeMap::new();
    let mut disk = None;
    if let Some(member) = node.member() {
        for group in member.groups() {
            let (status, fsyncs) = (group.status(), group.fsyncs());
            let report = GroupReport {
                view: group_view(member, group).await,
                leader_changes: node.stats.leader_changes(group.name()),
                log_bytes: status.log_bytes,
                checkpoint_bytes: group.read(|state| state.bytes()),
                fsync_us: mean_us(fsyncs.time, fsyncs.count),
            };
            groups.insert(group.name().to_owned(), report);
        }
        disk = member.region.disk().map(|disk| DiskView {
            free_bytes: disk.free_bytes,
            reserve_bytes: disk.reserve_bytes,
            room: match disk.room {
                DiskPressure::Gone => RoomView::Gone,
                DiskPressure::Scarce => RoomView::Scarce,
                DiskPressure::Low => RoomView::Low,
                DiskPressure::Enough => RoomView::Enough,
            },
        });
    }

    NodeReport {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_ms: millis(node.stats.uptime()),
        ready: is_ready,
        feature_level_max: node.options.level_max,
        disk,
        groups,
        now_ms: Some(unix_ms()),
        certificate_ends_ms: node.options.first_certificate_expiry(),
        files: open_files().map(|(open, max)| FilesView { open, max }),
    }
}

fn mean_us(time: Duration, times: u64) -> Option<u64> {
    let us = time.as_micros().checked_div(u128::from(times))?;
    u64::try_from(us).ok()
}

/// Collects the reports of all nodes. `own` is this node's.
pub async fn nodes(node: &Node, own: NodeReport) -> NodesView {
    let nodes: Vec<NodeView> =
        regions(node).into_values().flat_map(|region| region.nodes).collect();
    let asking = nodes.into_iter().map(async |view| {
        let report =
            if view.id == node.options.id { Ok(own.clone()) } else { ask(node, &view).await };
        let NodeView { id, region, http, peer } = view;
        let (report, error) = match report {
            Ok(report) => (Some(report), None),
            Err(error) => (None, Some(error.to_string())),
        };
        NodeStanding { node: id, region, http, peer, reachable: report.is_some(), error, report }
    });
    let mut items = join_all(asking).await;
    items.sort_by_key(|standing| standing.node);
    NodesView { items }
}

async fn ask(node: &Node, other: &NodeView) -> Result<NodeReport, PeerError> {
    let member = node.member().ok_or(PeerError::NotJoined)?;
    let asking = member.regions.call_node(other, &PeerCall::Report, response_timeout(node));
    match tokio::time::timeout(response_timeout(node), asking).await {
        Ok(Ok(PeerAnswer::Report(report))) => Ok(report),
        Ok(Ok(_)) => Err(PeerError::Failed),
        Ok(Err(error)) => Err(error),
        Err(_elapsed) => Err(PeerError::Refused("no response".to_owned())),
    }
}

/// Returns the health of this node, and of those that respond to its pings.
pub fn health(node: &Node) -> HealthView {
    let all = node.member().into_iter().flat_map(|it| it.regions.health.all(node.options.id));
    let items = all.map(|(id, vitals)| {
        let sync_us = u64::try_from(vitals.latest_sync.as_micros()).unwrap_or(u64::MAX);
        let mut health = NodeHealth::new(id, sync_us, vitals.problems);
        health.overloaded = vitals.notices.iter().any(|notice| notice.kind == overload::NOTICE);
        health
    });
    items.collect()
}

/// Returns the links from this node's region, and from each region that responds.
pub async fn links(node: &Node) -> LinksView {
    let Some(member) = node.member() else { return LinksView::default() };
    let within = response_timeout(node);
    let asking = member.regions.others().into_iter().map(async |region| {
        let asking = member.regions.call_region(&region, &PeerCall::View, within);
        let answer = tokio::time::timeout(within, asking).await.ok()?.ok()?;
        if let PeerAnswer::View(view) = answer { Some((region, view.regions)) } else { None }
    });
    let mut views: BTreeMap<_, _> = join_all(asking).await.into_iter().flatten().collect();
    views.insert(node.options.region.clone(), regions(node));

    let mut items = Vec::new();
    for (from, regions) in views {
        for (to, RegionView { reachable, round_trip_ms, .. }) in regions {
            if to != from {
                items.push(LinkView { from: from.clone(), to, reachable, round_trip_ms });
            }
        }
    }
    LinksView { items }
}

/// Returns the changes in progress that this node knows of.
fn under_way(node: &Node) -> Vec<ChangeView> {
    let Some(member) = node.member() else { return Vec::new() };
    let book = AddressBook::of(&member.global.members_applied());
    let view = |(id, change): (NodeId, Change)| {
        let (kind, replaces) = match change {
            Change::Founding => (ChangeKind::Found, None),
            Change::Joining { replaces: None } => (ChangeKind::Add, None),
            Change::Joining { replaces } => (ChangeKind::Replace, replaces),
            Change::Leaving { .. } => (ChangeKind::Remove, None),
        };
        ChangeView { kind, node: id, replaces, progress: node.changes.progress() }
    };

    if book.is_empty() && node.founds().is_some() {
        vec![view((node.options.id, Change::Founding))]
    } else {
        book.changes().map(view).collect()
    }
}
