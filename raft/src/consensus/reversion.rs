//! Detects a log that has lost its tail, because an old copy was restored or the disk ignores
//! fsync.
//!
//! Such a log looks intact locally, and the leader resends what is missing. The operator still
//! needs a warning: until the log has caught up, one more failure can lose acknowledged entries.
//!
//! ```text
//!   was a follower   it rejects an entry that it had acknowledged    Acknowledged
//!   was the leader   it receives an entry that it had proposed       OwnEntries
//! ```

use openraft::raft::{AppendError, AppendResult};

use crate::format::types::{RaftLogId, Types};
use crate::node::NodeId;
use crate::transport::Target;

/// The last entry that a follower has acknowledged to one leader, in one term.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged(pub Option<RaftLogId>);

impl Acknowledged {
    /// Records the follower's response, and warns if it reveals a loss.
    pub fn record(&mut self, follower: &Target, answer: &AppendResult<Types>) {
        if let Some(lost) = self.lost(answer) {
            tracing::warn!(
                group = follower.group,
                node = follower.node,
                index = lost.index,
                "a follower has lost entries that it had acknowledged; resending them. Check \
                 that its data directory was not rolled back and that its disk honors fsync"
            );
        }
    }

    /// Returns the acknowledged entry that a response denies, once per loss.
    fn lost(&mut self, answer: &AppendResult<Types>) -> Option<RaftLogId> {
        match answer {
            Ok(matching) => {
                self.0 = self.0.max(*matching);
                None
            }
            Err(AppendError::Conflict { log_id, .. }) => self.0.take_if(|last| *log_id <= *last),
            Err(AppendError::HigherVote(_)) => None,
        }
    }
}

/// Detects received entries that this node proposed itself.
#[derive(Debug, Clone)]
pub(crate) struct OwnEntries {
    group: String,
    node: NodeId,
    has_warned: bool,
}

impl OwnEntries {
    pub fn new(group: String, node: NodeId) -> Self {
        Self { group, node, has_warned: false }
    }

    /// Records an entry that the log lacked. Warns only once, since a tail is lost only before a
    /// start.
    pub fn received(&mut self, id: &RaftLogId) {
        if id.leader_id.node_id == self.node && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                group = self.group,
                node = self.node,
                index = id.index,
                "this node has lost entries that it had proposed; the leader resends them. A \
                 crash can lose the last few; otherwise check that its data directory was not \
                 rolled back"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::types::LeaderId;

    fn id(index: u64) -> RaftLogId {
        RaftLogId::new(LeaderId { term: 1, node_id: 1 }, index)
    }

    #[test]
    fn only_a_conflict_at_an_acknowledged_entry_is_a_loss() {
        let denies = |index| Err(AppendError::Conflict { log_id: id(index), hint: None });
        let mut acknowledged = Acknowledged::default();
        assert_eq!(acknowledged.lost(&denies(9)), None, "a new leader looks for the end");
        assert_eq!(acknowledged.lost(&Ok(Some(id(5)))), None);
        assert_eq!(acknowledged.lost(&denies(6)), None);
        assert_eq!(acknowledged.lost(&denies(5)), Some(id(5)));
        assert_eq!(acknowledged.lost(&denies(3)), None, "it is the same loss");
    }
}
