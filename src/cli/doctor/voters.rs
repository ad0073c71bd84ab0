//! Checks that the global group has the voters to survive what its regions survive.

use std::collections::BTreeSet;

use ratequeue_api::cluster::{GroupView, NodeView};

use super::finding::Finding;
use crate::config::GLOBAL;
use crate::node::{VOTERS_OF_LARGE_REGION, full_per_region, global_voters};

/// Three regions with three voters each.
const VOTERS_OF_FULL_REGIONS: usize = 9;

/// Returns a warning if other voters, or a third region, would make the group survive more.
pub fn check(global: &GroupView, members: &[&NodeView]) -> Option<Finding> {
    let (voters, nodes) = (global.voters.len(), members.len());
    let regions: BTreeSet<&str> = members.iter().map(|node| node.region.as_str()).collect();
    let rebalance =
        "run `ratequeue cluster rebalance`, once no node has global.voters_per_region".to_owned();
    let full = full_per_region(members.iter().copied())
        .map_or(0, |count| global_voters(members.iter().copied(), Some(count)).len());
    let two_failures = format!("only {voters} of {nodes} nodes vote, so two failures can stop it");

    let (risk, advice) = if regions.len() == 2 {
        let decides = |region: &&str| {
            let there = members.iter().filter(|node| node.region == *region);
            there.filter(|node| global.voters.contains(&node.id)).count() * 2 >= voters
        };
        let needed = regions.into_iter().filter(decides).collect::<Vec<_>>().join(" or ");
        let advice = "add a third region, even of one node. Until then, losing that region stops \
             global resources and the creation of resources and keys";
        (format!("the loss of region {needed} would stop it"), advice.to_owned())
    } else if regions.len() == 1 && (voters + 1..=nodes).contains(&VOTERS_OF_LARGE_REGION) {
        (two_failures, rebalance)
    } else if voters < full && full == VOTERS_OF_FULL_REGIONS {
        let risk = "so the loss of a region and of one other node can stop it";
        (format!("only {voters} of {nodes} nodes vote, {risk}"), rebalance)
    } else if (voters + 1..=full).contains(&VOTERS_OF_LARGE_REGION) {
        (two_failures, rebalance)
    } else {
        return None;
    };
    Some(Finding::warning("groups", format!("{GLOBAL}: {risk}"), advice))
}
