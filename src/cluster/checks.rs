//! The safety checks for membership changes, as pure functions of the nodes' reports.

use std::collections::BTreeSet;

use ratequeue_api::cluster::NodeView;
use ratequeue_raft::{NodeId, tolerated_losses};

use super::Refused;
use super::book::{AddressBook, Entry};
use super::survey::RegionReport;
use crate::config::GLOBAL;

/// Checks that a new node can join its region: as its first node, or through the region's leader.
pub fn joins_region(
    book: &AddressBook,
    new: &NodeView,
    report: &RegionReport,
    has_names: bool,
) -> Result<(), Refused> {
    let others = book.without(new.id).region(&new.region);
    match (others.is_empty(), has_names) {
        (true, true) => Err(Refused::RegionIsGone(new.region.clone())),
        (false, _) if report.group().is_none() => Err(no_leader(book, report, new.id)),
        _ => Ok(()),
    }
}

/// Checks that a node can replace another in their region. Returns true if it already has.
pub fn check_replacement(
    book: &AddressBook,
    report: &RegionReport,
    old: NodeId,
    new: NodeId,
) -> Result<bool, Refused> {
    let region = report.region.as_str();
    refuse_unsettled(report)?;
    let Some(group) = report.group() else { return Err(no_leader(book, report, new)) };
    let votes = |id: &NodeId| group.voters.contains(id);
    match (votes(&old), votes(&new)) {
        (true, true) => {
            return Err(Refused::BothVote { node: old, with: new, region: region.to_owned() });
        }
        (false, false) => return Err(Refused::NoVoter { node: old, region: region.to_owned() }),
        (false, true) if book.get(old).is_none() => return Ok(true),
        (false, true) | (true, false) => {}
    }

    let rest = group.voters.iter().copied().filter(|id| *id != old);
    let after = rest.chain([new]).collect();
    // The new node must respond to a probe, and votes only once it has caught up.
    let healthy = report.healthy(region).chain([new]).collect();
    refuse_no_majority(old, region, &after, &healthy)?;
    Ok(false)
}

/// Checks that a region can continue without a node. Returns true if no regional group remains to
/// be changed.
pub fn leaves_region(
    book: &AddressBook,
    entry: &Entry,
    report: &RegionReport,
    has_names: bool,
    shrink: bool,
) -> Result<bool, Refused> {
    let (id, region) = (entry.node.id, &entry.node.region);
    if book.nodes().count() == 1 {
        return Err(Refused::LastNode(id));
    }
    if report.is_lost() {
        if !shrink {
            refuse_giving_up(book, id, report, has_names)?;
        }
        return Ok(true);
    }
    refuse_unsettled(report)?;
    let Some(group) = report.group() else {
        // A region's first node can leave freely before it has formed the group.
        return if report.is_unformed() { Ok(true) } else { Err(no_leader(book, report, 0)) };
    };

    let now: BTreeSet<NodeId> = group.voters.iter().copied().collect();
    let rest: BTreeSet<NodeId> = now.iter().copied().filter(|other| *other != id).collect();
    if rest == now {
        return Ok(false);
    }
    if rest.is_empty() {
        return if has_names {
            Err(Refused::OnlyVoter { node: id, region: region.clone() })
        } else {
            Ok(true)
        };
    }
    refuse_no_majority(id, region, &rest, &report.healthy(region).collect())?;
    if shrink { Ok(false) } else { refuse_fewer(id, region, &now, &rest).map(|()| false) }
}

/// Checks that the global group can change its voters from `now` to `wanted`.
pub fn leaves_global(
    id: NodeId,
    now: &BTreeSet<NodeId>,
    is_settled: bool,
    wanted: &BTreeSet<NodeId>,
    healthy: &BTreeSet<NodeId>,
    shrink: bool,
) -> Result<(), Refused> {
    if !is_settled {
        return Err(Refused::Unsettled(GLOBAL.to_owned()));
    }
    refuse_no_majority(id, GLOBAL, wanted, healthy)?;
    if shrink { Ok(()) } else { refuse_fewer(id, GLOBAL, now, wanted) }
}

