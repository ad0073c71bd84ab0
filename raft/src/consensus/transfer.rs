//! Keeps a delayed leadership transfer from overriding the lease of a later leader.
//!
//! A vote request that is marked as a transfer is granted even while the voter's lease for its
//! leader runs. That is safe only for the leader that started the transfer, which has stopped
//! serving reads, but openraft honors the mark whoever leads by then.
//!
//! The request does not name the transferring leader, but its last log id does: a transfer's target
//! campaigns only while it follows that leader and has its whole log, and a leader's log ends with
//! an entry of its own.

use std::sync::Arc;

use openraft::raft::VoteRequest;
use parking_lot::Mutex;

use crate::format::types::{LeaderId, Types};

/// The newest leader that this node may have acknowledged. Clones share the value.
#[derive(Debug, Clone)]
pub(crate) struct NewestLeader(Arc<Mutex<Option<LeaderId>>>);

impl NewestLeader {
    /// Starts from the stored vote, which is at least as new as any leader acknowledged before.
    pub fn new(stored: Option<LeaderId>) -> Self {
        Self(Arc::new(Mutex::new(stored)))
    }

    /// Records a leader. Must be called before the first acknowledgement is sent to it.
    pub fn record(&self, leader: LeaderId) {
        let mut newest = self.0.lock();
        *newest = (*newest).max(Some(leader));
    }

    /// Returns true if this node has acknowledged no leader after the one that started the
    /// transfer, apart from the candidate itself.
    pub fn allows_transfer(&self, request: &VoteRequest<Types>) -> bool {
        let newest = *self.0.lock();
        newest <= request.last_log_id.map(|id| id.leader_id)
            || newest == Some(request.vote.leader_id)
    }
}
