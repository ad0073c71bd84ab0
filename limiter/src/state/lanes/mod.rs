//! Lanes, which share a resource by self-clocked fair queuing (S. Golestani, 1994).
//!
//! A lane's virtual time advances by stride / weight with each grant, and the waiter with the lowest
//! result goes next. For example, with strides of 100, `chat` at weight 2 finishes its turns at 50, 100
//! and 150, and `batch` at weight 1 at 100 and 200. So `chat` gets two grants for each of `batch`.
//!
//! | Module | Subject |
//! |---|---|
//! | [`binding`], [`stride`] | The limit that binds, and what a request costs in it |
//! | [`standing`] | Predicted usage and credit |
//! | [`parts`], [`reserves`] | The ceilings and reserves of one lane; their sums over all lanes |
//! | [`index`] | Finding a lane, and its place in the order |
//! | [`read`] | Reads, for statistics |
//! | [`level_4`] | The lanes of old logs, whose stride is the load |
//!
//! `lease/lanes/` updates these records, and `state/admission/turn.rs` selects the next waiter from them.
//! Lower layers have the settings of a lane (`model/lane.rs`), the arithmetic of its ceilings and
//! reserves (`limit/part.rs`, `limit/withheld.rs`), and the containers (`collections/lanes/`).
//!
//! # Invariants
//!
//! - A resource has lanes only from the first request that needs one until the last lane is evicted.
//!   Meanwhile each of its live leases is in exactly one lane.
//! - A lane that starts to wait begins at the resource's virtual time or later: idleness earns no
//!   credit.
//! - A lane is evicted only when it has no lease, no counted usage and no debt.
//! - A lane follows a change of its resource before anything is granted or booked to it.

pub(crate) mod binding;
pub(crate) mod check;
pub(crate) mod index;
pub(crate) mod level_4;
pub(crate) mod parts;
mod read;
pub(crate) mod reserves;
pub(crate) mod standing;
pub(crate) mod stride;

use std::collections::BTreeSet;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::collections::lanes::order::Listing;
use crate::collections::queue::LaneQueue;
use crate::limit::Counter;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::level::{LEVEL_FAIR_SLOTS, LEVEL_FAIRNESS, LEVEL_SHARING, Level};
use crate::model::name::LaneName;
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::lanes::standing::{Fairness, Standing};
use crate::state::lease::{LeaseRecord, Presence};
use crate::state::store::changes::Tracked;

/// The rules in force wherever there are lanes.
pub(crate) const LANE_RULES: Level = Level(LEVEL_SHARING);

/// Virtual times by priority, in the order of priorities.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VirtualTimes(pub Vec<(u8, u128)>);

impl VirtualTimes {
    pub fn find(&self, priority: u8) -> Option<u128> {
        self.0.iter().find(|(at, _)| *at == priority).map(|(_, time)| *time)
    }

    pub fn get(&self, priority: u8) -> u128 {
        self.find(priority).unwrap_or(0)
    }

    /// Moves a time forward to at least `time`.
    pub fn raise(&mut self, priority: u8, time: u128) {
        self.set(priority, self.get(priority).max(time));
    }

    pub fn set(&mut self, priority: u8, time: u128) {
        match self.0.binary_search_by_key(&priority, |(at, _)| *at) {
            Ok(place) => self.0.get_mut(place).into_iter().for_each(|entry| entry.1 = time),
            Err(place) => {
                self.0.reserve_exact(1);
                self.0.insert(place, (priority, time));
            }
        }
    }
}

