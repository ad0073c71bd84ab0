//! The waiters of a resource that have the flag `try_in_outage`, in the order in which they bypass its queue.
//!
//! Within a priority, the lane with the fewest flagged waiters goes first, so that a chat need not wait
//! while a batch fails. The order depends only on the current waiters, and not on earlier grants.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::LeaseSeq;

/// A priority, and the hash of a lane.
type Group = (u8, u64);

/// An index with O(log n) operations.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FlaggedWaiters {
    /// The lane of each waiter, including skipped waiters.
    lanes: BTreeMap<LeaseSeq, u64>,
    /// The waiters that are not skipped.
    groups: BTreeMap<Group, BTreeSet<LeaseSeq>>,
    /// The priority, the size and the first waiter of each group.
    heads: BTreeSet<(u8, usize, LeaseSeq)>,
}

impl FlaggedWaiters {
    pub fn insert(&mut self, priority: u8, seq: LeaseSeq, lane: u64) {
        self.lanes.insert(seq, lane);
        self.set_skipped(priority, seq, false);
    }

    pub fn remove(&mut self, priority: u8, seq: LeaseSeq) {
        self.set_skipped(priority, seq, true);
        self.lanes.remove(&seq);
    }

    /// Has no effect on a waiter that is not listed.
    pub fn set_skipped(&mut self, priority: u8, seq: LeaseSeq, is_skipped: bool) {
        let Some(&lane) = self.lanes.get(&seq) else { return };
        let group = self.groups.entry((priority, lane)).or_default();
        let head = |group: &BTreeSet<_>| Some((priority, group.len(), *group.first()?));
        head(group).map(|head| self.heads.remove(&head));
        _ = if is_skipped { group.remove(&seq) } else { group.insert(seq) };
        self.heads.extend(head(group));
        if group.is_empty() {
            self.groups.remove(&(priority, lane));
        }
    }

    /// The number of waiters, including the skipped ones.
    pub fn len(&self) -> u64 {
        self.lanes.len() as u64
    }

    /// The first waiter of each priority and lane, in order.
    pub fn heads(&self) -> impl Iterator<Item = (u8, LeaseSeq)> {
        self.heads.iter().map(|(priority, _, seq)| (*priority, *seq))
    }
}
