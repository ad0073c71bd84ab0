//! How the voters of the global group change.

use std::collections::BTreeSet;

use ratequeue_api::cluster::NodeView;
use ratequeue_raft::{NodeId, tolerated_losses};

use crate::node::global_voters;

/// The voters that the group is to have instead of those of `now`, when `without` leaves; nothing
/// when it keeps them. They are kept when the group would tolerate fewer losses otherwise, unless
/// one of them has to go.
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
