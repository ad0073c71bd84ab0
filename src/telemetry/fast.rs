//! Counts the fast grants and misses of this node by resource.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use ratequeue_limiter::{Miss, ResourceName};

/// Beyond this many resources, the counters of those without a holder are dropped.
const RESOURCES_MAX: usize = 4_000;

/// Fast grants, and misses by their reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FastCounts {
    pub grants: u64,
    pub no_block: u64,
    pub recalled: u64,
    pub too_large: u64,
    pub ineligible: u64,
}

impl FastCounts {
    pub fn add(&mut self, other: Self) {
        self.grants += other.grants;
        self.no_block += other.no_block;
        self.recalled += other.recalled;
        self.too_large += other.too_large;
        self.ineligible += other.ineligible;
    }
}

/// The counters of one resource, which its holder updates.
#[derive(Debug, Default)]
pub struct FastCounter {
    grants: AtomicU64,
    no_block: AtomicU64,
    recalled: AtomicU64,
    too_large: AtomicU64,
    ineligible: AtomicU64,
}

impl FastCounter {
    /// Counts a grant, or the reason why there was none.
    pub fn record(&self, miss: Option<Miss>) {
        let counter = match miss {
            None => &self.grants,
            Some(Miss::NoBlock) => &self.no_block,
            Some(Miss::Recalled) => &self.recalled,
            Some(Miss::TooLarge) => &self.too_large,
            Some(Miss::Ineligible | Miss::Unsettled) => &self.ineligible,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    fn take(&self) -> FastCounts {
        FastCounts {
            grants: self.grants.swap(0, Ordering::Relaxed),
            no_block: self.no_block.swap(0, Ordering::Relaxed),
            recalled: self.recalled.swap(0, Ordering::Relaxed),
            too_large: self.too_large.swap(0, Ordering::Relaxed),
            ineligible: self.ineligible.swap(0, Ordering::Relaxed),
        }
    }
}

/// The counters of all resources. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct FastCounters(Arc<Mutex<BTreeMap<ResourceName, Arc<FastCounter>>>>);

impl FastCounters {
    /// Returns the counter of a resource, which is kept at least while the caller holds it.
    pub fn of(&self, resource: &ResourceName) -> Arc<FastCounter> {
        let mut counters = self.0.lock();
        if counters.len() >= RESOURCES_MAX {
            counters.retain(|_, counter| Arc::strong_count(counter) > 1);
        }
        Arc::clone(counters.entry(resource.clone()).or_default())
    }

    /// Returns the counts since the last call, and drops the counters that have no holder.
    pub fn take(&self) -> Vec<(ResourceName, FastCounts)> {
        let mut taken = Vec::new();
        self.0.lock().retain(|name, counter| {
            // Read first, because a holder may count once more before it goes.
            let has_holder = Arc::strong_count(counter) > 1;
            taken.push((name.clone(), counter.take()));
            has_holder
        });
        taken
    }
}
