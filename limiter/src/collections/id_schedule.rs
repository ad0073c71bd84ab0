//! A set of ids ordered by a coarse time slot. Neighboring ids of one slot share a bitmap.

use std::collections::BTreeMap;

use crate::model::ids::ResourceId;

/// Pairs of a slot and an id.
#[derive(Debug, Default)]
pub(crate) struct IdSchedule(BTreeMap<(u64, u64), u64>);

impl IdSchedule {
    pub fn insert(&mut self, slot: u64, ResourceId(id): ResourceId) {
        *self.0.entry((slot, id / 64)).or_default() |= 1 << (id % 64);
    }

    pub fn remove(&mut self, slot: u64, ResourceId(id): ResourceId) {
        let Some(bits) = self.0.get_mut(&(slot, id / 64)) else { return };
        *bits &= !(1 << (id % 64));
        if *bits == 0 {
            self.0.remove(&(slot, id / 64));
        }
    }

    pub fn contains(&self, slot: u64, ResourceId(id): ResourceId) -> bool {
        self.0.get(&(slot, id / 64)).is_some_and(|bits| bits & (1 << (id % 64)) != 0)
    }

    /// The lowest id of the earliest slot.
    pub fn first(&self) -> Option<(u64, ResourceId)> {
        let ((slot, block), bits) = self.0.first_key_value()?;
        Some((*slot, ResourceId(block * 64 + u64::from(bits.trailing_zeros()))))
    }

    /// O(n).
    pub fn len(&self) -> usize {
        self.0.values().map(|bits| bits.count_ones() as usize).sum()
    }
}
