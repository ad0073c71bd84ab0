//! Queries other nodes' status over the peer link.

use std::time::{Duration, Instant};

use futures::future::join_all;
use ratequeue_api::cluster::{ClusterView, GroupView, NodeView, Role};
use ratequeue_link::caps::BACKOFF_MAX;
use ratequeue_raft::{NodeId, TransportError};

use super::advice::Recovery;
use super::book::AddressBook;
use super::{STEP_PAUSE, view};
use crate::node::Node;
use crate::node::peer_calls::{PeerAnswer, PeerCall, PeerError};

/// Timeout of a status request within a region.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the timeout of a status request. The first one to a node also opens the connection, and
/// takes four round trips of up to 500 ms.
pub fn response_timeout(node: &Node) -> Duration {
    RESPONSE_TIMEOUT + node.options.cluster.round_trip() * 2
}

/// Returns a node's view of the cluster.
///
/// # Errors
/// If the node does not respond.
pub async fn ask(node: &Node, of: &NodeView) -> Result<ClusterView, PeerError> {
    if of.id == node.options.id {
        return Ok(view::of(node).await);
    }
    let regions = node.member().map(|member| &member.regions).ok_or(PeerError::NotJoined)?;
    let answer = regions.call_node(of, &PeerCall::View, response_timeout(node)).await?;
    let PeerAnswer::View(view) = answer else { return Err(PeerError::Failed) };
    Ok(view)
}

/// Like [`ask`], for a node that has just responded to a probe. If it has restarted, requests still
/// fail at once until the link has reconnected, so they are retried for that long.
pub async fn ask_probed(node: &Node, of: &NodeView) -> Result<ClusterView, PeerError> {
    let deadline = Instant::now() + BACKOFF_MAX + response_timeout(node);
    loop {
        match ask(node, of).await {
            Err(PeerError::Link(TransportError::Unreachable(_))) if Instant::now() < deadline => {
                tokio::time::sleep(STEP_PAUSE).await;
            }
            result => return result,
        }
    }
}

/// Queries these nodes concurrently.
pub async fn ask_all<'a>(
    node: &Node,
    of: impl IntoIterator<Item = &'a NodeView>,
) -> Vec<(NodeView, Result<ClusterView, PeerError>)> {
    join_all(of.into_iter().map(async |of| (of.clone(), ask(node, of).await))).await
}

/// The views of a region's nodes.
pub struct RegionReport {
    pub nodes: Vec<(NodeView, Result<ClusterView, PeerError>)>,
    pub region: String,
    /// The procedure to follow if the region has lost its majority.
    pub recovery: Recovery,
}

impl RegionReport {
    /// Queries all of the region's nodes in the book.
    pub async fn of(node: &Node, book: &AddressBook, region: &str) -> Self {
        let nodes = ask_all(node, book.nodes().filter(|of| of.region == region)).await;
        let recovery = node.member().map_or(Recovery::Cluster, |member| {
            let voters: Vec<NodeId> = member.global.status().voters.into_keys().collect();
            Recovery::choose(member.global.level(), &voters, &book.region(region))
        });
        Self { nodes, region: region.to_owned(), recovery }
    }

    /// Returns true if no node responds.
    pub fn is_lost(&self) -> bool {
        self.nodes.iter().all(|(_, view)| view.is_err())
    }

    /// Returns the region's group as its leader sees it.
    pub fn group(&self) -> Option<&GroupView> {
        let groups =
            self.nodes.iter().filter_map(|(_, view)| view.as_ref().ok()?.groups.get(&self.region));
        groups
            .filter(|group| group.role == Role::Leader && group.leader.is_some())
            .max_by_key(|group| group.term)
    }

    /// Returns the nodes that respond, and know voters of the region.
    pub fn survivors(&self) -> impl Iterator<Item = NodeId> {
        let views = self.nodes.iter().filter_map(|(_, view)| view.as_ref().ok());
        let has_data = |view: &&ClusterView| {
            view.groups.get(&self.region).is_some_and(|group| !group.voters.is_empty())
        };
        views.filter(has_data).map(|view| view.node)
    }

    /// Returns true if no responding node knows any voters of the region.
    pub fn is_unformed(&self) -> bool {
        self.survivors().next().is_none()
    }

    /// Returns what the region's leader reports that a change is waiting for.
    pub fn progress(&self) -> Option<String> {
        let leads = |view: &&ClusterView| {
            view.groups.get(&self.region).is_some_and(|group| group.role == Role::Leader)
        };
        let mut views = self.nodes.iter().filter_map(|(_, view)| view.as_ref().ok()).filter(leads);
        views.find_map(|view| view.changes.iter().find_map(|change| change.progress.clone()))
    }

    /// Returns the nodes that respond and know a leader of this group.
    pub fn healthy(&self, group: &str) -> impl Iterator<Item = u64> {
        let knows =
            |view: &ClusterView| view.groups.get(group).is_some_and(|group| group.leader.is_some());
        let healthy = self.nodes.iter().filter(move |(_, view)| view.as_ref().is_ok_and(knows));
        healthy.map(|(node, _)| node.id)
    }
}
