//! Responses to a nearly full disk: purge the log, and transfer leadership to a voter with free
//! space so that the group keeps running.

use std::sync::Arc;

use ratequeue_storage::{LogStore, caps::LOG_CHUNK_BYTES_MAX};

use crate::caps;
use crate::group::handle::WeakGroup;
use crate::group::tick::wait_to_lead;
use crate::propose::space::{DiskPressure, Space};
use crate::replica::Replica;

/// Requests checkpoints under disk pressure, as long as they let log files be purged or shrink the
/// reserve. Otherwise the disk could stay full indefinitely, since no new entry would trigger one.
pub(crate) async fn shorten_log(replica: Arc<Replica>, space: Arc<Space>, log: LogStore) {
    loop {
        tokio::time::sleep(caps::DISK_CHECK_INTERVAL).await;
        // The last file is still open for writing.
        let has_closed_files =
            usize::try_from(log.disk_bytes()).is_ok_and(|bytes| bytes > LOG_CHUNK_BYTES_MAX);
        if space.room() < DiskPressure::Enough && (has_closed_files || space.pending_bytes() > 0) {
            replica.checkpoints.hurry();
        }
    }
}

/// Transfers leadership whenever this node leads under disk pressure.
pub(crate) async fn transfer_leadership(
    replica: Arc<Replica>,
    space: Arc<Space>,
    group: WeakGroup,
) {
    let mut roles = replica.roles.subscribe();
    while wait_to_lead(&mut roles).await {
        let pause = match group.upgrade() {
            None => return,
            Some(group)
                if group.status().voters.len() > 1 && space.room() < DiskPressure::Enough =>
            {
                if let Some(to) = group.voter_with_room().await {
                    tracing::warn!(
                        group = replica.group,
                        to,
                        "transferring leadership because the disk is nearly full"
                    );
                    // The next leader runs the same check.
                    let _ = group.transfer_leadership(Some(to)).await;
                }
                caps::DISK_TRANSFER_PAUSE
            }
            Some(_) => caps::DISK_CHECK_INTERVAL,
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            _ = roles.changed() => {}
        }
    }
}
