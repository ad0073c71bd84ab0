//! Cluster bootstrap, membership changes and status.
//!
//! ```text
//!  admit    the global leader validates a request and records it in the address book
//!  region   the leader of the node's region adds or removes it there
//!  global   the global leader updates the global voters and clears the record
//! ```
//! The address book is the global group's membership, which every node replicates, and a
//! [`book::Change`] in it records a change in progress. Each leader polls the book ([`drive`]) and
//! takes the next idempotent step. A change therefore needs no connected client and survives leader
//! failures. Only one runs at a time.
//!
//! See [`bootstrap`] for how the groups are first formed, and [`restore`] for how a region returns
//! from a backup.

mod address;
mod admit;
pub mod advice;
mod book;
pub mod bootstrap;
mod checks;
mod global;
pub mod leader;
mod region;
pub mod removal;
mod restore;
mod survey;
pub mod view;
mod votes;

use std::time::Duration;

use ratequeue_raft::{ChangeError, FormError, Group, NodeId, SubmitError, VoterChange};

pub use crate::node::global_voters;
pub use address::advertise as advertise_address;
pub use admit::admit;
pub use restore::own_status as restore_status;
pub use survey::response_timeout;

use crate::node::{Member, Node};
use book::AddressBook;

/// Delay between the steps of a change.
const STEP_PAUSE: Duration = Duration::from_millis(100);
/// Poll interval while no change is in progress.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A learner this many entries behind counts as caught up.
const LAG_MAX: u64 = 100;

/// The reason why a membership change, or one of its steps, is rejected.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The group is unavailable, or this node is not its leader.
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// The group rejected the change.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// The group cannot be formed.
    #[error(transparent)]
    Form(#[from] FormError),
    /// A node does not respond at its address.
    #[error(
        "node {node} is not reachable as a node of this cluster at its peer address {peer} \
         ({why}): start it and open the port"
    )]
    Unreached {
        /// The node.
        node: NodeId,
        /// The address.
        peer: String,
        /// The probe's error.
        why: String,
    },
    /// The request names another region than the node's own cluster file.
    #[error(
        "node {node} is in region {theirs} according to its cluster file, not {ours}: give all \
         nodes the same file"
    )]
    OtherRegion {
        /// The node.
        node: NodeId,
        /// Its region in its own file.
        theirs: String,
        /// Its region in the request or the address book.
        ours: String,
    },
    /// Some nodes use a different timing for the global group.
    #[error(
        "nodes {nodes:?} were started with a round trip between regions of {theirs} ms, and the \
         leader with {ours} ms: restart every node with the new cluster file, one at a time, and \
         retry"
    )]
    OtherTiming {
        /// The nodes with the other timing.
        nodes: Vec<NodeId>,
        /// Their round-trip time.
        theirs: u64,
        /// This node's round-trip time.
        ours: u64,
    },
    /// The region has nodes, but none with its data responds.
    #[error(
        "region {region} has nodes already ({nodes:?}), but no leader: bring them back and \
         retry. If they are lost permanently, {recovery}. To give up the region's resources and \
         usage instead, run `ratequeue cluster remove-node --id N` with --shrink and --discard-usage \
         for each of them"
    )]
    NoLeader {
        /// The region.
        region: String,
        /// Its nodes.
        nodes: Vec<NodeId>,
        /// The procedure that keeps its data.
        recovery: String,
    },
    /// The region has no leader, but some of its nodes respond.
    #[error(
        "region {region} has no leader: bring back a majority of its nodes {nodes:?} and retry. \
         If they are lost permanently, do not remove them yet, because that drops the resources \
         and usage that nodes {survivors:?} still have. Instead, {recovery}"
    )]
    LostMajority {
        /// The region.
        region: String,
        /// Its nodes.
        nodes: Vec<NodeId>,
        /// The nodes that respond with its data.
        survivors: Vec<NodeId>,
        /// The procedure that keeps that data.
        recovery: String,
    },
    /// The region was removed together with its resources.
    #[error(
        "region {0} was removed, but resource names are still reserved for it: give the new \
         region a new name, or bring the old one back from a backup with `ratequeue restore \
         --region {0}`"
    )]
    RegionIsGone(String),
    /// The region cannot be restored, or the node belongs to its time before a restore.
    #[error(transparent)]
    Restore(#[from] restore::Obstacle),
    /// The region's resources would have no voter left.
    #[error(
        "node {node} is the only voter of region {region}, where resources live. Delete them, or \
         add another node to the region first"
    )]
    OnlyVoter {
        /// The node.
        node: NodeId,
        /// Its region.
        region: String,
    },
    /// The change would abandon a region that may return.
    #[error(
        "node {node} is unreachable and is the last node of region {region}, where resources \
         live: bring it back, or repeat this with --shrink to abandon the region and its \
         resources. To keep them although the node is lost for good, {recovery}"
    )]
    LastOfRegion {
        /// The node.
        node: NodeId,
        /// Its region.
        region: String,
        /// The procedure that keeps its data.
        recovery: String,
    },
    /// The node is the cluster's last.
    #[error("node {0} is the only node of the cluster: it cannot be removed")]
    LastNode(NodeId),
    /// The group's fault tolerance would decrease.
    #[error(
        "without node {node}, group {group} would have the voters {voters:?} and tolerate the \
         loss of {after} instead of {before}. Add a node first, use replace-node, or repeat this \
         with --shrink to accept this"
    )]
    FewerLosses {
        /// The node.
        node: NodeId,
        /// The group.
        group: String,
        /// The remaining voters.
        voters: Vec<NodeId>,
        /// Voter failures tolerated now.
        before: usize,
        /// Voter failures tolerated after the change.
        after: usize,
    },
    /// The group would be left without a majority.
    #[error(
        "without node {node}, only {healthy} of the {count} voters {voters:?} of group {group} \
         would be healthy, which is not a majority: bring one back or replace a lost one, and \
         retry",
        count = .voters.len()
    )]
    NoMajority {
        /// The node.
        node: NodeId,
        /// The group.
        group: String,
        /// The number of healthy remaining voters.
        healthy: usize,
        /// The remaining voters.
        voters: Vec<NodeId>,
    },
    /// The group is in joint consensus, which ends automatically.
    #[error("group {0} is changing its voters")]
    Unsettled(String),
    /// The node to be replaced is not a voter.
    #[error(
        "node {node} does not vote in group {region}: use add-node for the new node, and \
         remove-node for node {node} if it is still a member"
    )]
    NoVoter {
        /// The node.
        node: NodeId,
        /// The group.
        region: String,
    },
    /// The replacement is already a voter.
    #[error("node {with} already votes in group {region}: use remove-node to remove node {node}")]
    BothVote {
        /// The node to be replaced.
        node: NodeId,
        /// The replacement.
        with: NodeId,
        /// The group.
        region: String,
    },
    /// The replacement has the same id.
    #[error(
        "a node id cannot be reused: give the new node another id, and add it to the cluster file"
    )]
    SameId,
    /// The node is not a member of the cluster.
    #[error(
        "node {0} is not a member of the cluster: add it first with `ratequeue cluster add-node`"
    )]
    NoMember(NodeId),
    /// A node disagrees about the bootstrap configuration.
    #[error("{0}")]
    NotFounded(String),
}

