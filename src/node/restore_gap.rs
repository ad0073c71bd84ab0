//! Records the usage that a restore of the whole cluster has lost.
//!
//! Nodes of different releases can restore one backup together, and must arrive at the same state. So
//! the restore leaves the lost days in a file, and each node submits them once the cluster's feature
//! level allows it. Until then, a node adds them to the usage reports that it serves.

use std::sync::Arc;
use std::time::Duration;

use ratequeue_limiter::{Command, LEVEL_EDITS, RegionRestore};
use ratequeue_storage::{DataDir, LostDays, keys};

use super::restored::unreadable;
use super::{Node, StartError};
use crate::backup::RestoreError;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the restore that the cluster may not have recorded yet.
pub(super) fn pending(data: &DataDir) -> Result<Option<RegionRestore>, StartError> {
    let path = data.path().join(keys::FILE_LOST_DAYS);
    let days = data.lost_days().map_err(|error| unreadable(path, error))?;
    let restore = days.map(|LostDays { from, to }| RegionRestore::of_cluster(from, to));
    Ok(restore.transpose().map_err(RestoreError::from)?)
}

impl Node {
    /// Has the global group record the restore from which this node started.
    pub async fn record_restore(&self) {
        let member = self.joined().await;
        let Some(restore) = &member.restore else { return };
        while !member.global.read(|state| state.restores().contains(restore)) {
            if member.global.level() >= LEVEL_EDITS {
                // The next round shows whether it took effect.
                let _ = member.global.submit(Command::RecordRestore(restore.clone().into())).await;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }

        let data = Arc::clone(&self.data);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || data.remove_lost_days()).await {
            tracing::warn!(%error, "cannot remove {}", keys::FILE_LOST_DAYS);
        }
    }
}
