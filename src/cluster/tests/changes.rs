//! Simulates how the global leader admits membership requests, and how the leaders carry them out.
//! It makes the same decisions in the same order as `admit.rs`, `region.rs` and `global.rs`, but
//! without their RPCs and waits.
//!
//! A request with `shrink` may reduce fault tolerance. A step with `may_die` may kill the leader
//! during joint consensus.

use std::collections::BTreeSet;

use rand::RngExt;
use ratequeue_api::cluster::{GroupView, NodeView};
use ratequeue_raft::{NodeId, VoterChange};

use super::super::book::{AddressBook, Change, Entry};
use super::super::votes::{must_spread, next_voters};
use super::super::{checks, global, global_voters, region};
use super::cluster::{Cluster, Group};

impl Cluster {
    /// Stores a member and its pending change in the address book. A new member starts as a learner
    /// of the global group.
    fn record(&mut self, node: NodeView, change: Option<Change>) {
        let entry = Entry { node, change };
        self.members.insert(entry.node.id, entry.address());
        if !self.global.all_voters().contains(&entry.node.id) {
            self.global.learners.insert(entry.node.id);
        }
    }

    /// Returns true if a membership request for `node_id` can be recorded now: the global group
    /// has a leader, and no other node has a change in progress.
    fn accepts_change(&self, node_id: NodeId) -> bool {
        let book = self.book();
        let is_other_changing = book.changes().any(|(id, _)| id != node_id);
        self.global.leader.is_some() && !is_other_changing
    }

    /// Simulates `cluster add-node`. Returns true if a change was recorded.
    pub fn add(&mut self, new_node: &NodeView) -> bool {
        let (book, report) = (self.book(), self.report(&new_node.region));
        let owns_resources = self.regions_with_resources.contains(&new_node.region);
        let is_allowed = self.accepts_change(new_node.id) && self.alive.contains(&new_node.id);
        if !is_allowed {
            return false;
        }

        if let Some(entry) = book.get(new_node.id) {
            // The node is already a member. Adding it again cancels its removal, or restores the
            // vote that it lost to a replacement that was cancelled.
            let is_joining = matches!(entry.change, Some(Change::Joining { .. }));
            let is_voter = |group: &GroupView| group.voters.contains(&new_node.id);
            let lacks_vote = report.group().is_some_and(|group| !is_voter(group));
            let needs_change = !is_joining && (entry.change.is_some() || lacks_vote);
            if needs_change {
                self.record(new_node.clone(), Some(Change::Joining { replaces: None }));
            }
            return needs_change;
        }

        if checks::joins_region(&book, new_node, &report, owns_resources).is_err() {
            return false;
        }
        self.record(new_node.clone(), Some(Change::Joining { replaces: None }));
        true
    }

    /// Simulates `cluster replace-node`. Returns true if a change was recorded.
    pub fn replace(&mut self, old: NodeId, new_node: &NodeView) -> bool {
        let (book, report) = (self.book(), self.report(&new_node.region));
        let is_allowed = self.accepts_change(new_node.id)
            && self.alive.contains(&new_node.id)
            && old != new_node.id;
        // `check_replacement` returns true if the replacement is already complete.
        if !is_allowed
            || !checks::check_replacement(&book, &report, old, new_node.id).is_ok_and(|done| !done)
        {
            return false;
        }
        let owns_resources = self.regions_with_resources.contains(&new_node.region);
        if book.get(new_node.id).is_none()
            && checks::joins_region(&book, new_node, &report, owns_resources).is_err()
        {
            return false;
        }
        self.record(new_node.clone(), Some(Change::Joining { replaces: Some(old) }));
        true
    }

