//! Raises the feature level once every member has announced support for it in its peer link
//! handshake, up to the group's [`LevelCeiling`].
//!
//! A group starts at level 1. So that a new one never runs the old rules by accident, its leader
//! holds back commands and reads until the first raise is applied or is known not to come.

use std::sync::Arc;
use std::time::Instant;

use ratequeue_limiter::Command;

use crate::caps;
use crate::consensus::state_machine::Raft;
use crate::error::SubmitError;
use crate::group::handle::Group;
use crate::group::options::LevelCeiling;
use crate::group::tick::{TaskSubmitter, wait_to_lead};
use crate::node::NodeId;
use crate::propose::level;
use crate::propose::space::DiskPressure;
use crate::replica::Replica;
use crate::transport::Transport;

/// Returns the level that the group should have, or `None` while that is unknown.
fn target(
    raft: &Raft,
    replica: &Replica,
    transport: &dyn Transport,
    ceiling: &LevelCeiling,
) -> Option<u32> {
    let (supported, _) = level::followed_by_all(raft, replica, transport)?;
    if supported <= replica.level() {
        return Some(supported);
    }
    ceiling.borrow().map(|ceiling| ceiling.min(supported))
}

/// Raises the level while this node leads. Ends at the highest level that this node supports.
pub(crate) async fn raise(
    raft: Raft,
    replica: Arc<Replica>,
    transport: Arc<dyn Transport>,
    ceiling: LevelCeiling,
    commands: TaskSubmitter,
) {
    let mut roles = replica.roles.subscribe();
    while replica.level() < replica.level_max && wait_to_lead(&mut roles).await {
        let pause = match target(&raft, &replica, &*transport, &ceiling) {
            Some(level) if level > replica.level() => {
                match commands.submit(Command::RaiseLevel(level)).await {
                    None => return,
                    Some(true) => {
                        tracing::info!(group = replica.group, level, "feature level raised");
                        continue;
                    }
                    Some(false) => caps::RETRY_PAUSE,
                }
            }
            Some(_) if !replica.is_new() => caps::LEVEL_INTERVAL,
            // Requests may be waiting for the first raise.
            Some(_) | None => caps::RETRY_PAUSE,
        };
        tokio::time::sleep(pause).await;
    }
}

impl Group {
    /// Returns true if the group has not applied any command on this node.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.inner.replica.is_new()
    }

    /// Returns a member that keeps the level below `level`, as far as this node has seen the members.
    #[must_use]
    pub fn member_below(&self, level: u32) -> Option<NodeId> {
        let inner = &*self.inner;
        let (supported, node) =
            level::followed_by_all(&inner.raft, &inner.replica, &*inner.transport)?;
        node.filter(|_| supported < level)
    }

    /// Waits on the leader of a new group until it has its initial feature level.
    pub(super) async fn wait_for_initial_level(&self) -> Result<(), SubmitError> {
        let inner = &*self.inner;
        let mut deadline = None;
        while self.is_new() {
            if *inner.stop.borrow() || inner.health.borrow().failure().is_some() {
                return Err(SubmitError::ShuttingDown);
            }
            let role = inner.replica.roles.get();
            if role.leading.is_none() {
                let leader = role.leader.filter(|leader| *leader != self.node());
                return Err(SubmitError::NotLeader { leader });
            }
            let target = target(&inner.raft, &inner.replica, &*inner.transport, &inner.ceiling);
            if target.is_some_and(|target| target <= self.level()) {
                break;
            }
            if inner.space.room() < DiskPressure::Low {
                return Err(SubmitError::StorageFull);
            }
            let now = Instant::now();
            if now >= *deadline.get_or_insert(now + inner.timing.election_max) {
                return Err(SubmitError::NoQuorum);
            }
            tokio::time::sleep(caps::NEW_LEADER_POLL).await;
        }
        Ok(())
    }
}
