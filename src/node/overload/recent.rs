//! A bounded map from requests, which forgets the oldest ones.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use ratequeue_limiter::RequestId;

/// At least this many requests are retained, and at most twice as many.
const RETAINED: usize = 65_536;

/// A hash of a request id, which is valid for one map.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(u64);

#[derive(Debug, Default)]
pub struct Recent<V> {
    hasher: RandomState,
    newer: HashMap<Key, V>,
    older: HashMap<Key, V>,
}

impl<V> Recent<V> {
    pub fn key(&self, request: &RequestId) -> Key {
        Key(self.hasher.hash_one(request))
    }

    pub fn insert(&mut self, key: Key, value: V) {
        if self.newer.len() >= RETAINED {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, value);
    }

    pub fn contains(&self, key: Key) -> bool {
        self.newer.contains_key(&key) || self.older.contains_key(&key)
    }

    pub fn remove(&mut self, key: Key) -> Option<V> {
        let older = self.older.remove(&key);
        self.newer.remove(&key).or(older)
    }

    pub fn clear(&mut self) {
        (self.newer, self.older) = Default::default();
    }
}
