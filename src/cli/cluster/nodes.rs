//! Concurrent requests to all nodes of a cluster.

use std::collections::BTreeSet;
use std::time::Instant;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use ratequeue_api::ErrorCode;
use ratequeue_api::client::{Client, ClientError, Unavailable};
use ratequeue_api::cluster::{
    ChangeKind, ChangeView, ClusterView, GroupView, NodeView, Restored, Role,
};

use super::{CONNECT_TIMEOUT, LEADER_TIMEOUT, NODE_TIMEOUT, POLL_INTERVAL, REFUSED_TIMEOUT};
use crate::cli::connection::Access;
use crate::cli::failed;
use crate::cluster::advice::WHOLE_RESTORE;
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

/// Names a cluster file as the source of a node list, in error messages.
pub const FILE: &str = "the file";

/// The nodes of a cluster.
#[derive(Debug)]
pub struct Nodes {
    /// Sorted by id.
    nodes: Vec<NodeView>,
    access: Access,
    /// The source of the list: [`FILE`] or the cluster itself.
    source: &'static str,
}

/// The reason a node's status is unknown.
#[derive(Debug, thiserror::Error)]
pub enum PollError {
    /// The client could not be created.
    #[error("{0}")]
    Setup(String),
    #[error("{}", .0.why())]
    Unavailable(Unavailable),
    #[error(transparent)]
    Call(ClientError),
    #[error("no response in {} s", NODE_TIMEOUT.as_secs())]
    TimedOut,
}

impl PollError {
    /// Returns true if the node requires an API key.
    pub fn needs_key(&self) -> bool {
        matches!(self, Self::Call(error) if error.code() == Some(ErrorCode::Unauthenticated))
    }
}

/// A node and its status.
#[derive(Debug)]
pub struct NodeReport {
    pub node: NodeView,
    pub client: Client,
    /// Its view of the cluster, or why it did not respond.
    pub view: Result<ClusterView, PollError>,
}

impl NodeReport {
    /// Returns the node's view of a group that it belongs to.
    pub fn group(&self, name: &str) -> Option<&GroupView> {
        self.view.as_ref().ok()?.groups.get(name)
    }

    /// Returns the node's view of its regional group.
    pub fn own_group(&self) -> Option<&GroupView> {
        self.group(&self.node.region)
    }

    /// Returns true if the node knows the group to be bootstrapped.
    pub fn has_voters(&self, group: &str) -> bool {
        self.group(group).is_some_and(|group| !group.voters.is_empty())
    }

    /// Returns true if `id` is a member of one of the node's groups.
    pub fn knows(&self, id: u64) -> bool {
        let groups = self.view.iter().flat_map(|view| view.groups.values());
        groups.into_iter().any(|group| group.voters.contains(&id) || group.learners.contains(&id))
    }

    /// Returns true while the node sees a bootstrap in progress.
    pub fn is_founding(&self) -> bool {
        let founds = |change: &ChangeView| change.kind == ChangeKind::Found;
        self.view.as_ref().is_ok_and(|view| view.changes.iter().any(founds))
    }

    /// Returns true if the node leads a group with a quorum.
    pub fn leads(&self, group: &str) -> bool {
        self.group(group)
            .is_some_and(|group| group.role == Role::Leader && group.leader == Some(self.node.id))
    }

    /// Returns the backup that the node was restored from, until the bootstrap is complete.
    pub fn restored(&self) -> Option<&Restored> {
        self.view.as_ref().ok()?.founding.as_ref()?.restored.as_ref()
    }

    /// Returns the id of the node's cluster, if it has one.
    pub fn cluster_id(&self) -> Option<&str> {
        self.view.as_ref().ok()?.cluster_id.as_deref()
    }
}

/// Returns true if any of the nodes knows the group to be bootstrapped.
pub fn is_formed(polled: &[NodeReport], group: &str) -> bool {
    polled.iter().any(|polled| polled.has_voters(group))
}

/// Returns true if one of the nodes leads the group, and a majority of the voters is in its term.
fn has_agreed_leader(polled: &[NodeReport], group: &str) -> bool {
    let leaders = polled.iter().filter(|node| node.leads(group));
    leaders.filter_map(|leader| leader.group(group)).any(|led| {
        let voters = polled.iter().filter(|voter| led.voters.contains(&voter.node.id));
        let views = voters.filter_map(|voter| voter.group(group));
        views.filter(|view| view.term == led.term).count() * 2 > led.voters.len()
    })
}

/// Fails if any node rejected the request for a missing or invalid API key.
pub fn check_authenticated(polled: &[NodeReport]) -> Result<(), Failed> {
    for NodeReport { node, view, .. } in polled {
        if let Some(why) = view.as_ref().err().filter(|why| why.needs_key()) {
            let text = format!(
                "node {} requires an API key: pass one with --api-key. Its response was: {why}",
                node.id
            );
            return Err(Failed::new(Exit::Failed, text));
        }
    }
    Ok(())
}

impl Nodes {
    pub fn new(
        nodes: impl IntoIterator<Item = NodeView>,
        access: Access,
        source: &'static str,
    ) -> Self {
        let mut nodes: Vec<NodeView> = nodes.into_iter().collect();
        nodes.sort_by_key(|node| node.id);
        Self { nodes, access, source }
    }

    /// Returns the nodes' regions.
    pub fn regions(&self) -> BTreeSet<&str> {
        self.nodes.iter().map(|node| node.region.as_str()).collect()
    }

