//! Interns values that many records have in common.

use std::sync::Arc;

use serde::Serialize;

use crate::model::hash::hash_of;

/// The size of the cache. Resources that are created together have few distinct specs.
const KNOWN: usize = 256;

/// A direct-mapped cache of recent values. A displaced value lives on in the records that use it,
/// so the cache never grows and needs no cleanup.
#[derive(Debug)]
pub(crate) struct Shared<T>(Box<[Option<Arc<T>>]>);

impl<T> Default for Shared<T> {
    fn default() -> Self {
        Self((0..KNOWN).map(|_| None).collect())
    }
}

impl<T: Eq + Serialize> Shared<T> {
    /// Returns the cached copy of an equal value, or caches this one. O(size of the value).
    pub fn share(&mut self, value: Arc<T>) -> Arc<T> {
        let place = usize::try_from(hash_of(&*value) % KNOWN as u64).unwrap_or(0);
        let Some(known) = self.0.get_mut(place) else { return value };
        match known {
            Some(known) if **known == *value => known.clone(),
            _ => known.insert(value).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_values_are_shared() {
        let mut shared = Shared::default();
        let all: Vec<_> = (0..10 * KNOWN as u64).map(|n| shared.share(Arc::new(n))).collect();
        assert!(all.iter().map(|value| **value).eq(0..10 * KNOWN as u64));

        let last = all.last().unwrap();
        assert!(Arc::ptr_eq(&shared.share(Arc::new(**last)), last));
    }
}
