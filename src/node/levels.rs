//! Keeps the feature levels of a node's two groups in step.
//!
//! Every node is a member of the global group, so its level rises only when the whole cluster is
//! upgraded. A region never exceeds that level, which keeps a rollback possible until then.

use std::time::Duration;

use ratequeue_raft::{Group, NodeId, SubmitError, Transport};
use tokio::sync::watch;

use super::member::Member;
use super::regions::is_founding;

/// Poll interval while the cluster is new and requests wait for its first level.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_millis(20);
/// Poll interval while the global group is below this node's highest level.
const UPGRADE_INTERVAL: Duration = Duration::from_millis(500);

/// Publishes the level of the global group as the ceiling of the region, until it is `level_max`.
pub async fn cap_region(global: Group, level_max: u32, ceiling: watch::Sender<Option<u32>>) {
    // A new group's level may be about to rise. Its leader serves reads once that is settled.
    while global.is_new() && global.level() < level_max && global.read_barrier().await.is_err() {
        tokio::time::sleep(BOOTSTRAP_INTERVAL).await;
    }
    loop {
        let level = global.level();
        ceiling.send_replace(Some(level));
        if level >= level_max {
            return;
        }
        tokio::time::sleep(UPGRADE_INTERVAL).await;
    }
}

/// Caps the global group at the level of all `founders` until the bootstrap is complete. The group
/// starts with its voters only, and could not add a learner whose level it has passed.
pub async fn cap_global(
    global: Group,
    founders: Vec<NodeId>,
    transport: &dyn Transport,
    level_max: u32,
    ceiling: watch::Sender<Option<u32>>,
) {
    let is_complete = || {
        let members = global.members_applied();
        !members.is_empty() && !members.values().any(is_founding)
    };
    while !founders.is_empty() && !is_complete() {
        let levels = founders.iter().filter_map(|node| transport.feature_level(*node));
        ceiling.send_replace(Some(levels.fold(level_max, u32::min)));
        tokio::time::sleep(BOOTSTRAP_INTERVAL).await;
    }
    ceiling.send_replace(Some(level_max));
}

impl Member {
    /// Checks that the node can serve its region: the region has a quorum, and both groups have
    /// their initial feature level on this node. Only a new cluster needs the global group for it.
    ///
    /// # Errors
    /// As [`Group::read_barrier`].
    pub async fn ready(&self) -> Result<(), SubmitError> {
        self.region.read_barrier().await?;
        if self.global.is_new() && self.global.level() < self.region.level() {
            self.global.read_barrier().await?;
        }
        Ok(())
    }
}
