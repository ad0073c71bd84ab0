//! The progress of the snapshots that this node sends as a leader.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::node::NodeId;

/// The frames of a snapshot that were sent to each follower that still needs one. It keeps the
/// furthest attempt, so that one that fails again and again shows no progress.
#[derive(Debug, Default)]
pub(crate) struct SnapshotsSent(Mutex<BTreeMap<NodeId, u64>>);

impl SnapshotsSent {
    pub fn record(&self, follower: NodeId, frames: u64) {
        let mut sent = self.0.lock();
        let furthest = sent.entry(follower).or_default();
        *furthest = frames.max(*furthest);
    }

    /// Records that the follower has installed the snapshot.
    pub fn finish(&self, follower: NodeId) {
        self.0.lock().remove(&follower);
    }

    pub fn frames(&self, follower: NodeId) -> Option<u64> {
        self.0.lock().get(&follower).copied()
    }
}