    /// Simulates `cluster remove-node`. Returns true if a change was recorded.
    pub fn remove(&mut self, id: NodeId, shrink: bool) -> bool {
        let book = self.book();
        let Some(entry) = book.get(id).filter(|_| self.accepts_change(id)) else { return false };
        if matches!(entry.change, Some(Change::Leaving { .. })) {
            return false;
        }
        let region = &entry.node.region;
        let (report, owns_resources) =
            (self.report(region), self.regions_with_resources.contains(region));
        // `gone` is true if the region is lost or abandoned, so that its group needs no change.
        let Ok(gone) = checks::leaves_region(&book, entry, &report, owns_resources, shrink) else {
            return false;
        };

        let current = self.global.all_voters();
        if current.contains(&id) {
            let wanted = global_voters(book.without(id).nodes(), self.per_region);
            let is_not_joint = self.global.before.is_none();
            if checks::leaves_global(id, &current, is_not_joint, &wanted, &self.alive, shrink)
                .is_err()
            {
                return false;
            }
        }
        let change = Change::Leaving { gone, shrink };
        self.record(entry.node.clone(), Some(change));
        if shrink {
            self.global.floor = 0;
            if let Some(group) = self.regions.get_mut(region) {
                group.floor = 0;
            }
        }
        true
    }

    /// Changes a group's voters. Returns false if the change is rejected, or if the leader dies
    /// during joint consensus.
    fn change_voters(&mut self, name: &str, change: &VoterChange, may_die: bool) -> bool {
        let (alive, dies) = (self.alive.clone(), may_die && self.random.random_ratio(1, 4));
        let group = self.group(name);
        if group.begin(change, &alive).is_err() {
            return false;
        }
        if !dies {
            group.finish();
            return true;
        }
        let leader = group.leader;
        self.alive.retain(|id| Some(*id) != leader);
        self.elect();
        false
    }

    /// Runs the next step of a region's leader. Returns true if it took a step.
    pub fn step_region(&mut self, name: &str, may_die: bool) -> bool {
        let book = self.book();
        let Some(group) = self.regions.get(name).filter(|group| !group.voters.is_empty()) else {
            return self.form_new_region(name, &book);
        };

        let Some(leader) = group.leader else { return false };
        match region::next(&group.membership(), &book) {
            None => false,
            Some(region::Step::FinishVoters) => {
                self.group(name).finish();
                true
            }
            // Before each step, the region's leader rereads the recorded change from the global
            // leader. It cannot continue while the global group has no leader.
            Some(_) if self.global.leader.is_none() => false,
            Some(region::Step::Join(entry, replaces)) => {
                let id = entry.node.id;
                if !self.alive.contains(&id) {
                    return false;
                }
                let remove: BTreeSet<_> = replaces
                    .into_iter()
                    .filter(|old| self.regions[name].voters.contains(old))
                    .collect();
                let change = VoterChange { add: [id].into(), remove, ..VoterChange::default() };
                let done = self.change_voters(name, &change, may_die);
                if let (true, Some(old)) = (done, replaces) {
                    self.group(name).learners.remove(&old);
                }
                done
            }
            Some(region::Step::Leave(id, shrink)) => {
                self.leave_region(name, leader, id, shrink, may_die)
            }
        }
    }

    /// Takes one step to remove node `id` from its region's group. If the node is the leader, that
    /// step is a leadership transfer.
    fn leave_region(
        &mut self,
        name: &str,
        leader: NodeId,
        id: NodeId,
        shrink: bool,
        may_die: bool,
    ) -> bool {
        if id == leader {
            let others = self.regions[name].voters.intersection(&self.alive);
            let next = others.copied().find(|other| *other != id);
            self.group(name).leader = next.or(Some(leader));
            return next.is_some();
        }
        if self.regions[name].voters.contains(&id) {
            let change = VoterChange { remove: [id].into(), shrink, ..VoterChange::default() };
            return self.change_voters(name, &change, may_die);
        }
        self.group(name).learners.remove(&id)
    }

