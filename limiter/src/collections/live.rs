//! The waiting and held leases of a resource. Most resources have none, and allocate nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use crate::collections::lane_order::LaneOrder;
use crate::collections::queue::Queue;
use crate::model::time::LogTime;

/// The live leases of a resource, or a null pointer while there are none.
#[derive(Debug, Default)]
pub(crate) struct LiveLeases(Option<Box<Leases>>);

/// Leases that wait or are held.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    pub queue: Queue,
    pub held: BTreeSet<u64>,
    /// Held leases that wait to be recharged. They go before the whole queue, oldest first.
    pub deferred: BTreeSet<u64>,
    /// All live leases, ordered by their next timeout.
    pub timers: BTreeSet<(LogTime, u64)>,
    /// The lanes, while any is in use.
    pub lanes: Option<Box<LaneOrder>>,
}

pub(crate) static NONE: Leases = Leases {
    queue: Queue { priorities: BTreeMap::new(), dimensions: BTreeMap::new() },
    deferred: BTreeSet::new(),
    held: BTreeSet::new(),
    timers: BTreeSet::new(),
    lanes: None,
};

impl LiveLeases {
    /// Frees the allocation once the last lease has ended.
    pub fn shrink(&mut self) {
        if self.timers.is_empty() && self.lanes.is_none() {
            debug_assert!(
                self.held.is_empty() && self.queue.kept() == 0,
                "a live lease has a timer"
            );
            self.0 = None;
        }
    }
}

impl Deref for LiveLeases {
    type Target = Leases;
    fn deref(&self) -> &Leases {
        self.0.as_deref().unwrap_or(&NONE)
    }
}

impl DerefMut for LiveLeases {
    fn deref_mut(&mut self) -> &mut Leases {
        self.0.get_or_insert_default()
    }
}
