//! Membership changes. They run on the leader, one at a time.
//!
//! A node joins as a learner and becomes a voter only after it has caught up, so a majority always
//! has the log. A change of several voters uses joint consensus (Raft dissertation, section 4.3).
//! Adding or removing one takes a single entry, once the leader has committed an entry of its term.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use openraft::ChangeMembers;
use openraft::async_runtime::{Instant as _, WatchReceiver};
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};

use crate::caps;
use crate::error::SubmitError;
use crate::format::membership::check_size;
use crate::format::types::Types;
use crate::group::handle::Group;
use crate::node::{Address, NodeId};
use crate::propose::proposal;

/// An error changing the membership or the leader.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node is not the leader, or the group is unavailable.
    #[error(transparent)]
    Submit(SubmitError),
    /// Another change is in progress.
    #[error("another membership change is in progress")]
    InProgress,
    /// The change is invalid.
    #[error("{0}")]
    Refused(String),
    /// The change would reduce the group's fault tolerance.
    #[error("group {group} would tolerate the loss of {after} voters instead of {before}")]
    FewerLosses {
        /// The group.
        group: String,
        /// Voter failures tolerated now.
        before: usize,
        /// Voter failures tolerated after the change.
        after: usize,
    },
    /// The leader cannot reach a majority of the new voters.
    #[error(
        "only {answering} of the {voters} voters that group {group} would have are reachable, \
         which is not a majority"
    )]
    NoMajority {
        /// The group.
        group: String,
        /// The number of reachable voters.
        answering: usize,
        /// The number of voters.
        voters: usize,
    },
    /// The target of a leadership transfer did not take over in time. This node still leads, or
    /// none does.
    #[error("node {to} did not take over within {} ms", .within.as_millis())]
    NotTaken {
        /// The target.
        to: NodeId,
        /// The timeout.
        within: Duration,
    },
}

/// A change to a group's voters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VoterChange {
    /// Members to promote.
    pub add: BTreeSet<NodeId>,
    /// Voters to demote or remove.
    pub remove: BTreeSet<NodeId>,
    /// Keep removed voters as learners.
    pub keep: bool,
    /// Allow the fault tolerance to decrease.
    pub shrink: bool,
}

impl VoterChange {
    /// Validates the change and returns the resulting voters, given the current ones and which
    /// nodes the leader can reach.
    ///
    /// # Errors
    /// As [`Group::change_voters`].
    pub fn voters(
        &self,
        group: &str,
        now: &BTreeSet<NodeId>,
        answers: impl Fn(NodeId) -> bool,
    ) -> Result<BTreeSet<NodeId>, ChangeError> {
        let wanted: BTreeSet<NodeId> =
            now.union(&self.add).filter(|node| !self.remove.contains(node)).copied().collect();
        let (before, after) = (tolerated_losses(now.len()), tolerated_losses(wanted.len()));

        let group = group.to_owned();
        if wanted.is_empty() {
            return Err(ChangeError::Refused(format!("group {group} would have no voter")));
        }
        if after < before && !self.shrink {
            return Err(ChangeError::FewerLosses { group, before, after });
        }
        if wanted != *now {
            let answering = wanted.iter().filter(|node| answers(**node)).count();
            if answering * 2 <= wanted.len() {
                return Err(ChangeError::NoMajority { group, answering, voters: wanted.len() });
            }
        }
        Ok(wanted)
    }
}

