//! The eviction order of ended leases.

use std::collections::VecDeque;

use crate::model::ids::LeaseSeq;
use crate::model::time::LogTime;

/// Ended leases, sorted by end time and then by number. Insertions are always near the end.
#[derive(Debug, Default)]
pub(crate) struct EndedLeases {
    leases: VecDeque<(LogTime, LeaseSeq)>,
    /// The length of the prefix that is known to have no metadata.
    bare: usize,
}

impl EndedLeases {
    /// Adds a lease that ended no earlier than all others.
    pub fn push(&mut self, at: LogTime, seq: LeaseSeq) {
        let after = self.leases.iter().rev().take_while(|other| **other > (at, seq)).count();
        let place = self.leases.len() - after;
        self.leases.insert(place, (at, seq));
        self.bare = self.bare.min(place);
        debug_assert!(
            self.leases.iter().rev().take(after + 2).is_sorted_by(|later, earlier| later > earlier)
        );
    }

    pub fn first(&self) -> Option<(LogTime, LeaseSeq)> {
        self.leases.front().copied()
    }

    pub fn pop_first(&mut self) {
        if self.leases.pop_front().is_some() {
            self.bare = self.bare.saturating_sub(1);
        }
        if self.leases.len() < self.leases.capacity() / 8 {
            self.leases.shrink_to(2 * self.leases.len());
        }
    }

    /// Finds the first lease with metadata. Later calls skip the leases before it.
    pub fn first_with(&mut self, has_metadata: impl Fn(LeaseSeq) -> bool) -> Option<LeaseSeq> {
        while let Some((_, seq)) = self.leases.get(self.bare).copied() {
            if has_metadata(seq) {
                return Some(seq);
            }
            self.bare += 1;
        }
        None
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    pub fn contains(&self, at: LogTime, seq: LeaseSeq) -> bool {
        self.leases.binary_search(&(at, seq)).is_ok()
    }
}

impl FromIterator<(LogTime, LeaseSeq)> for EndedLeases {
    fn from_iter<I: IntoIterator<Item = (LogTime, LeaseSeq)>>(leases: I) -> Self {
        let mut leases: Vec<_> = leases.into_iter().collect();
        leases.sort_unstable();
        Self { leases: leases.into(), bare: 0 }
    }
}
