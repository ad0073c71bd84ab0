//! Follows the held leases of deleted resources, which are dropped without an event.
//!
//! From feature level 10, each counts in its usage rows like an expired lease. The limiter may take
//! several entries to drop them all.

use std::collections::HashMap;

use ratequeue_limiter::{LaneName, LeaseId, LogTime, ResourceName, ResourceSpec, State};

/// The usage rows that a held lease would count in.
#[derive(Debug, Clone)]
pub struct Rows {
    pub lane: Option<LaneName>,
    pub is_daily: bool,
    pub is_priced: bool,
}

impl Rows {
    pub fn new(spec: &ResourceSpec, lane: Option<LaneName>) -> Self {
        Self { lane, is_daily: spec.usage_days > 0, is_priced: !spec.prices.is_empty() }
    }
}

/// The leases that have yet to be dropped.
#[derive(Debug, Default)]
pub struct Dropped {
    pending: HashMap<LeaseId, ResourceName>,
    /// True while there may be others, because the checkpoint had work left over.
    has_unknown: bool,
}

impl Dropped {
    pub fn new(state: &State) -> Self {
        Self { has_unknown: has_work_left(state), ..Self::default() }
    }

    /// Expects the leases of a deleted resource to be dropped.
    pub fn expect(&mut self, resource: &ResourceName, leases: impl Iterator<Item = LeaseId>) {
        self.pending.extend(leases.map(|lease| (lease, resource.clone())));
    }

    /// Stops expecting that of a lease that has ended otherwise.
    pub fn end(&mut self, lease: LeaseId) {
        self.pending.remove(&lease);
    }

    /// Ends an entry. Returns the leases that it has dropped, and true if there may be others.
    pub fn finish(&mut self, state: &State) -> (Vec<(LeaseId, ResourceName)>, bool) {
        let gone = self.pending.extract_if(|lease, _| state.request(*lease).is_none()).collect();
        let had_unknown = self.has_unknown;
        self.has_unknown &= has_work_left(state);
        (gone, had_unknown)
    }
}

fn has_work_left(state: &State) -> bool {
    state.next_due() == Some(LogTime(0))
}