/// Returns how many of `voters` can fail without losing the majority.
#[must_use]
pub fn tolerated_losses(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

impl Group {
    /// Adds learners or updates members' addresses. Returns once the change is committed, without
    /// waiting for the learners to catch up.
    ///
    /// # Errors
    /// [`ChangeError`], with [`SubmitError::NotLeader`] on a follower.
    pub async fn add_learners(&self, nodes: BTreeMap<NodeId, Address>) -> Result<(), ChangeError> {
        let status = self.status();
        let known = |node: &NodeId| status.voters.get(node).or_else(|| status.learners.get(node));
        let (moved, added): (BTreeMap<_, _>, BTreeMap<_, _>) = nodes
            .into_iter()
            .filter(|(node, at)| known(node) != Some(at))
            .partition(|(node, _)| known(node).is_some());

        if let Some((node, level)) = self.first_behind(added.keys()) {
            let group = self.level();
            return Err(ChangeError::Refused(format!(
                "node {node} supports only feature level {level}, but group {} is at level \
                 {group}: install the version that the others run",
                self.name()
            )));
        }

        let members = status.voters.len() + status.learners.len() + added.len();
        check_size(members, moved.values().chain(added.values()))
            .map_err(|error| ChangeError::Refused(error.to_string()))?;
        for change in [ChangeMembers::SetNodes(moved), ChangeMembers::AddNodes(added)] {
            let (ChangeMembers::SetNodes(nodes) | ChangeMembers::AddNodes(nodes)) = &change else {
                continue;
            };
            if nodes.is_empty() {
                continue;
            }
            self.change(change, true).await?;
        }

        Ok(())
    }

    /// Updates a member's address. Returns once the change is committed.
    ///
    /// # Errors
    /// [`ChangeError`], also for an unknown node, and with [`SubmitError::NotLeader`] on a
    /// follower.
    pub async fn set_address(&self, node: NodeId, address: Address) -> Result<(), ChangeError> {
        let status = self.status();
        if !status.voters.contains_key(&node) && !status.learners.contains_key(&node) {
            return Err(ChangeError::Refused(format!(
                "node {node} is not a member of group {}",
                self.name()
            )));
        }
        self.add_learners([(node, address)].into()).await
    }

    /// Returns the number of chunks that this leader has sent of a snapshot that `node` still needs.
    #[must_use]
    pub fn snapshot_progress(&self, node: NodeId) -> Option<u64> {
        self.replica().snapshots_sent.frames(node)
    }

    /// Finds a node that does not support the group's feature level, and returns its highest level.
    fn first_behind<'a>(
        &self,
        mut nodes: impl Iterator<Item = &'a NodeId>,
    ) -> Option<(NodeId, u32)> {
        let level = self.level();
        nodes.find_map(|node| {
            let follows = self.transport().feature_level(*node)?;
            (follows < level).then_some((*node, follows))
        })
    }

    /// Promotes and demotes voters in one change. Repeating it completes an interrupted change.
    ///
    /// # Errors
    /// [`ChangeError::FewerLosses`] unless `shrink` is set, [`ChangeError::NoMajority`] if too few
    /// of the new voters respond, and [`SubmitError::NotLeader`] on a follower.
    pub async fn change_voters(&self, change: VoterChange) -> Result<(), ChangeError> {
        let now: BTreeSet<NodeId> = self.status().voters.into_keys().collect();
        let answering = self.responded_within(self.timing().election_max);
        let answers = |node: NodeId| node == self.node() || answering.contains(&node);
        change.voters(self.name(), &now, answers)?;

        let VoterChange { add, remove, keep, shrink: _ } = change;
        let changes = vec![ChangeMembers::AddVoterIds(add), ChangeMembers::RemoveVoters(remove)];
        self.change(ChangeMembers::Batch(changes), keep).await
    }

    /// Removes a learner.
    ///
    /// # Errors
    /// [`ChangeError`], with [`SubmitError::NotLeader`] on a follower.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), ChangeError> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node])), false).await
    }

    /// Applies a change, after waiting briefly for an earlier one, such as a previous leader's. It
    /// is spawned so that both steps of a joint change complete even if the caller is cancelled.
    async fn change(
        &self,
        change: ChangeMembers<NodeId, Address>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        let give_up = Instant::now() + caps::MEMBERSHIP_CHANGE_TIMEOUT;
        loop {
            let (raft, change) = (self.raft().clone(), change.clone());
            let changing =
                tokio::spawn(async move { raft.change_membership(change, retain).await });
            let changed = changing
                .await
                .map_err(|_ended| ChangeError::Submit(SubmitError::UnknownOutcome))?;
            match changed.map_err(|error| self.change_error(error)) {
                Err(ChangeError::InProgress) if Instant::now() < give_up => {
                    tokio::time::sleep(caps::RETRY_PAUSE).await
                }
                Err(error) => return Err(error),
                Ok(_) => return Ok(()),
            }
        }
    }

    /// Returns the members that have responded to this leader within `limit`.
    pub(crate) fn responded_within(&self, limit: Duration) -> BTreeSet<NodeId> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let heard = metrics.heartbeat.iter().flatten();
        heard
            .filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() <= limit))
            .map(|(id, _)| *id)
            .collect()
    }

    fn change_error(&self, error: RaftError<Types, ClientWriteError<Types>>) -> ChangeError {
        match error {
            RaftError::Fatal(_) => ChangeError::Submit(SubmitError::ShuttingDown),
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                ChangeError::Submit(proposal::not_leader(&forward, self.node()))
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_),
            )) => ChangeError::InProgress,
            RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
                ChangeError::Refused(error.to_string())
            }
            RaftError::APIError(
                ClientWriteError::LogEntryDiscarded(_) | ClientWriteError::PreconditionFailed(_),
            ) => ChangeError::Submit(SubmitError::UnknownOutcome),
        }
    }
}
