//! The wait queue of a resource, with O(log n) operations.
//!
//! Each priority has its own queue, ordered by lease number. A Fenwick tree (P. Fenwick, "A new
//! data structure for cumulative frequency tables", 1994) of counts and loads over its slots gives
//! the totals ahead of a waiter, and finds the k-th waiter. A removed waiter leaves an empty slot.
//! The queue is compacted when half of its slots are empty.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::flagged_waiters::FlaggedWaiters;
use crate::model::ids::LeaseSeq;
use crate::model::name::LimitName;

/// Shorter queues are not compacted.
const PACK_LEN_MIN: usize = 32;

/// The waiters of a resource, by priority and arrival.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) priorities: BTreeMap<u8, PriorityQueue>,
    /// The same waiters, weighted by each dimension that a limit counts. Used for wait estimates.
    pub(crate) dimensions: BTreeMap<LimitName, Queue>,
    /// `None` until a pool's waiter joins that also waits for an earlier resource.
    pub(crate) duplicates: Option<Box<Duplicates>>,
    /// `None` until a waiter with `try_in_outage` joins.
    pub(crate) flagged: Option<Box<FlaggedWaiters>>,
}

/// The waiters that also wait for an earlier resource of their pool.
#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    waiting: BTreeSet<LeaseSeq>,
    skipped: BTreeSet<LeaseSeq>,
}

/// A count of leases and the sum of their loads.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sum {
    pub count: u64,
    pub load: u128,
}

impl Sum {
    pub fn plus(self, other: Self) -> Self {
        Self { count: self.count + other.count, load: self.load + other.load }
    }

    pub fn minus(self, other: Self) -> Self {
        debug_assert!(self.count >= other.count && self.load >= other.load, "the sum underflows");
        Self { count: self.count - other.count, load: self.load - other.load }
    }
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    seq: LeaseSeq,
    load: u64,
    status: Status,
}

/// The state of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Waiting,
    /// The waiter keeps its position, but others go first.
    Skipped,
    Removed,
}

