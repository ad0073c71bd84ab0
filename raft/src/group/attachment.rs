//! [`Attachment`]: a request that waits for a lease.
//!
//! An attachment registers, reads the state, and then sleeps. Apply changes the state and then
//! wakes. In any interleaving one of them sees the other, so no wakeup is lost.

use std::sync::Arc;

use ratequeue_limiter::LeaseId;
use tokio::sync::Notify;

use crate::caps;
use crate::group::handle::Group;

/// The reason why a wait ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Woken {
    /// The lease was granted, has ended or does not exist. Read the state to find out which.
    NoLongerWaiting,
    /// The group is shutting down. The lease may still be waiting, so attach at another node.
    ShuttingDown,
}

/// A request that waits for a lease. This node sends keepalives for the lease until it is dropped.
#[derive(Debug)]
pub struct Attachment {
    group: Group,
    lease: LeaseId,
    /// A log index at which the lease was in the queue.
    index: u64,
    notify: Arc<Notify>,
}

impl Group {
    /// Attaches a request to a waiting lease. `index` is a log index at which the lease was in the
    /// queue. This node need not have applied it yet.
    #[must_use]
    pub fn attach(&self, lease: LeaseId, index: u64) -> Attachment {
        Attachment::new(self.clone(), lease, index)
    }
}

impl Attachment {
    pub(crate) fn new(group: Group, lease: LeaseId, index: u64) -> Self {
        let notify = group.replica().attachments.add(lease);
        Self { group, lease, index, notify }
    }

    /// Returns the lease.
    #[must_use]
    pub fn lease(&self) -> LeaseId {
        self.lease
    }

    /// Waits until the lease leaves this node's copy of the queue, or the group shuts down. Leader
    /// changes do not affect it. Cancel safe.
    pub async fn ended_waiting(&mut self) -> Woken {
        let replica = self.group.replica();
        let is_stopping = || replica.attachments.is_stopping();

        // This node's queue lacks the lease until the entry is applied, however long that takes.
        while self.group.wait_applied(self.index).await.is_err() {
            if is_stopping() {
                return Woken::ShuttingDown;
            }
            tokio::time::sleep(caps::RETRY_PAUSE).await;
        }

        loop {
            if !replica.is_waiting(self.lease) {
                return Woken::NoLongerWaiting;
            }
            if is_stopping() {
                return Woken::ShuttingDown;
            }
            self.notify.notified().await;
        }
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        self.group.replica().attachments.remove(self.lease, &self.notify);
    }
}
