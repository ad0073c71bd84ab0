//! The nodes of a cluster, asked all at once.

use std::collections::BTreeSet;
use std::time::Instant;

use futures::future::join_all;
use ratequeue_api::ErrorCode;
use ratequeue_api::client::{Client, ClientError, Unavailable};
use ratequeue_api::cluster::{
    ChangeKind, ChangeView, ClusterView, GroupView, NodeView, Restored, Role,
};

use super::{LEADER_WITHIN, LOOK_PAUSE, NODE_PATIENCE};
use crate::cli::connection::Access;
use crate::cli::{DEAD_AFTER, failed};
use crate::config::GLOBAL;
use crate::exit::{Exit, Failed};

/// What says which nodes there are, when it is a file.
pub const FILE: &str = "the file";

/// The nodes of a cluster.
#[derive(Debug)]
pub struct Nodes {
    /// In the order of their ids.
    nodes: Vec<NodeView>,
    access: Access,
    /// What says that there are these: [`FILE`], or the cluster itself.
    source: &'static str,
}

/// Why a node says nothing of the cluster.
#[derive(Debug, thiserror::Error)]
pub enum Silence {
    /// It could not be asked.
    #[error("{0}")]
    NoClient(String),
    /// It decided nothing in time.
    #[error("{}", .0.why())]
    Unavailable(Unavailable),
    /// It answered something else.
    #[error(transparent)]
    Call(ClientError),
    /// It did not answer in time.
    #[error("no answer in {} s", DEAD_AFTER.as_secs())]
    Late,
}

impl Silence {
    /// Whether it says nothing without an API key.
    pub fn asks_for_key(&self) -> bool {
        matches!(self, Self::Call(error) if error.code() == Some(ErrorCode::Unauthenticated))
    }
}

/// A node, and what it answered.
#[derive(Debug)]
pub struct NodeReport {
    pub node: NodeView,
    pub client: Client,
    /// What it says of itself; why it does not answer otherwise.
    pub view: Result<ClusterView, Silence>,
}

impl NodeReport {
    /// A group, as this node sees it; nothing when it is not in it.
    pub fn group(&self, name: &str) -> Option<&GroupView> {
        self.view.as_ref().ok()?.groups.get(name)
    }

    /// The group of its region.
    pub fn own_group(&self) -> Option<&GroupView> {
        self.group(&self.node.region)
    }

    /// Whether a group is formed, as far as it knows.
    pub fn has_voters(&self, group: &str) -> bool {
        self.group(group).is_some_and(|group| !group.voters.is_empty())
    }

    /// Whether it knows a node as a member of one of its groups.
    pub fn knows(&self, id: u64) -> bool {
        let groups = self.view.iter().flat_map(|view| view.groups.values());
        groups.into_iter().any(|group| group.voters.contains(&id) || group.learners.contains(&id))
    }

    /// Whether its cluster is still being formed, as far as it knows.
    pub fn is_founding(&self) -> bool {
        let founds = |change: &ChangeView| change.kind == ChangeKind::Found;
        self.view.as_ref().is_ok_and(|view| view.changes.iter().any(founds))
    }

    /// Whether it leads a group, and a majority follows.
    pub fn leads(&self, group: &str) -> bool {
        self.group(group)
            .is_some_and(|group| group.role == Role::Leader && group.leader == Some(self.node.id))
    }

    /// The backup that its cluster begins with, until that is formed.
    pub fn restored(&self) -> Option<&Restored> {
        self.view.as_ref().ok()?.founding.as_ref()?.restored.as_ref()
    }

    /// The cluster it is part of, if any.
    pub fn cluster_id(&self) -> Option<&str> {
        self.view.as_ref().ok()?.cluster_id.as_deref()
    }
}

/// Whether a group is formed, as far as those who were asked know.
pub fn is_formed(asked: &[NodeReport], group: &str) -> bool {
    asked.iter().any(|asked| asked.has_voters(group))
}