impl Slot {
    fn sum(self) -> Sum {
        match self.status {
            Status::Waiting => Sum { count: 1, load: u128::from(self.load) },
            Status::Skipped | Status::Removed => Sum::default(),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct PriorityQueue {
    /// In the order of `seq`.
    slots: Vec<Slot>,
    /// `tree[i]` sums the slots from `i + 1 - lowbit(i + 1)` to `i`.
    tree: Vec<Sum>,
    total: Sum,
    /// The number of skipped slots.
    skipped: usize,
}

fn lowbit(i: usize) -> usize {
    i & i.wrapping_neg()
}

impl PriorityQueue {
    fn push(&mut self, slot: Slot) {
        let i = self.slots.len() + 1;
        let mut sum = slot.sum();
        let mut step = 1;
        while step < lowbit(i) {
            sum = sum.plus(self.node(i - step));
            step <<= 1;
        }
        self.slots.push(slot);
        self.tree.push(sum);
        self.total = self.total.plus(slot.sum());
    }

    /// Node `i`, counted from 1.
    fn node(&self, i: usize) -> Sum {
        self.tree.get(i - 1).copied().unwrap_or_default()
    }

    /// The sum of the first `n` slots.
    fn prefix(&self, n: usize) -> Sum {
        let (mut i, mut sum) = (n, Sum::default());
        while i > 0 {
            sum = sum.plus(self.node(i));
            i -= lowbit(i);
        }
        sum
    }

    fn find(&self, seq: LeaseSeq) -> Option<usize> {
        self.slots.binary_search_by_key(&seq, |slot| slot.seq).ok()
    }

    /// Sets the status of a slot. Returns false if it is missing or already removed.
    fn set_status(&mut self, seq: LeaseSeq, status: Status) -> bool {
        let Some(at) = self.find(seq) else { return false };
        let Some(slot) = self.slots.get_mut(at).filter(|slot| slot.status != Status::Removed)
        else {
            return false;
        };
        let (before, was_skipped) = (slot.sum(), slot.status == Status::Skipped);
        slot.status = status;
        let after = slot.sum();

        self.skipped =
            self.skipped + usize::from(status == Status::Skipped) - usize::from(was_skipped);
        self.total = self.total.minus(before).plus(after);
        let mut i = at + 1;
        while let Some(node) = self.tree.get_mut(i - 1) {
            *node = node.minus(before).plus(after);
            i += lowbit(i);
        }
        if status == Status::Removed {
            self.pack();
        }
        true
    }

    fn kept(&self) -> usize {
        usize::try_from(self.total.count).unwrap_or(usize::MAX).saturating_add(self.skipped)
    }

    fn pack(&mut self) {
        if self.slots.len() < PACK_LEN_MIN || self.kept() > self.slots.len() / 2 {
            return;
        }
        let mut packed = Self { skipped: self.skipped, ..Self::default() };
        for slot in self.slots.iter().filter(|slot| slot.status != Status::Removed) {
            packed.push(*slot);
        }
        *self = packed;
    }

    /// The lease with exactly `k` leases before it.
    fn nth(&self, k: u64) -> Option<LeaseSeq> {
        if k >= self.total.count {
            return None;
        }
        let mut step = self.slots.len().checked_ilog2().map_or(0, |bits| 1usize << bits);
        let (mut at, mut left) = (0, k);
        while step > 0 {
            if at + step <= self.slots.len() && self.node(at + step).count <= left {
                at += step;
                left -= self.node(at).count;
            }
            step >>= 1;
        }
        self.slots.get(at).map(|slot| slot.seq)
    }

    /// The first waiting lease at or after `seq`.
    fn at_or_after(&self, seq: LeaseSeq) -> Option<LeaseSeq> {
        let from = self.slots.partition_point(|slot| slot.seq < seq);
        self.nth(self.prefix(from).count)
    }
}

impl Queue {
    /// Appends a waiter. `seq` must be higher than every earlier one.
    pub fn push(&mut self, priority: u8, seq: LeaseSeq, load: u64) {
        let queue = self.priorities.entry(priority).or_default();
        debug_assert!(
            queue.slots.last().is_none_or(|last| last.seq < seq),
            "lease numbers increase"
        );
        queue.push(Slot { seq, load, status: Status::Waiting });
    }

    /// Notes that a waiter, which is not skipped, also waits for an earlier resource of its pool.
    pub fn mark_duplicate(&mut self, seq: LeaseSeq) {
        self.duplicates.get_or_insert_default().waiting.insert(seq);
    }

    /// Undoes [`Queue::mark_duplicate`], if it applies.
    pub fn unmark_duplicate(&mut self, seq: LeaseSeq) {
        if let Some(duplicates) = &mut self.duplicates {
            duplicates.waiting.remove(&seq);
            duplicates.skipped.remove(&seq);
        }
    }

    /// The number of marked waiters that are not skipped.
    pub fn duplicates(&self) -> u64 {
        self.duplicates.as_ref().map_or(0, |duplicates| duplicates.waiting.len() as u64)
    }

    /// Removes a waiter. Returns false if it was not queued.
    pub fn remove(&mut self, priority: u8, seq: LeaseSeq) -> bool {
        self.unmark_duplicate(seq);
        self.flagged.iter_mut().for_each(|flagged| flagged.remove(priority, seq));
        self.dimensions.values_mut().for_each(|queue| _ = queue.remove(priority, seq));
        let Some(queue) = self.priorities.get_mut(&priority) else { return false };
        let removed = queue.set_status(seq, Status::Removed);
        if queue.kept() == 0 {
            self.priorities.remove(&priority);
        }
        removed
    }

    /// Skips a waiter from now on. It keeps its position.
    pub fn skip(&mut self, priority: u8, seq: LeaseSeq) {
        if let Some(Duplicates { waiting, skipped }) = self.duplicates.as_deref_mut() {
            skipped.extend(waiting.take(&seq));
        }
        self.flagged.iter_mut().for_each(|flagged| flagged.set_skipped(priority, seq, true));
        self.dimensions.values_mut().for_each(|queue| queue.skip(priority, seq));
        self.priorities.get_mut(&priority).map(|queue| queue.set_status(seq, Status::Skipped));
    }

    /// Stops skipping a waiter.
    pub fn unskip(&mut self, priority: u8, seq: LeaseSeq) {
        if let Some(Duplicates { waiting, skipped }) = self.duplicates.as_deref_mut() {
            waiting.extend(skipped.take(&seq));
        }
        self.flagged.iter_mut().for_each(|flagged| flagged.set_skipped(priority, seq, false));
        self.dimensions.values_mut().for_each(|queue| queue.unskip(priority, seq));
        self.priorities.get_mut(&priority).map(|queue| queue.set_status(seq, Status::Waiting));
    }

    /// Returns true if the lease is queued, skipped or not.
    pub fn keeps(&self, priority: u8, seq: LeaseSeq) -> bool {
        let slot =
            self.priorities.get(&priority).and_then(|queue| queue.slots.get(queue.find(seq)?));
        slot.is_some_and(|slot| slot.status != Status::Removed)
    }

    /// The number of waiters, including the skipped ones.
    pub fn kept(&self) -> u64 {
        self.total().count + self.skipped() as u64
    }

    /// The number of skipped waiters.
    pub fn skipped(&self) -> usize {
        self.priorities.values().map(|queue| queue.skipped).sum()
    }

    /// The totals of the waiters that are not skipped.
    pub fn total(&self) -> Sum {
        self.priorities.values().fold(Sum::default(), |sum, queue| sum.plus(queue.total))
    }

    /// Returns true if every waiter, if any, is skipped.
    pub fn is_empty(&self) -> bool {
        self.waiting().next().is_none()
    }

    /// The priorities that have a waiter that is not skipped. There are at most ten.
    fn waiting(&self) -> impl Iterator<Item = (u8, &PriorityQueue)> {
        self.priorities
            .iter()
            .filter(|(_, queue)| queue.total.count > 0)
            .map(|(priority, queue)| (*priority, queue))
    }

    /// The next waiter to be granted.
    pub fn head(&self) -> Option<LeaseSeq> {
        self.waiting().next().and_then(|(_, queue)| queue.nth(0))
    }

    /// The head or, if there is none, a skipped waiter.
    pub fn any(&self) -> Option<LeaseSeq> {
        self.head().or_else(|| self.kept_from(0, LeaseSeq::FIRST).next())
    }

    /// Returns true if a new request of this priority would have a waiter ahead of it.
    pub fn blocks(&self, priority: u8) -> bool {
        self.waiting().next().is_some_and(|(first, _)| first <= priority)
    }

    /// The totals of the waiters ahead of this position.
    pub fn ahead(&self, priority: u8, seq: LeaseSeq) -> Sum {
        let higher = self
            .priorities
            .range(..priority)
            .fold(Sum::default(), |sum, (_, queue)| sum.plus(queue.total));
        let same = self.priorities.get(&priority).map(|queue| {
            let before = queue.slots.partition_point(|slot| slot.seq < seq);
            queue.prefix(before)
        });
        higher.plus(same.unwrap_or_default())
    }

    /// The first waiter at or after this position that is not skipped.
    pub fn at_or_after(&self, priority: u8, seq: LeaseSeq) -> Option<(u8, LeaseSeq)> {
        let same = self.priorities.get(&priority).and_then(|queue| queue.at_or_after(seq));
        same.map(|seq| (priority, seq)).or_else(|| {
            let mut lower = self.priorities.range(priority.saturating_add(1)..);
            lower.find_map(|(priority, queue)| queue.nth(0).map(|seq| (*priority, seq)))
        })
    }

    /// All waiters from this position on, in order, including the skipped ones.
    pub fn kept_from(&self, priority: u8, seq: LeaseSeq) -> impl Iterator<Item = LeaseSeq> {
        self.priorities.range(priority..).flat_map(move |(at, queue)| {
            let first = if *at == priority { seq } else { LeaseSeq::FIRST };
            let from = queue.slots.partition_point(|slot| slot.seq < first);
            let slots = queue.slots.iter().skip(from);
            slots.filter(|slot| slot.status != Status::Removed).map(|slot| slot.seq)
        })
    }

    /// The oldest waiter of each priority.
    pub fn oldest(&self) -> impl Iterator<Item = LeaseSeq> {
        self.priorities.values().filter_map(|queue| queue.nth(0))
    }
}

/// The waiters of one lane, by priority and arrival. Most lanes use one priority, so this takes
/// less memory than a [`Queue`].
#[derive(Debug, Default)]
pub(crate) struct LaneQueue(Vec<(u8, PriorityQueue)>);

impl LaneQueue {
    fn of(&self, priority: u8) -> Option<&PriorityQueue> {
        self.0.iter().find(|(at, _)| *at == priority).map(|(_, queue)| queue)
    }

    fn of_mut(&mut self, priority: u8) -> Option<&mut PriorityQueue> {
        self.0.iter_mut().find(|(at, _)| *at == priority).map(|(_, queue)| queue)
    }

    /// Appends a waiter. `seq` must be higher than every earlier one of its priority.
    pub fn push(&mut self, priority: u8, seq: LeaseSeq, load: u64) {
        if let Err(place) = self.0.binary_search_by_key(&priority, |(at, _)| *at) {
            self.0.reserve_exact(1);
            self.0.insert(place, (priority, PriorityQueue::default()));
        }
        if let Some(queue) = self.of_mut(priority) {
            queue.push(Slot { seq, load, status: Status::Waiting });
        }
    }

    pub fn remove(&mut self, priority: u8, seq: LeaseSeq) {
        self.of_mut(priority).map(|queue| queue.set_status(seq, Status::Removed));
        self.0.retain(|(_, queue)| queue.kept() > 0);
    }

    pub fn set_skipped(&mut self, priority: u8, seq: LeaseSeq, is_skipped: bool) {
        let status = if is_skipped { Status::Skipped } else { Status::Waiting };
        self.of_mut(priority).map(|queue| queue.set_status(seq, status));
    }

    /// The priority and number of the first waiter that is not skipped.
    pub fn head(&self) -> Option<(u8, LeaseSeq)> {
        self.0.iter().find_map(|(priority, queue)| Some((*priority, queue.nth(0)?)))
    }

    /// The totals of the waiters of this priority before the number `seq`.
    pub fn before(&self, priority: u8, seq: LeaseSeq) -> Sum {
        let before = |queue: &PriorityQueue| {
            queue.prefix(queue.slots.partition_point(|slot| slot.seq < seq))
        };
        self.of(priority).map(before).unwrap_or_default()
    }

    /// The number of waiters that are not skipped.
    pub fn waiting(&self) -> u64 {
        self.0.iter().map(|(_, queue)| queue.total.count).sum()
    }

    /// The number of waiters, including the skipped ones.
    pub fn kept(&self) -> u64 {
        self.0.iter().map(|(_, queue)| queue.kept() as u64).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the queue with a naive model, over a fixed pseudo-random sequence of operations.
    #[test]
    fn agrees_with_a_sorted_list() {
        let mut queue = Queue::default();
        // Priority, number, load, and whether it is passed over.
        let mut model: Vec<(u8, LeaseSeq, u64, bool)> = Vec::new();
        let mut random = 0x9e37_79b9_u64;

        for seq in (0..8_000).map(LeaseSeq) {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let dice = random >> 33;
            if dice.is_multiple_of(4) || model.len() < 3 || seq.0 < 300 {
                let (priority, load) = (u8::try_from(dice % 3).unwrap_or(0), dice % 1000);
                queue.push(priority, seq, load);
                model.push((priority, seq, load, false));
                model.sort_unstable();
            } else {
                let at = usize::try_from(dice).unwrap_or(0) % model.len();
                let (priority, seq, _, skipped) = model[at];
                match dice % 3 {
                    0 if skipped => queue.unskip(priority, seq),
                    0 => queue.skip(priority, seq),
                    _ => {
                        assert!(queue.remove(priority, seq));
                        assert!(!queue.remove(priority, seq));
                        model.remove(at);
                    }
                }
                if dice.is_multiple_of(3) {
                    model[at].3 = !skipped;
                }
            }
            let waiting: Vec<_> = model.iter().filter(|slot| !slot.3).collect();
            assert_eq!(queue.head(), waiting.first().map(|(_, seq, _, _)| *seq));
            assert_eq!(queue.is_empty(), waiting.is_empty());
            assert_eq!(queue.any().is_some(), !model.is_empty());
            assert_eq!(
                (queue.total().count, queue.skipped()),
                (waiting.len() as u64, model.len() - waiting.len())
            );
            if let Some((priority, seq, _, _)) = waiting.get(waiting.len() / 2) {
                let ahead = queue.ahead(*priority, *seq);
                assert_eq!(ahead.count, (waiting.len() / 2) as u64);
                let load: u64 =
                    waiting[..waiting.len() / 2].iter().map(|(_, _, load, _)| load).sum();
                assert_eq!(ahead.load, u128::from(load));
                let next = waiting
                    .get(waiting.len() / 2 + 1)
                    .map(|(priority, seq, _, _)| (*priority, *seq));
                assert_eq!(queue.at_or_after(*priority, seq.next()), next);
            }
        }
    }
}
