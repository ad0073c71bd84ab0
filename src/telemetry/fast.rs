//! Counts the fast grants and misses of this node by resource.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use ratequeue_limiter::{Miss, ResourceName};

/// Beyond this many resources, the counters of those without a holder are dropped.
const RESOURCES_MAX: usize = 4_000;

/// The totals of one resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FastCounts {
    pub grants: u64,
    pub no_block: u64,
    pub recalled: u64,
    pub too_large: u64,
    pub ineligible: u64,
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

    fn counts(&self) -> FastCounts {
        FastCounts {
            grants: self.grants.load(Ordering::Relaxed),
            no_block: self.no_block.load(Ordering::Relaxed),
            recalled: self.recalled.load(Ordering::Relaxed),
            too_large: self.too_large.load(Ordering::Relaxed),
            ineligible: self.ineligible.load(Ordering::Relaxed),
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

    /// Returns the totals in name order.
    pub fn snapshot(&self) -> Vec<(ResourceName, FastCounts)> {
        self.0.lock().iter().map(|(name, counter)| (name.clone(), counter.counts())).collect()
    }
}
