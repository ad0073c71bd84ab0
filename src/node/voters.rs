//! Chooses the voters of the global group.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::cluster::{Founding, NodeView};
use ratequeue_raft::NodeId;

/// Global voters in a cluster of one region.
pub const VOTERS_OF_ONE_REGION: usize = 3;
/// Global voters in such a cluster if the region has at least this many nodes.
pub const VOTERS_OF_LARGE_REGION: usize = 5;

/// With this many regions, as many nodes of each vote. Five of nine voters are then left after the loss
/// of a region and of any other node. One region may be smaller, such as a tiebreaker of one node.
const FULL: u32 = 3;

/// Returns the global voters: the lowest ids of each region. `per_region` defaults to three for one
/// region (five if it has that many nodes), two for two regions, and one otherwise. It is reduced
/// if that keeps a single region from holding half of the votes.
pub fn global_voters<'a>(
    members: impl IntoIterator<Item = &'a NodeView>,
    per_region: Option<u32>,
) -> BTreeSet<NodeId> {
    let mut regions: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for node in members {
        regions.entry(&node.region).or_default().insert(node.id);
    }

    let default = match regions.len() {
        1 if regions.values().all(|ids| ids.len() >= VOTERS_OF_LARGE_REGION) => {
            VOTERS_OF_LARGE_REGION
        }
        0 | 1 => VOTERS_OF_ONE_REGION,
        2 => 2,
        _ => 1,
    };
    let most = per_region.and_then(|count| usize::try_from(count).ok()).unwrap_or(default);
    let has_half = |count: &usize| {
        let votes = || regions.values().map(|ids| ids.len().min(*count));
        votes().max().unwrap_or_default() * 2 >= votes().sum()
    };
    let count = (1..=most).rev().find(|count| !has_half(count)).unwrap_or(most);
    regions.into_values().flat_map(|ids| ids.into_iter().take(count)).collect()
}

/// Returns the voters per region that a bootstrap or a rebalance gives these members if the cluster
/// file sets none, or `None` for the default of [`global_voters`].
pub fn full_per_region<'a>(members: impl IntoIterator<Item = &'a NodeView>) -> Option<u32> {
    let sizes = region_sizes(members);
    let small = sizes.iter().filter(|size| **size < FULL).count();
    (sizes.len() == FULL as usize && small <= 1).then_some(FULL)
}

/// Returns the voters per region that a group across three regions or more has now. Adding,
/// replacing and removing nodes keeps that number if the cluster file sets none.
///
/// `members` are the nodes that stay, so they may lack one of the voters `now`.
pub fn kept_per_region<'a>(
    now: &BTreeSet<NodeId>,
    members: impl IntoIterator<Item = &'a NodeView>,
) -> Option<u32> {
    let members: Vec<&NodeView> = members.into_iter().collect();
    let votes = region_sizes(members.iter().copied().filter(|node| now.contains(&node.id)));
    let has_lost_voter = (votes.iter().sum::<u32>() as usize) < now.len();
    let regions = region_sizes(members).len().min(votes.len() + usize::from(has_lost_voter));
    votes.into_iter().max().filter(|_| regions >= FULL as usize)
}

fn region_sizes<'a>(nodes: impl IntoIterator<Item = &'a NodeView>) -> Vec<u32> {
    let mut sizes: BTreeMap<&str, u32> = BTreeMap::new();
    for node in nodes {
        *sizes.entry(&node.region).or_default() += 1;
    }
    sizes.into_values().collect()
}

/// Returns the voters that the global group is formed with. Restored nodes each compute them, and
/// must agree across versions. A restored single region therefore starts with at most three, and
/// the last step of the bootstrap adds the others.
pub fn initial_voters(founding: &Founding) -> BTreeSet<NodeId> {
    let [fewest, all, _] = possible_voters(founding);
    if founding.restored.is_some() { fewest } else { all }
}

