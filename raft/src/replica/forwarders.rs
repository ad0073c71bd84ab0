//! The followers with clients of their own, which need to learn of each commit at once.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::caps;
use crate::node::NodeId;

/// The followers that have recently forwarded a request to this node.
#[derive(Debug, Default)]
pub(crate) struct Forwarders(Mutex<BTreeMap<NodeId, Instant>>);

impl Forwarders {
    pub fn record(&self, node: NodeId, now: Instant) {
        let mut until = self.0.lock();
        if until.insert(node, now + caps::FORWARDER_TIME).is_none() {
            until.retain(|_, until| *until > now);
        }
    }

    pub fn contains(&self, node: NodeId, now: Instant) -> bool {
        self.0.lock().get(&node).is_some_and(|until| *until > now)
    }
}
