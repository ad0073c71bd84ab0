//! The followers with clients of their own, which need to learn of each commit at once.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::node::NodeId;

/// The followers that have recently forwarded a request to this node.
#[derive(Debug, Default)]
pub(crate) struct Forwarders {
    until: Mutex<BTreeMap<NodeId, Instant>>,
    added: Notify,
}

impl Forwarders {
    /// Counts a node as a forwarder for at least this long.
    pub fn record(&self, node: NodeId, time: Duration) {
        let (mut all, now) = (self.until.lock(), Instant::now());
        if let Some(until) = all.get_mut(&node).filter(|until| **until > now) {
            *until = (now + time).max(*until);
            return;
        }
        all.retain(|_, until| *until > now);
        all.insert(node, now + time);
        self.added.notify_waiters();
    }

    pub fn contains(&self, node: NodeId, now: Instant) -> bool {
        self.until.lock().get(&node).is_some_and(|until| *until > now)
    }

    /// Waits until a node is a forwarder.
    pub async fn wait_for(&self, node: NodeId) {
        loop {
            let added = self.added.notified();
            if self.contains(node, Instant::now()) {
                return;
            }
            added.await;
        }
    }
}