    /// Polls all nodes concurrently, waiting at most [`NODE_TIMEOUT`] for a hung one.
    pub async fn poll(&self) -> Result<Vec<NodeReport>, Failed> {
        Ok(join_all(self.polls()?).await)
    }

    fn polls(&self) -> Result<Vec<impl Future<Output = NodeReport> + use<>>, Failed> {
        let mut polls = Vec::new();
        for node in self.nodes.iter().cloned() {
            let client = client_of(&node.http, &self.access)?;
            polls.push(async move {
                let view = poll(&client).await;
                NodeReport { node, client, view }
            });
        }
        Ok(polls)
    }

    /// Polls the nodes until a majority of a group agrees on its leader, or all have been polled.
    async fn poll_group(&self, group: &str) -> Result<Vec<NodeReport>, Failed> {
        let mut polls: FuturesUnordered<_> = self.polls()?.into_iter().collect();
        let mut polled = Vec::new();
        while !has_agreed_leader(&polled, group)
            && let Some(report) = polls.next().await
        {
            polled.push(report);
        }
        Ok(polled)
    }

    /// Waits for a group to have a leader, and returns it.
    pub async fn leader(&self, group: &str) -> Result<NodeReport, Failed> {
        let give_up = Instant::now() + LEADER_TIMEOUT;
        loop {
            let polled = self.poll_group(group).await?;
            if !is_formed(&polled, group) {
                check_authenticated(&polled)?;
            }
            // A deposed leader may not know it yet, so take the highest term.
            let leaders = polled.into_iter().filter(|polled| polled.leads(group));
            if let Some(leader) =
                leaders.max_by_key(|polled| polled.group(group).map(|group| group.term))
            {
                return Ok(leader);
            }
            if Instant::now() > give_up {
                let recovery = match group {
                    GLOBAL => format!("the whole cluster must be restored: {WHOLE_RESTORE}"),
                    _ => "`ratequeue doctor` shows how to recover".to_owned(),
                };
                let text = format!(
                    "group {group} has no leader: check that a majority of its voters is running. \
                     If a majority is lost for good, {recovery}"
                );
                return Err(Failed::new(Exit::Failed, text));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs an idempotent request on a group's leader, and retries if leadership changes.
    pub async fn at_leader<T>(
        &self,
        group: &str,
        act: impl AsyncFn(&NodeReport) -> Result<T, ClientError>,
    ) -> Result<T, Failed> {
        let give_up = Instant::now() + LEADER_TIMEOUT * 2;
        loop {
            let leader = self.leader(group).await?;
            match act(&leader).await {
                Err(error) if is_transient(&error) && Instant::now() < give_up => {}
                done => return done.map_err(failed),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a client for one node.
    pub fn client(&self, id: u64) -> Result<Client, Failed> {
        client_of(&self.node(id)?.http, &self.access)
    }

    /// Returns the region of a node.
    pub fn region_of(&self, id: u64) -> Result<&str, Failed> {
        Ok(&self.node(id)?.region)
    }

    fn node(&self, id: u64) -> Result<&NodeView, Failed> {
        self.nodes.iter().find(|node| node.id == id).ok_or_else(|| {
            let ids: Vec<u64> = self.nodes.iter().map(|node| node.id).collect();
            let add = if self.source == FILE {
                ". Add it there first"
            } else {
                ". It may have been removed already"
            };
            Failed::new(
                Exit::Usage,
                format!("{} has no node {id}: its nodes are {ids:?}{add}", self.source),
            )
        })
    }

    /// Returns the named group, or that of the only region.
    pub fn group_of(&self, group: Option<&str>) -> Result<String, Failed> {
        let regions = self.regions();
        match (group, regions.first()) {
            (Some(group), _) if group == GLOBAL || regions.contains(group) => Ok(group.to_owned()),
            (None, Some(only)) if regions.len() == 1 => Ok((*only).to_owned()),
            _ => {
                let groups: Vec<_> = regions.into_iter().chain([GLOBAL]).collect();
                Err(Failed::new(Exit::Usage, format!("--group must be one of {groups:?}")))
            }
        }
    }
}

/// Creates a client for one node. A failed connection ends before [`poll`] times out, which
/// preserves its cause.
pub fn client_of(url: &str, access: &Access) -> Result<Client, Failed> {
    let client = access.client(url, NODE_TIMEOUT)?.with_failover_timeout(REFUSED_TIMEOUT);
    client.and_then(|client| client.with_connect_timeout(CONNECT_TIMEOUT)).map_err(failed)
}

/// Fetches a node's view of the cluster.
pub async fn poll(client: &Client) -> Result<ClusterView, PollError> {
    match tokio::time::timeout(NODE_TIMEOUT, client.cluster()).await {
        Ok(Ok(view)) => Ok(view),
        Ok(Err(ClientError::Unavailable(unavailable))) => Err(PollError::Unavailable(unavailable)),
        Ok(Err(error)) => Err(PollError::Call(error)),
        Err(_) => Err(PollError::TimedOut),
    }
}

/// Returns true if a retry on the next leader may succeed.
fn is_transient(error: &ClientError) -> bool {
    let codes = [ErrorCode::NoQuorum, ErrorCode::UnknownOutcome, ErrorCode::ShuttingDown];
    error.code().is_none_or(|code| codes.contains(&code))
}
