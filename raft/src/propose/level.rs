//! Determines the highest feature level that every member supports.

use std::collections::BTreeSet;

use openraft::async_runtime::WatchReceiver;

use crate::consensus::state_machine::Raft;
use crate::node::NodeId;
use crate::replica::Replica;
use crate::transport::Transport;

/// Returns the highest level that all members support, and a member that supports no more. A member
/// that has never connected supports none. Returns `None` until this node has applied the latest
/// membership in its log.
pub(crate) fn followed_by_all(
    raft: &Raft,
    replica: &Replica,
    transport: &dyn Transport,
) -> Option<(u32, Option<NodeId>)> {
    let last = *raft.metrics().borrow_watched().membership_config.log_id();
    let members: BTreeSet<NodeId> = {
        let machine = replica.machine.read();
        if last.is_none() || *machine.membership.log_id() != last {
            return None;
        }
        machine.membership.membership().nodes().map(|(id, _)| *id).collect()
    };
    let others = members.into_iter().filter(|node| *node != replica.node);
    let levels = others.map(|node| (transport.feature_level(node).unwrap_or_default(), node));
    Some(match levels.min() {
        Some((level, node)) if level < replica.level_max => (level, Some(node)),
        Some(_) | None => (replica.level_max, None),
    })
}