    /// Forms the group of a new region on its first node.
    fn form_new_region(&mut self, name: &str, book: &AddressBook) -> bool {
        let first = book.region(name).into_iter().find(|id| region::is_first(*id, name, book));
        let Some(first) = first.filter(|id| self.alive.contains(id)) else { return false };
        if self.global.leader.is_none() || self.regions_with_resources.contains(name) {
            return false;
        }
        let group = Group { name: name.to_owned(), voters: [first].into(), ..Group::default() };
        self.regions.insert(name.to_owned(), group);
        self.elect();
        true
    }

    /// Runs the next step of the global leader. Returns true if it took a step.
    pub fn step_global(&mut self, may_die: bool) -> bool {
        if self.global.leader.is_none() {
            return false;
        }

        let book = self.book();
        match global::next(self.global.before.is_some(), &book) {
            None | Some(global::Step::Complete) => false,
            Some(global::Step::FinishVoters) => {
                self.global.finish();
                true
            }
            Some(global::Step::Join(entry, replaces)) => {
                let id = entry.node.id;
                let joined = |group: &Group| {
                    let voters = group.all_voters();
                    voters.contains(&id) && replaces.is_none_or(|old| !voters.contains(&old))
                };
                if !self.region_satisfies(entry, joined) || !self.alive.contains(&id) {
                    return false;
                }
                let remaining = replaces.map_or_else(|| book.clone(), |old| book.without(old));
                if !self.update_voters(&remaining, replaces, false, may_die) {
                    return false;
                }
                if let Some(old) = replaces {
                    self.remove_member(old);
                }
                self.record(entry.node.clone(), None);
                true
            }
            Some(global::Step::Leave { entry, gone, shrink }) => {
                let id = entry.node.id;
                let left = |group: &Group| {
                    !group.all_voters().contains(&id) && !group.learners.contains(&id)
                };
                if !gone && !self.region_satisfies(entry, left) {
                    return false;
                }
                if !self.update_voters(&book.without(id), Some(id), shrink, may_die) {
                    return false;
                }
                self.remove_member(id);
                true
            }
        }
    }

    /// Returns true if the node's regional group has a leader, is not in joint consensus, and
    /// satisfies `is_done`.
    fn region_satisfies(&self, entry: &Entry, is_done: impl Fn(&Group) -> bool) -> bool {
        let group = self.regions.get(&entry.node.region);
        group
            .is_some_and(|group| group.leader.is_some() && group.before.is_none() && is_done(group))
    }

    /// Updates the voters of the global group for the members in `book`. `without` is a node that
    /// must lose its vote. Returns true once the voters need no further change.
    fn update_voters(
        &mut self,
        book: &AddressBook,
        without: Option<NodeId>,
        shrink: bool,
        may_die: bool,
    ) -> bool {
        let current = self.global.all_voters();
        let Some(wanted) = next_voters(&current, book.nodes(), self.per_region, without) else {
            return true;
        };
        // A leader that will lose its vote first transfers leadership to a voter that stays.
        if self.global.leader.is_some_and(|leader| !wanted.contains(&leader)) {
            let mut candidates = wanted.intersection(&current).peekable();
            if candidates.peek().is_some() {
                let next = candidates.find(|id| self.alive.contains(id)).copied();
                self.global.leader = next.or(self.global.leader);
                return false;
            }
        }
        // If one region has all five votes when a second region joins, it gives up two of them. The
        // group may then tolerate only one failure.
        let spreads = must_spread(&current, book.nodes());
        if spreads {
            self.global.floor = self.global.floor.min(1);
        }
        let shrink = shrink || spreads;
        let (add, remove) = (&wanted - &current, &current - &wanted);
        let change = VoterChange { add, remove, keep: true, shrink };
        self.change_voters(crate::config::GLOBAL, &change, may_die)
    }

    fn remove_member(&mut self, id: NodeId) {
        assert!(
            !self.global.all_voters().contains(&id),
            "node {id} is removed while still a voter"
        );
        self.global.learners.remove(&id);
        self.members.remove(&id);
    }
}