/// Carries out the changes in the address book, for the groups that this node leads. Runs forever.
pub async fn drive(node: &Node) {
    let member = node.joined().await;
    if member.regions.peers().is_none() {
        // A single node has no peer link.
        return;
    }
    loop {
        restore::reject_retired(member);
        let progress = step(node, member).await.unwrap_or_else(|refused| Some(refused.to_string()));
        let pause = if progress.is_some() { STEP_PAUSE } else { POLL_INTERVAL };
        node.changes.show(progress);
        tokio::time::sleep(pause).await;
    }
}

/// Takes the next step, and returns what it is waiting for, or `None` if there is nothing to do.
async fn step(node: &Node, member: &Member) -> Result<Option<String>, Refused> {
    if AddressBook::of(&member.global.members_applied()).is_empty() {
        return bootstrap::step(node, member).await;
    }
    if let Some(waits) = bootstrap::gather(node, member).await {
        return Ok(Some(waits));
    }
    if node.restores_region() {
        return restore::step(node, member).await;
    }
    let own = region::step(member).await?;
    let _one_at_a_time = node.changes.writing.lock().await;
    let all = global::step(node, member).await?;
    // On a node that leads both groups, the global step would only quote the previous progress.
    Ok(own.or(all))
}

/// Describes how far a new member is behind in a group that this node leads, unless it has caught up.
fn catching_up(group: &Group, id: NodeId) -> Option<String> {
    let (name, status) = (group.name(), group.status());
    let lag =
        status.progress.get(&id).and_then(|progress| progress.matched.and(Some(progress.lag)));
    Some(match (lag, group.snapshot_progress(id)) {
        (Some(..=LAG_MAX), _) => return None,
        (_, Some(chunks)) => {
            format!("node {id} has received {chunks} chunks of a snapshot of group {name}")
        }
        (Some(lag), None) => format!("node {id} is {lag} entries behind in group {name}"),
        (None, None) => format!("node {id} has not responded to the leader of group {name} yet"),
    })
}

/// Completes a joint voter change that an earlier leader left unfinished.
async fn finish_joint(group: &Group) -> Result<(), Refused> {
    if group.status().is_joint {
        let nothing = VoterChange { keep: true, shrink: true, ..VoterChange::default() };
        group.change_voters(nothing).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
