//! The regional leader's part of a membership change.

use std::collections::BTreeSet;

use ratequeue_raft::{Group, NodeId, VoterChange};

use super::book::{AddressBook, Change, Entry};
use super::{Refused, catching_up, finish_joint};
use crate::node::Member;
use crate::node::regions::address;

/// Takes the next step in this node's region, and returns what it is waiting for.
pub async fn step(member: &Member) -> Result<Option<String>, Refused> {
    let group = &member.region;
    let book = AddressBook::of(&member.global.members_applied());
    if group.status().voters.is_empty() {
        return form_first(member, &book).await;
    }
    if !group.is_leader() {
        return Ok(None);
    }
    if let Some(Step::FinishVoters) = next(&Membership::of(group), &book) {
        finish_joint(group).await?;
    }
    if book.is_founding() || next(&Membership::of(group), &book).is_none() {
        return Ok(None);
    }

    // The local copy may be stale, and a cancelled change must not be carried out.
    member.global.read_barrier().await?;
    let book = AddressBook::of(&member.global.members_applied());
    match next(&Membership::of(group), &book) {
        Some(Step::Join(entry, replaces)) => join(group, &entry, replaces).await,
        Some(Step::Leave(id, shrink)) => leave(group, id, shrink).await,
        Some(Step::FinishVoters) | None => Ok(None),
    }
}

/// A group's membership on its leader.
pub(super) struct Membership {
    pub name: String,
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// The group is in joint consensus.
    pub is_joint: bool,
}

impl Membership {
    fn of(group: &Group) -> Self {
        let (name, status) = (group.name().to_owned(), group.status());
        let (voters, learners) = (status.voters.into_keys(), status.learners.into_keys());
        let is_joint = status.is_joint;
        Self { name, voters: voters.collect(), learners: learners.collect(), is_joint }
    }
}

/// The next step in a regional group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    FinishVoters,
    Join(Entry, Option<NodeId>),
    Leave(NodeId, bool),
}

pub(super) fn next(group: &Membership, book: &AddressBook) -> Option<Step> {
    if group.is_joint {
        return Some(Step::FinishVoters);
    }
    let here = |id: &NodeId| group.voters.contains(id) || group.learners.contains(id);

    for (id, change) in book.changes() {
        let Some(entry) = book.get(id).filter(|entry| entry.node.region == group.name) else {
            continue;
        };
        match change {
            Change::Joining { replaces } => {
                let replaced = replaces.is_some_and(|old| here(&old));
                if !group.voters.contains(&id) || replaced {
                    return Some(Step::Join(entry.clone(), replaces));
                }
            }
            Change::Leaving { gone: false, shrink } if here(&id) => {
                return Some(Step::Leave(id, shrink));
            }
            Change::Leaving { .. } | Change::Founding => {}
        }
    }
    // Remove members that are not in the book: they left while this group was unreachable, or their
    // join was cancelled as it completed. The loss of fault tolerance was checked at that time.
    let mut members = group.voters.iter().chain(&group.learners);
    members.find(|id| book.get(**id).is_none()).map(|id| Step::Leave(*id, true))
}

/// Forms a new region's group on its first node. A second group for the same region would grant
/// everything twice, so the region must have no other nodes and no reserved names.
async fn form_first(member: &Member, book: &AddressBook) -> Result<Option<String>, Refused> {
    let (group, own) = (&member.region, member.region.node());
    if !is_first(own, group.name(), book) {
        return Ok(None);
    }

    member.global.read_barrier().await?;
    let book = AddressBook::of(&member.global.members_applied());
    if member.has_names(group.name()) {
        return Err(Refused::RegionIsGone(group.name().to_owned()));
    }
    if let (true, Some(entry)) = (is_first(own, group.name(), &book), book.get(own)) {
        group.form([(own, address(&entry.node))].into()).await?;
    }
    Ok(Some(format!("node {own} forms group {}", group.name())))
}

pub(super) fn is_first(node: NodeId, region: &str, book: &AddressBook) -> bool {
    let joins = book
        .get(node)
        .is_some_and(|entry| entry.change == Some(Change::Joining { replaces: None }));
    joins && book.region(region) == [node].into()
}

async fn join(
    group: &Group,
    entry: &Entry,
    replaces: Option<NodeId>,
) -> Result<Option<String>, Refused> {
    let (id, name, status) = (entry.node.id, group.name(), group.status());
    if !status.voters.contains_key(&id) {
        if !status.learners.contains_key(&id) {
            group.add_learners([(id, address(&entry.node))].into()).await?;
        }
        if let Some(progress) = catching_up(group, id) {
            return Ok(Some(progress));
        }
    }

    let remove = replaces.into_iter().filter(|old| status.voters.contains_key(old)).collect();
    group.change_voters(VoterChange { add: [id].into(), remove, ..VoterChange::default() }).await?;
    if let Some(old) = replaces.filter(|old| group.status().learners.contains_key(old)) {
        group.remove_learner(old).await?;
    }
    Ok(Some(format!("node {id} votes in group {name}")))
}

async fn leave(group: &Group, id: NodeId, shrink: bool) -> Result<Option<String>, Refused> {
    let (name, status) = (group.name(), group.status());
    if id == group.node() {
        let to = group.transfer_leadership(None).await?;
        return Ok(Some(format!("node {to} took over group {name} from node {id}")));
    }

    if status.voters.contains_key(&id) {
        let change = VoterChange { remove: [id].into(), shrink, ..VoterChange::default() };
        group.change_voters(change).await?;
    } else {
        group.remove_learner(id).await?;
    }
    Ok(Some(format!("node {id} leaves group {name}")))
}
