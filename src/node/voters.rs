//! Chooses the voters of the global group.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_api::cluster::{Founding, NodeView};
use ratequeue_raft::NodeId;

/// Global voters in a cluster of one region.
pub const VOTERS_OF_ONE_REGION: usize = 3;
/// The same if the region has at least this many nodes.
pub const VOTERS_OF_LARGE_REGION: usize = 5;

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

/// Returns the voters that the global group is formed with. Restored nodes each compute them, and
/// must agree across versions. A restored single region therefore starts with at most three, and
/// the last step of the bootstrap adds the others.
pub fn initial_voters(founding: &Founding) -> BTreeSet<NodeId> {
    let [fewest, all] = possible_voters(founding);
    if founding.restored.is_some() { fewest } else { all }
}

/// Returns the smallest and the full set of voters that a bootstrap can end with. They differ for a
/// single region of five nodes or more, to which releases up to 0.3.0 give three voters.
pub fn possible_voters(founding: &Founding) -> [BTreeSet<NodeId>; 2] {
    let voters = global_voters(&founding.nodes, founding.voters_per_region);
    let regions: BTreeSet<&str> = founding.nodes.iter().map(|node| node.region.as_str()).collect();
    let fewest = if regions.len() > 1 { voters.len() } else { VOTERS_OF_ONE_REGION };
    [voters.iter().copied().take(fewest).collect(), voters]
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
