//! Changes the global group's voters to follow the cluster's members.

use std::collections::BTreeSet;

use ratequeue_api::cluster::NodeView;
use ratequeue_limiter::LEVEL_REGIONS;
use ratequeue_raft::{NodeId, Transport, VoterChange, tolerated_losses};

use super::Refused;
use super::book::AddressBook;
use crate::node::{
    Member, Node, VOTERS_OF_LARGE_REGION, VOTERS_OF_ONE_REGION, full_per_region, global_voters,
    kept_per_region,
};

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

/// Returns the voters per region for a node that joins or leaves. `book` has the nodes that stay.
pub fn per_region(node: &Node, member: &Member, book: &AddressBook) -> Option<u32> {
    let now = member.global.status().voters.into_keys().collect();
    node.options.cluster.global.voters_per_region.or_else(|| kept_per_region(&now, book.nodes()))
}

/// Recomputes the global voters for a bootstrap or a rebalance. Only those raise the number of voters
/// per region, and only without older nodes, which would not recognize such a bootstrap as theirs.
pub async fn rebalance_voters(
    node: &Node,
    member: &Member,
    book: &AddressBook,
) -> Result<Option<String>, Refused> {
    // A restored group may not have raised its level yet.
    let supports_full = |id: NodeId| {
        let level = member.regions.peers().and_then(|peers| peers.feature_level(id));
        let level = if id == node.options.id { Some(node.options.level_max) } else { level };
        level.max(Some(member.global.level())) >= Some(LEVEL_REGIONS)
    };
    let full =
        full_per_region(book.nodes()).filter(|_| book.nodes().all(|of| supports_full(of.id)));
    let configured = node.options.cluster.global.voters_per_region;
    let per_region = configured.or(full).or_else(|| per_region(node, member, book));
    change_voters(member, book, per_region, None, false).await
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
    change_voters(member, book, per_region(node, member, book), without, shrink).await
}

async fn change_voters(
    member: &Member,
    book: &AddressBook,
    per_region: Option<u32>,
    without: Option<NodeId>,
    shrink: bool,
) -> Result<Option<String>, Refused> {
    let group = &member.global;
    let now: BTreeSet<NodeId> = group.status().voters.into_keys().collect();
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
