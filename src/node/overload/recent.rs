//! A bounded set of requests, which evicts the oldest ones.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use ratequeue_limiter::RequestId;

/// At least this many requests are retained, and at most twice as many.
const RETAINED: usize = 65_536;

/// Holds only the hashes of the request ids.
#[derive(Debug, Default)]
pub struct Recent {
    hasher: RandomState,
    newer: HashSet<u64>,
    older: HashSet<u64>,
}

impl Recent {
    pub fn insert(&mut self, request: &RequestId) {
        if self.newer.len() >= RETAINED {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(self.hasher.hash_one(request));
    }

    pub fn contains(&self, request: &RequestId) -> bool {
        let hash = self.hasher.hash_one(request);
        self.newer.contains(&hash) || self.older.contains(&hash)
    }

    pub fn remove(&mut self, request: &RequestId) {
        let hash = self.hasher.hash_one(request);
        self.older.remove(&hash);
        self.newer.remove(&hash);
    }
}
