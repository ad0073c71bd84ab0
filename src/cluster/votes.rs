//! Decides when the global group's voters change.

use std::collections::BTreeSet;

use ratequeue_api::cluster::NodeView;
use ratequeue_raft::{NodeId, tolerated_losses};

use crate::node::global_voters;

/// Returns the new voters when `without` leaves, or `None` to keep `now`. They are kept if a change
/// would reduce fault tolerance, unless one of them must leave.
pub fn next_voters<'a>(
    now: &BTreeSet<NodeId>,
    members: impl IntoIterator<Item = &'a NodeView>,
    per_region: Option<u32>,
    without: Option<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let wanted = global_voters(members, per_region);
    let has_to_go = without.is_some_and(|id| now.contains(&id));
    let is_worse = tolerated_losses(wanted.len()) < tolerated_losses(now.len());
    (wanted != *now && (has_to_go || !is_worse)).then_some(wanted)
}
