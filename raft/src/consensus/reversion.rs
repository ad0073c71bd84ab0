//! Detects a log that has lost its end: an old copy was put back, or the disk ignores fsync.
//!
//! Such a log is whole by all that its folder says, and the leader sends again what it lacks. Only
//! another node's memory shows the loss, and the operator has to hear of it: until it is made good,
//! one more failure may lose what was acknowledged.
//!
//! ```text
//!   it followed   the leader sees it deny an entry that it has acknowledged    Acknowledged
//!   it led        it is sent an entry that it has proposed itself              OwnEntries
//! ```

use openraft::raft::{StreamAppendError, StreamAppendResult};

use crate::format::types::{RaftLogId, Types};
use crate::node::NodeId;
use crate::transport::Target;

/// The last entry that a follower has acknowledged to one leader, in one term.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged(pub Option<RaftLogId>);

impl Acknowledged {
    /// Takes in the follower's next answer, and warns when it shows a loss.
    pub fn record(&mut self, follower: &Target, answer: &StreamAppendResult<Types>) {
        if let Some(lost) = self.lost(answer) {
            tracing::warn!(
                group = follower.group,
                node = follower.node,
                index = lost.index,
                "a follower has lost entries that it had acknowledged; they are sent again. Check that its folder was not put back, and that its disk keeps what was synced"
            );
        }
    }

    /// The acknowledged entry that an answer denies; once for each loss.
    fn lost(&mut self, answer: &StreamAppendResult<Types>) -> Option<RaftLogId> {
        match answer {
            Ok(matching) => {
                self.0 = self.0.max(*matching);
                None
            }
            Err(StreamAppendError::Conflict(denied)) => self.0.take_if(|last| *denied <= *last),
            Err(StreamAppendError::HigherVote(_)) => None,
        }
    }
}

/// Watches the entries that other nodes send for those that this node has proposed.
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

    /// Takes in an entry that the log lacked. Warns once: a log loses its end only before a start.
    pub fn received(&mut self, id: &RaftLogId) {
        if id.leader_id.node_id == self.node && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                group = self.group,
                node = self.node,
                index = id.index,
                "this node has lost entries that it had proposed; they are sent again. A crash may cost the last few; else check that its folder was not put back"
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
    fn only_the_denial_of_what_was_acknowledged_is_a_loss() {
        let denies = |index| Err(StreamAppendError::Conflict(id(index)));
        let mut acknowledged = Acknowledged::default();
        assert_eq!(acknowledged.lost(&denies(9)), None, "a new leader looks for the end");
        assert_eq!(acknowledged.lost(&Ok(Some(id(5)))), None);
        assert_eq!(acknowledged.lost(&denies(6)), None);
        assert_eq!(acknowledged.lost(&denies(5)), Some(id(5)));
        assert_eq!(acknowledged.lost(&denies(3)), None, "it is the same loss");
    }
}
