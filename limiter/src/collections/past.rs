//! An index of released name reservations.

use std::collections::BTreeSet;

use crate::model::name::ResourceName;
use crate::model::time::LogTime;

/// Released reservations, by name for lookups and by release time for eviction.
#[derive(Debug, Default)]
pub(crate) struct PastClaimIndex {
    by_name: BTreeSet<(ResourceName, u64)>,
    by_end: BTreeSet<(LogTime, u64)>,
}

impl PastClaimIndex {
    pub fn insert(&mut self, name: &ResourceName, at: LogTime, id: u64) {
        self.by_name.insert((name.clone(), id));
        self.by_end.insert((at, id));
        debug_assert_eq!(self.by_name.len(), self.by_end.len(), "each claim is listed twice");
    }

    pub fn remove(&mut self, name: &ResourceName, at: LogTime, id: u64) {
        self.by_name.remove(&(name.clone(), id));
        self.by_end.remove(&(at, id));
        debug_assert_eq!(self.by_name.len(), self.by_end.len(), "each claim is listed twice");
    }

    /// The reservations of a name, newest first.
    pub fn of<'a>(&'a self, name: &ResourceName) -> impl Iterator<Item = u64> + use<'a> {
        self.by_name.range((name.clone(), 0)..=(name.clone(), u64::MAX)).rev().map(|(_, id)| *id)
    }

    /// The reservation that was released first.
    pub fn first(&self) -> Option<(LogTime, u64)> {
        self.by_end.first().copied()
    }

    pub fn has(&self, name: &ResourceName, at: LogTime, id: u64) -> bool {
        self.by_name.contains(&(name.clone(), id)) && self.by_end.contains(&(at, id))
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }
}
