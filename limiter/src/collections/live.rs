//! The waiting and held leases of a resource. Most resources have none, and allocate nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use crate::collections::lanes::order::LaneOrder;
use crate::collections::queue::Queue;
use crate::collections::sums::Sums;
use crate::model::block::{Units, units_of};
use crate::model::ids::LeaseSeq;
use crate::model::name::LaneName;
use crate::model::spec::LimitSpec;
use crate::model::time::LogTime;

/// The live leases of a resource, or a null pointer while there are none.
#[derive(Debug, Default)]
pub(crate) struct LiveLeases(Option<Box<Leases>>);

/// Leases that wait or are held.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    pub queue: Queue,
    pub held: BTreeSet<LeaseSeq>,
    /// Held leases that wait to be recharged. They go before the whole queue, oldest first.
    pub deferred: BTreeSet<LeaseSeq>,
    /// All live leases, ordered by their next timeout.
    pub timers: BTreeSet<(LogTime, LeaseSeq)>,
    /// The lanes, while any is in use.
    pub lanes: Option<Box<LaneOrder>>,
    /// The sums over the blocks of fast grants, while there are any.
    pub blocks: Option<Box<Reservations>>,
    /// With `fail_fast`: the costs of the held leases.
    pub costs: Option<Box<HeldCosts>>,
}

/// The costs of held leases by lane, and of all of them under `None`.
pub(crate) type HeldCosts = Sums<Option<LaneName>>;

/// The capacity that the blocks of one resource reserve.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Reservations {
    pub blocks: u64,
    /// Permits that are not leases yet.
    pub slots: u64,
    pub units: Units,
}

impl Leases {
    /// Returns true if any lease is queued or deferred.
    pub fn has_waiting(&self) -> bool {
        self.queue.kept() > 0 || !self.deferred.is_empty()
    }

    /// The units of a limit that blocks reserve.
    pub fn reserved(&self, limit: &LimitSpec) -> u64 {
        match &self.blocks {
            None => 0,
            Some(blocks) if limit.rule.is_rate() => units_of(&blocks.units, &limit.cost),
            Some(blocks) => blocks.slots,
        }
    }
}

pub(crate) static NONE: Leases = Leases {
    queue: Queue {
        priorities: BTreeMap::new(),
        dimensions: BTreeMap::new(),
        duplicates: None,
        flagged: None,
    },
    deferred: BTreeSet::new(),
    held: BTreeSet::new(),
    timers: BTreeSet::new(),
    lanes: None,
    blocks: None,
    costs: None,
};

impl LiveLeases {
    /// Frees the allocation once the last lease has ended.
    pub fn shrink(&mut self) {
        if self.timers.is_empty() && self.lanes.is_none() && self.blocks.is_none() {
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
