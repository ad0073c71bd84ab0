//! Keeps the feature levels of a node's two groups in step, and the data directory's format with them.
//!
//! Every node is a member of the global group, so its level rises only when the whole cluster is
//! upgraded. A region never exceeds that level, which keeps a rollback possible until then.

use std::sync::Arc;
use std::time::Duration;

use ratequeue_limiter::LEVEL_MAX;
use ratequeue_raft::{Group, NodeId, SubmitError, Transport};
use ratequeue_storage::{FORMAT, FORMAT_MAX};
use tokio::sync::watch;

use super::Node;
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

/// The data directory format for a feature level. Each level after 5 has a new one, because an older
/// version would take its records for corruption, and discard a checkpoint.
const fn format_of(level: u32) -> u32 {
    FORMAT + level.saturating_sub(5)
}
const _: () = assert!(format_of(LEVEL_MAX) == FORMAT_MAX, "a new level needs a new format");

impl Node {
    /// Raises the data directory's format with the feature level, up to this node's highest.
    pub async fn follow_level(&self) {
        let member = self.joined().await;
        let mut level = 0;
        while level < self.options.level_max {
            if member.level() > level {
                level = member.level();
                self.raise_format(level).await;
            }
            tokio::time::sleep(UPGRADE_INTERVAL).await;
        }
    }

    /// Raises the format for a feature level. After a failure, the shutdown or the next start retries.
    pub(super) async fn raise_format(&self, level: u32) {
        let data = Arc::clone(&self.data);
        let raising = tokio::task::spawn_blocking(move || data.raise_format(format_of(level)));
        if let Ok(Err(error)) = raising.await {
            tracing::warn!(%error, "cannot raise the format of the data directory");
        }
    }
}

impl Member {
    /// The higher feature level of the two groups.
    pub(super) fn level(&self) -> u32 {
        self.region.level().max(self.global.level())
    }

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