/// Returns the sets of voters that a bootstrap can end with, smallest first. Releases up to 0.3.0
/// give three voters to a single region of five nodes or more, and releases up to 0.4.0 give three
/// voters to three regions.
pub fn possible_voters(founding: &Founding) -> [BTreeSet<NodeId>; 3] {
    let full = founding.voters_per_region.or(full_per_region(&founding.nodes));
    let voters = global_voters(&founding.nodes, founding.voters_per_region);
    let regions: BTreeSet<&str> = founding.nodes.iter().map(|node| node.region.as_str()).collect();
    let fewest = if regions.len() > 1 { voters.len() } else { VOTERS_OF_ONE_REGION };
    [voters.iter().copied().take(fewest).collect(), voters, global_voters(&founding.nodes, full)]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn nodes(counts: &[u64]) -> Vec<NodeView> {
        let regions = counts.iter().enumerate();
        let named = regions.flat_map(|(nth, count)| (0..*count).map(move |n| (nth, n)));
        let node = |(nth, n): (usize, u64)| NodeView {
            id: u64::try_from(nth).unwrap() * 10 + n + 1,
            region: format!("r{nth}"),
            http: String::new(),
            peer: String::new(),
        };
        named.map(node).collect()
    }

    #[test]
    fn only_regions_with_members_count_for_the_global_voters() {
        for (counts, voters) in [
            (vec![1], vec![1]),
            (vec![4], vec![1, 2, 3]),
            (vec![5], vec![1, 2, 3, 4, 5]),
            (vec![7], vec![1, 2, 3, 4, 5]),
            (vec![5, 1], vec![1, 2, 11]),
            (vec![3, 1], vec![1, 2, 11]),
            (vec![3, 3], vec![1, 2, 11, 12]),
            (vec![3, 3, 1], vec![1, 11, 21]),
            (vec![3, 0, 3], vec![1, 2, 21, 22]),
        ] {
            assert_eq!(global_voters(&nodes(&counts), None), voters.into_iter().collect());
        }
        assert_eq!(global_voters(&nodes(&[3, 3]), Some(1)), [1, 11].into());
    }

    #[test]
    fn three_regions_of_three_nodes_survive_the_loss_of_a_region_and_another_node() {
        for counts in [[3, 3, 3], [5, 3, 4]] {
            let members = nodes(&counts);
            let voters = global_voters(&members, full_per_region(&members));
            for (region, node) in (0..3).flat_map(|nth| members.iter().map(move |of| (nth, of))) {
                let left = voters.iter().filter(|id| **id / 10 != region && **id != node.id);
                assert!(left.count() * 2 > voters.len(), "{counts:?}: r{region}, {}", node.id);
            }
        }
        for counts in [&[3, 3][..], &[3, 2, 2], &[3, 3, 3, 3]] {
            assert_eq!(full_per_region(&nodes(counts)), None, "{counts:?}");
        }
    }

    #[test]
    fn three_regions_of_any_sizes_survive_the_loss_of_each_region() {
        for sizes in (0..64).map(|nth| [nth % 4 + 1, nth / 4 % 4 + 1, nth / 16 + 1]) {
            let members = nodes(&sizes);
            let voters = global_voters(&members, full_per_region(&members));
            for region in 0..3 {
                let left = voters.iter().filter(|id| **id / 10 != region);
                assert!(left.count() * 2 > voters.len(), "{sizes:?}: r{region}");
            }
        }
        // Two full regions and a tiebreaker.
        let members = nodes(&[3, 3, 1]);
        assert_eq!(global_voters(&members, full_per_region(&members)).len(), 7);
    }

    #[test]
    fn a_replacement_keeps_the_number_of_voters() {
        for per_region in 1..=3 {
            for lost in nodes(&[3, 3, 3]) {
                let mut members = nodes(&[3, 3, 3]);
                let now = global_voters(&members, Some(per_region));
                members.retain(|node| node.id != lost.id);
                members.push(NodeView { id: 99, ..lost });
                let after = global_voters(&members, kept_per_region(&now, &members));
                assert_eq!(after.len(), now.len(), "{now:?} became {after:?}");
            }
        }
    }

    #[test]
    fn no_region_gets_half_of_the_votes_if_that_is_avoidable() {
        for (counts, per_region, voters) in [
            (vec![3, 3, 3], 2, vec![1, 2, 11, 12, 21, 22]),
            (vec![2, 1, 1], 2, vec![1, 11, 21]),
            (vec![3, 1, 1], 3, vec![1, 11, 21]),
            (vec![3, 2, 1], 3, vec![1, 2, 11, 12, 21]),
            (vec![3, 1, 1, 1], 3, vec![1, 2, 11, 21, 31]),
            // With two regions, one always has half.
            (vec![3, 1], 3, vec![1, 2, 3, 11]),
        ] {
            let chosen = global_voters(&nodes(&counts), Some(per_region));
            assert_eq!(chosen, voters.into_iter().collect(), "{counts:?}, {per_region} each");
        }
    }
}
