//! The status and measurements of a group.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::ServerState;
use openraft::metrics::RaftMetrics;
use ratequeue_storage::Fsyncs;

use crate::format::types::Types;
use crate::histogram::HistogramCounts;
use crate::node::{Address, NodeId};

/// A node's role in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeRole {
    /// The leader.
    Leader,
    /// A voter that follows a leader.
    Follower,
    /// A voter that is requesting votes.
    Candidate,
    /// A member without a vote, or a node before the bootstrap.
    Learner,
    /// The group has stopped on this node.
    Stopped,
}

/// A member's replication progress, as known to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The last entry known to be replicated.
    pub matched: Option<u64>,
    /// The number of entries not yet replicated.
    pub lag: u64,
}

/// The newest checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointStatus {
    /// The sequence number, from 1.
    pub sequence: u64,
    /// The last entry included.
    pub applied: Option<u64>,
    /// The number of records.
    pub records: u64,
    /// The size of the records in bytes.
    pub bytes: u64,
    /// The age in log time. It also grows while the group is idle.
    pub age: Duration,
}

/// Measurements taken on this node since the group was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMeasures {
    /// Latency from submission to outcome of the commands proposed here, in microseconds.
    pub decisions_us: HistogramCounts,
    /// Commands per entry proposed here.
    pub entry_commands: HistogramCounts,
    /// Latency from appending an entry until it is durable, in microseconds.
    pub durable_us: HistogramCounts,
    /// The fsyncs of the log.
    pub fsyncs: Fsyncs,
}

/// One node's view of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group's name.
    pub name: String,
    /// This node.
    pub node: NodeId,
    /// This node's role.
    pub role: NodeRole,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The term.
    pub term: u64,
    /// The voters and their addresses.
    pub voters: BTreeMap<NodeId, Address>,
    /// The group is in joint consensus. The current or next leader must complete the change.
    pub is_joint: bool,
    /// Index of the entry that introduced this membership.
    pub members_index: Option<u64>,
    /// The learners and their addresses.
    pub learners: BTreeMap<NodeId, Address>,
    /// Index of the last entry in this node's log.
    pub last_log_index: Option<u64>,
    /// Index of the last entry that this node knows to be committed.
    pub committed: Option<u64>,
    /// Index of the last entry that this node has applied.
    pub applied: Option<u64>,
    /// Index of the last entry that this node has purged from its log.
    pub purged: Option<u64>,
    /// Replication progress of the other members. Empty unless this node leads.
    pub progress: BTreeMap<NodeId, Progress>,
    /// The newest checkpoint on this node.
    pub checkpoint: Option<CheckpointStatus>,
    /// The number of checkpoints that have failed a read since the group was opened.
    pub checkpoint_read_errors: u64,
    /// Bytes of this node's log on disk.
    pub log_bytes: u64,
    /// Approximate bytes of entries that a restart would replay.
    pub replay_bytes: u64,
}

impl GroupStatus {
    /// Returns true if the membership is applied here and is not joint.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        !self.is_joint && self.members_index.is_some() && self.applied >= self.members_index
    }

    pub(crate) fn of(name: &str, metrics: &RaftMetrics<Types>) -> Self {
        let membership = metrics.membership_config.membership();
        let voters: Vec<NodeId> = membership.voter_ids().collect();
        let (voters, learners) = membership
            .nodes()
            .map(|(id, address)| (*id, address.clone()))
            .partition::<BTreeMap<_, _>, _>(|(id, _)| voters.contains(id));

        let last = metrics.last_log_index;
        let progress = metrics.replication.iter().flatten().filter(|(id, _)| *id != &metrics.id);
        let progress = progress.map(|(id, matched)| {
            let matched = matched.as_ref().map(|id| id.index);
            let next = |index: Option<u64>| index.map_or(0, |index| index.saturating_add(1));
            (*id, Progress { matched, lag: next(last).saturating_sub(next(matched)) })
        });

        Self {
            name: name.to_owned(),
            node: metrics.id,
            role: match metrics.state {
                ServerState::Leader => NodeRole::Leader,
                ServerState::Follower => NodeRole::Follower,
                ServerState::Candidate => NodeRole::Candidate,
                ServerState::Learner => NodeRole::Learner,
                ServerState::Shutdown => NodeRole::Stopped,
            },
            leader: metrics.current_leader,
            term: metrics.current_term,
            voters,
            members_index: metrics.membership_config.log_id().as_ref().map(|id| id.index),
            is_joint: membership.get_joint_config().len() > 1,
            learners,
            last_log_index: last,
            committed: metrics.local_committed.as_ref().map(|id| id.index),
            applied: metrics.last_applied.as_ref().map(|id| id.index),
            purged: metrics.purged.as_ref().map(|id| id.index),
            progress: progress.collect(),
            checkpoint: None,
            checkpoint_read_errors: 0,
            log_bytes: 0,
            replay_bytes: 0,
        }
    }
}