/// Refuses to go on when nodes that were asked say nothing without an API key.
pub fn refuse_without_key(asked: &[NodeReport]) -> Result<(), Failed> {
    let asks_for_key =
        |asked: &&NodeReport| asked.view.as_ref().err().is_some_and(Silence::asks_for_key);
    let Some(asked) = asked.iter().find(asks_for_key) else { return Ok(()) };
    let text = format!("node {} asks for an API key: give one (--api-key)", asked.node.id);
    Err(Failed::new(Exit::Failed, text))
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

    /// The regions that they are in, in the order of their names.
    pub fn regions(&self) -> BTreeSet<&str> {
        self.nodes.iter().map(|node| node.region.as_str()).collect()
    }

    /// Asks every node, all at once; gives them in the order of their ids. A dead one costs a
    /// second.
    pub async fn ask(&self) -> Result<Vec<NodeReport>, Failed> {
        let mut asking = Vec::new();
        for node in self.nodes.iter().cloned() {
            let client = client_of(&node.http, &self.access)?;
            asking.push(async move {
                let view = look(&client).await;
                NodeReport { node, client, view }
            });
        }
        Ok(join_all(asking).await)
    }

    /// The leader of a group, waited for while there is none.
    pub async fn leader(&self, group: &str) -> Result<NodeReport, Failed> {
        let give_up = Instant::now() + LEADER_WITHIN;
        loop {
            let asked = self.ask().await?;
            // One that was deposed and has not heard of it believes that it leads, in an earlier
            // term.
            let leaders = asked.into_iter().filter(|asked| asked.leads(group));
            if let Some(leader) =
                leaders.max_by_key(|asked| asked.group(group).map(|group| group.term))
            {
                return Ok(leader);
            }
            if Instant::now() > give_up {
                let text = format!("group {group} has no leader: are most of its voters running?");
                return Err(Failed::new(Exit::Failed, text));
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }

    /// Has the leader of a group do something that may be done twice. Again, when it does not lead
    /// any more.
    pub async fn at_leader<T>(
        &self,
        group: &str,
        act: impl AsyncFn(&NodeReport) -> Result<T, ClientError>,
    ) -> Result<T, Failed> {
        let give_up = Instant::now() + LEADER_WITHIN * 2;
        loop {
            let leader = self.leader(group).await?;
            match act(&leader).await {
                Err(error) if is_passing(&error) && Instant::now() < give_up => {}
                done => return done.map_err(failed),
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    }

    /// The region of a node, or what to do about a wrong id.
    pub fn region_of(&self, id: u64) -> Result<&str, Failed> {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.map(|node| node.region.as_str()).ok_or_else(|| {
            let ids: Vec<u64> = self.nodes.iter().map(|node| node.id).collect();
            let add = if self.source == FILE { ". Add it there first" } else { "" };
            Failed::new(
                Exit::Usage,
                format!("{} has no node {id}: it has {ids:?}{add}", self.source),
            )
        })
    }

    /// The group that is meant: the one named, or that of the only region.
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

/// The client of one node. It says why it cannot connect before [`look`] gives it up.
pub fn client_of(url: &str, access: &Access) -> Result<Client, Failed> {
    let client = access.client(url, NODE_PATIENCE)?;
    client.hasty(DEAD_AFTER * 4 / 5).map_err(failed)
}

/// What a node says of the cluster; why it does not otherwise.
pub async fn look(client: &Client) -> Result<ClusterView, Silence> {
    match tokio::time::timeout(DEAD_AFTER, client.cluster()).await {
        Ok(Ok(view)) => Ok(view),
        Ok(Err(ClientError::Unavailable(unavailable))) => Err(Silence::Unavailable(unavailable)),
        Ok(Err(error)) => Err(Silence::Call(error)),
        Err(_) => Err(Silence::Late),
    }
}

/// Whether the next leader may answer what this one did not.
fn is_passing(error: &ClientError) -> bool {
    let codes = [ErrorCode::NoQuorum, ErrorCode::UnknownOutcome, ErrorCode::ShuttingDown];
    error.code().is_none_or(|code| codes.contains(&code))
}