/// The state that the lanes of a resource share.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LaneClock {
    /// The latest virtual times that a grant has reached.
    pub times: VirtualTimes,
    /// With reserves: the time at which the resource was last advanced. Searches start there.
    pub advanced: LogTime,
    /// Counts the changes of the spec, and from level 5 the resets. A new counter of a lane starts
    /// with it as its epoch, which keeps it from refunding the charges of an earlier counter.
    pub epoch: u32,
    /// `None` below level 5.
    pub fairness: Option<Box<Fairness>>,
    /// A copy of [`Level::learns_holds`], so that a stride depends only on its resource.
    pub learns_holds: bool,
    /// True once a load with dimensions has arrived while the resource had nothing but slots.
    pub has_dimensions: bool,
}
stored!(LaneClock: [times] advanced [epoch] {
    1: fairness since LEVEL_FAIRNESS,
    2: learns_holds since LEVEL_FAIR_SLOTS,
    3: has_dimensions since LEVEL_FAIR_SLOTS,
});

impl LaneClock {
    /// Adopts the rules of a feature level.
    pub fn follow(&mut self, level: Level) {
        if level.isolates_lanes() {
            let fairness = self.fairness.get_or_insert_default();
            self.learns_holds = level.learns_holds();
            if self.learns_holds {
                fairness.averages.assume_brief_holds();
            }
        }
    }

    /// The lowest virtual time of a lane without a waiter of this priority: idleness earns no
    /// credit. `None` if the lane has such a waiter.
    pub fn floor(&self, queue: &LaneQueue, priority: u8) -> Option<u128> {
        (queue.before(priority, LeaseSeq::NEW).count == 0).then(|| self.times.get(priority))
    }
}

/// A lane that has leases, counted usage or a debt of virtual time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneRecord {
    pub(crate) resource: ResourceId,
    pub(crate) name: LaneName,
    pub(crate) times: VirtualTimes,
    /// Level 4: one for each `max` of its settings, in order, with the id of the limit's counter.
    pub(crate) ceilings: Vec<Counter>,
    /// Level 4: one counter for each `reserve`, in the same form.
    pub(crate) reserves: Vec<Counter>,
    /// True while a ceiling keeps its first waiter out of the competition.
    pub(crate) is_blocked: bool,
    /// While it has no lease: the time at which its virtual times are dropped.
    pub(crate) idle_until: Option<LogTime>,
    /// `None` until the lane has followed the group to level 5.
    pub(crate) standing: Option<Box<Standing>>,
}
stored!(LaneRecord: [] resource [name, times, ceilings, reserves, is_blocked, idle_until] {
    1: standing since LEVEL_FAIRNESS,
});

/// A lane in memory: its record and its derived state.
#[derive(Debug)]
pub(crate) struct Lane {
    pub record: Tracked<LaneRecord>,
    pub queue: LaneQueue,
    pub held: u64,
    /// Its held leases that wait to be recharged.
    pub deferred: BTreeSet<LeaseSeq>,
    pub listing: Listing,
    /// The number of leases by which it is ranked in its resource.
    pub ranked: u64,
}

impl From<Tracked<LaneRecord>> for Lane {
    fn from(record: Tracked<LaneRecord>) -> Self {
        let (queue, deferred, listing) = Default::default();
        Self { record, queue, held: 0, deferred, listing, ranked: 0 }
    }
}

impl Deref for Lane {
    type Target = LaneRecord;
    fn deref(&self) -> &LaneRecord {
        &self.record
    }
}

impl Lane {
    /// Lists a live lease.
    pub fn add(&mut self, seq: LeaseSeq, lease: &LeaseRecord) {
        if lease.is_held() {
            self.held += 1;
            self.deferred.extend(lease.is_deferred().then_some(seq));
            return;
        }
        self.queue.push(lease.priority, seq, lease.load.total());
        if lease.client.presence == Presence::Skipped {
            self.queue.set_skipped(lease.priority, seq, true);
        }
    }

    pub fn is_idle(&self) -> bool {
        self.held == 0 && self.queue.kept() == 0
    }

    /// Returns true if a lease of the lane waits for a grant or a recharge.
    pub fn waits(&self) -> bool {
        self.queue.waiting() > 0 || !self.deferred.is_empty()
    }

    /// The virtual time at which the lane's next turn starts.
    pub fn start(&self, clock: &LaneClock, priority: u8) -> u128 {
        self.times.get(priority).max(clock.floor(&self.queue, priority).unwrap_or(0))
    }
}
