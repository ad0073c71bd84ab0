//! Changes the global group's voters to follow the cluster's members.

use std::collections::BTreeSet;

use ratequeue_api::cluster::NodeView;
use ratequeue_raft::{NodeId, VoterChange, tolerated_losses};

use super::Refused;
use super::book::AddressBook;
use crate::node::{Member, Node, VOTERS_OF_LARGE_REGION, VOTERS_OF_ONE_REGION, global_voters};

/// Returns the new voters when `without` leaves, or `None` to keep `now`. They are kept if a change
/// would reduce fault tolerance, unless one of them must leave.
pub fn next_voters<'a>(
    now: &BTreeSet<NodeId>,
    members: impl IntoIterator<Item = &'a NodeView>,
    per_region: Option<u32>,
    without: Option<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let members: Vec<&NodeView> = members.into_iter().collect();
    let kept =
        if must_spread(now, members.iter().copied()) { VOTERS_OF_ONE_REGION } else { now.len() };
    let wanted = global_voters(members, per_region);
    let has_to_go = without.is_some_and(|id| now.contains(&id));
    let is_worse = tolerated_losses(wanted.len()) < tolerated_losses(kept);
    (wanted != *now && (has_to_go || !is_worse)).then_some(wanted)
}

/// Returns true if one region still has all five votes although another has joined. It gives up
/// two of them, or the cluster could never survive the loss of that region.
pub fn must_spread<'a>(
    now: &BTreeSet<NodeId>,
    members: impl IntoIterator<Item = &'a NodeView>,
) -> bool {
    let (mut regions, mut voting) = (BTreeSet::new(), BTreeSet::new());
    for node in members {
        regions.insert(&node.region);
        voting.extend(now.contains(&node.id).then_some(&node.region));
    }
    now.len() == VOTERS_OF_LARGE_REGION && voting.len() == 1 && regions.len() > 1
}

/// Recomputes the global voters, excluding `without`. Keeps the current ones if the change would
/// reduce fault tolerance, unless one of them must leave.
pub async fn update_voters(
    node: &Node,
    member: &Member,
    book: &AddressBook,
    without: Option<NodeId>,
    shrink: bool,
) -> Result<Option<String>, Refused> {
    let group = &member.global;
    let now: BTreeSet<NodeId> = group.status().voters.into_keys().collect();
    let per_region = node.options.cluster.global.voters_per_region;
    let Some(wanted) = next_voters(&now, book.nodes(), per_region, without) else {
        return Ok(None);
    };

    // A leader that loses its vote transfers leadership first, to avoid an election timeout.
    if !wanted.contains(&group.node()) {
        let mut refused = None;
        for to in wanted.intersection(&now) {
            match group.transfer_leadership(Some(*to)).await {
                Ok(to) => return Ok(Some(format!("node {to} leads group global now"))),
                Err(error) => refused = Some(error),
            }
        }
        if let Some(error) = refused {
            return Err(error.into());
        }
    }

    let shrink = shrink || must_spread(&now, book.nodes());
    let (add, remove) = (&wanted - &now, &now - &wanted);
    group.change_voters(VoterChange { add, remove, keep: true, shrink }).await?;
    Ok(None)
}
