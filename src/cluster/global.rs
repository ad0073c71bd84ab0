//! The global leader's part of a membership change: it updates the global voters and completes the
//! change.

use ratequeue_api::cluster::GroupView;
use ratequeue_raft::NodeId;

use super::Refused;
use super::book::{AddressBook, Change, Entry};
use super::bootstrap;
use super::survey::RegionReport;
use super::votes::update_voters;
use super::{catching_up, finish_joint, removal, restore};
use crate::node::{Member, Node};

/// Takes the next step in the global group, and returns what it is waiting for.
pub async fn step(node: &Node, member: &Member) -> Result<Option<String>, Refused> {
    let group = &member.global;
    if !group.is_leader() {
        return Ok(None);
    }
    let book = AddressBook::of(&group.members_applied());
    if let Some(Step::FinishVoters) = next(group.status().is_joint, &book) {
        finish_joint(group).await?;
    }
    if next(false, &AddressBook::of(&group.members_applied())).is_none() {
        return Ok(None);
    }

    group.read_barrier_local().await?;
    let book = AddressBook::of(&group.members_applied());
    match next(false, &book) {
        Some(Step::Complete) => bootstrap::complete(node, member, &book).await,
        Some(Step::Join(entry, replaces)) => join(node, member, &book, entry, replaces).await,
        Some(Step::Leave { entry, gone, shrink }) => {
            leave(node, member, &book, entry, gone, shrink).await
        }
        Some(Step::FinishVoters) | None => Ok(None),
    }
}

/// The next step in the global group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step<'a> {
    FinishVoters,
    Complete,
    Join(&'a Entry, Option<NodeId>),
    Leave { entry: &'a Entry, gone: bool, shrink: bool },
}

pub(super) fn next(is_joint: bool, book: &AddressBook) -> Option<Step<'_>> {
    if is_joint {
        return Some(Step::FinishVoters);
    }
    let (id, change) = book.changes().next()?;
    let entry = book.get(id)?;
    Some(match change {
        Change::Founding => Step::Complete,
        Change::Joining { replaces } => Step::Join(entry, replaces),
        Change::Leaving { gone, shrink } => Step::Leave { entry, gone, shrink },
    })
}

/// Completes a join once the node votes in its region and has caught up in the global group.
async fn join(
    node: &Node,
    member: &Member,
    book: &AddressBook,
    entry: &Entry,
    replaces: Option<NodeId>,
) -> Result<Option<String>, Refused> {
    let (group, id) = (&member.global, entry.node.id);
    let joined = |region: &GroupView| {
        region.voters.contains(&id) && replaces.is_none_or(|old| !region.voters.contains(&old))
    };
    if let Some(progress) = waits_for_region(node, book, entry, joined).await {
        return Ok(Some(progress));
    }

    if let Some(progress) = catching_up(group, id).filter(|_| id != group.node()) {
        return Ok(Some(progress));
    }

    let rest = replaces.map_or_else(|| book.clone(), |old| book.without(old));
    if let Some(progress) = update_voters(node, member, &rest, replaces, false).await? {
        return Ok(Some(progress));
    }
    if let Some(old) = replaces.filter(|old| book.get(*old).is_some()) {
        group.remove_learner(old).await?;
    }
    let settled = Entry::settled(entry.node.clone());
    group.add_learners([(id, settled.address())].into()).await?;
    Ok(None)
}

async fn leave(
    node: &Node,
    member: &Member,
    book: &AddressBook,
    entry: &Entry,
    gone: bool,
    shrink: bool,
) -> Result<Option<String>, Refused> {
    let (group, id) = (&member.global, entry.node.id);
    let left = |region: &GroupView| !region.voters.contains(&id) && !region.learners.contains(&id);
    if !gone && let Some(progress) = waits_for_region(node, book, entry, left).await {
        return Ok(Some(progress));
    }

    if let Some(progress) = update_voters(node, member, &book.without(id), Some(id), shrink).await?
    {
        return Ok(Some(progress));
    }
    if gone {
        restore::record_lost(member, &entry.node).await?;
    }
    removal::record(node, member, book, id).await?;
    group.remove_learner(id).await?;
    Ok(None)
}

/// Returns the progress of the node's region until `is_done` holds for its group.
async fn waits_for_region(
    node: &Node,
    book: &AddressBook,
    entry: &Entry,
    is_done: impl Fn(&GroupView) -> bool,
) -> Option<String> {
    let region = &entry.node.region;
    let report = RegionReport::of(node, book, region).await;
    match report.group() {
        Some(group) if group.settled && is_done(group) => None,
        Some(_) => Some(report.progress().unwrap_or_else(|| format!("waiting for group {region}"))),
        None => Some(format!("group {region} has no reachable leader")),
    }
}
