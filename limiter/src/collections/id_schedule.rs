//! A set of ids ordered by a coarse time slot. Neighboring ids of one slot share a bitmap.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use crate::collections::paged::Id;

/// Pairs of a slot and an id.
#[derive(Debug, Default)]
pub(crate) struct IdSchedule<K>(BTreeMap<(u64, u64), u64>, PhantomData<K>);

impl<K: Id> IdSchedule<K> {
    pub fn insert(&mut self, slot: u64, id: K) {
        let id: u64 = id.into();
        *self.0.entry((slot, id / 64)).or_default() |= 1 << (id % 64);
    }

    pub fn remove(&mut self, slot: u64, id: K) {
        let id: u64 = id.into();
        let Some(bits) = self.0.get_mut(&(slot, id / 64)) else { return };
        *bits &= !(1 << (id % 64));
        if *bits == 0 {
            self.0.remove(&(slot, id / 64));
        }
    }

    pub fn contains(&self, slot: u64, id: K) -> bool {
        let id: u64 = id.into();
        self.0.get(&(slot, id / 64)).is_some_and(|bits| bits & (1 << (id % 64)) != 0)
    }

    /// The lowest id of the earliest slot.
    pub fn first(&self) -> Option<(u64, K)> {
        let ((slot, block), bits) = self.0.first_key_value()?;
        Some((*slot, K::from(block * 64 + u64::from(bits.trailing_zeros()))))
    }

    /// O(n).
    pub fn len(&self) -> usize {
        self.0.values().map(|bits| bits.count_ones() as usize).sum()
    }
}