/// Guards against abandoning an unreachable region, which might return with too few nodes or
/// without its resources.
fn refuse_giving_up(
    book: &AddressBook,
    id: NodeId,
    report: &RegionReport,
    has_names: bool,
) -> Result<(), Refused> {
    let region = &report.region;
    let (now, rest) = (book.region(region), book.without(id).region(region));
    if rest.is_empty() && has_names {
        let recovery = report.recovery.advice(region);
        return Err(Refused::LastOfRegion { node: id, region: region.clone(), recovery });
    }
    refuse_fewer(id, region, &now, &rest)
}

/// Rejects a request during joint consensus, when its effect on fault tolerance is unknown.
fn refuse_unsettled(report: &RegionReport) -> Result<(), Refused> {
    match report.group() {
        Some(group) if !group.settled => Err(Refused::Unsettled(report.region.clone())),
        _ => Ok(()),
    }
}

fn no_leader(book: &AddressBook, report: &RegionReport, without: NodeId) -> Refused {
    let (region, recovery) = (report.region.clone(), report.recovery.advice(&report.region));
    let nodes = book.region(&region).into_iter().filter(|id| *id != without).collect();
    let survivors: Vec<NodeId> = report.survivors().collect();
    if survivors.is_empty() {
        Refused::NoLeader { region, nodes, recovery }
    } else {
        Refused::LostMajority { region, nodes, survivors, recovery }
    }
}

fn refuse_fewer(
    node: NodeId,
    group: &str,
    now: &BTreeSet<NodeId>,
    rest: &BTreeSet<NodeId>,
) -> Result<(), Refused> {
    let (before, after) = (tolerated_losses(now.len()), tolerated_losses(rest.len()));
    if after >= before {
        return Ok(());
    }
    Err(Refused::FewerLosses {
        node,
        group: group.to_owned(),
        voters: rest.iter().copied().collect(),
        before,
        after,
    })
}

/// Rejects a change that leaves the group without a healthy majority.
fn refuse_no_majority(
    node: NodeId,
    group: &str,
    rest: &BTreeSet<NodeId>,
    healthy: &BTreeSet<NodeId>,
) -> Result<(), Refused> {
    let healthy = rest.iter().filter(|id| healthy.contains(id)).count();
    if healthy * 2 > rest.len() {
        return Ok(());
    }
    Err(Refused::NoMajority {
        node,
        group: group.to_owned(),
        healthy,
        voters: rest.iter().copied().collect(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::cluster::tests::cluster::{Group, report_of};

    fn names(ids: impl IntoIterator<Item = NodeId>) -> Vec<NodeView> {
        let node = |id| NodeView {
            id,
            region: "eu".to_owned(),
            http: format!("http://n{id}:1"),
            peer: format!("n{id}:2"),
        };
        ids.into_iter().map(node).collect()
    }

    /// Node 6 replaces node 1, and the leader died during joint consensus. Removing one of the six
    /// voters costs no fault tolerance, but removing one of the final five does.
    #[test]
    fn a_removal_is_not_judged_during_joint_consensus() {
        let nodes = names(1..=6);
        let members = nodes.iter().map(|node| (node.id, Entry::settled(node.clone()).address()));
        let book = AddressBook::of(&members.collect());
        let group = Group {
            name: "eu".to_owned(),
            voters: (2..=6).collect(),
            before: Some((1..=5).collect()),
            leader: Some(2),
            ..Group::default()
        };

        let entry = book.get(6).unwrap();
        let half_way = report_of(&group, &nodes);
        let leaves = |report: &RegionReport| leaves_region(&book, entry, report, true, false);
        assert!(matches!(leaves(&half_way), Err(Refused::Unsettled(_))));
        assert!(matches!(check_replacement(&book, &half_way, 2, 7), Err(Refused::Unsettled(_))));

        let settled = report_of(&Group { before: None, ..group }, &nodes);
        assert!(matches!(leaves(&settled), Err(Refused::FewerLosses { .. })));
    }
}
