//! Lanes, which share a resource by self-clocked fair queuing (S. Golestani, 1994).
//!
//! A lane's virtual time advances by load / weight with each grant, and the waiter with the lowest
//! result goes next. For example, with loads of 100, `chat` at weight 2 finishes its turns at 50, 100
//! and 150, and `batch` at weight 1 at 100 and 200. So `chat` gets two grants for each of `batch`.
//!
//! # Invariants
//!
//! - A resource has lanes only from the first request that needs one until the last lane is evicted.
//!   Meanwhile each of its live leases is in exactly one lane.
//! - A lane that starts to wait begins at the resource's virtual time or later: idleness earns no
//!   credit.
//! - A lane is evicted only when it equals a new one.

pub(crate) mod check;
pub(crate) mod index;

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::collections::lane_order::Listing;
use crate::collections::queue::LaneQueue;
use crate::limit::{Counter, Fit, Limit, part};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::lane::LaneAmounts;
use crate::model::level::{LEVEL_SHARING, Level};
use crate::model::load::Load;
use crate::model::name::LaneName;
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
use crate::state::lease::{LeaseRecord, Presence};
use crate::state::store::changes::Tracked;

/// The rules in force wherever there are lanes.
pub(crate) const LANE_RULES: Level = Level(LEVEL_SHARING);

/// Virtual time per unit of load at weight 1. The usual weights divide it, so their ties are exact.
const TIME_PER_UNIT: u128 = 18_018_000;

/// The virtual time that a load takes. A load of 0 counts as 1.
pub(crate) fn virtual_cost(load: u64, weight: u64) -> u128 {
    u128::from(load.max(1)) * TIME_PER_UNIT / u128::from(weight.max(1))
}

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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LaneClock {
    /// The latest virtual times that a grant has reached.
    pub times: VirtualTimes,
    /// With reserves: the time at which the resource was last advanced. Searches start there.
    pub advanced: LogTime,
    /// Counts the changes of the spec. A new counter of a lane starts with it as its epoch, which
    /// keeps it from refunding the charges of an earlier counter.
    pub epoch: u32,
}

impl LaneClock {
    /// The lowest virtual time of a lane without a waiter of this priority: idleness earns no
    /// credit. `None` if the lane has such a waiter.
    pub fn floor(&self, queue: &LaneQueue, priority: u8) -> Option<u128> {
        (queue.before(priority, LeaseSeq::NEW).count == 0).then(|| self.times.get(priority))
    }
}

/// A lane that has leases, counted usage or a debt of virtual time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaneRecord {
    pub(crate) resource: ResourceId,
    pub(crate) name: LaneName,
    pub(crate) times: VirtualTimes,
    /// One for each `max` of its settings, in order, with the id of the limit's own counter.
    pub(crate) ceilings: Vec<Counter>,
    /// The same for each `reserve`.
    pub(crate) reserves: Vec<Counter>,
    /// True while a ceiling keeps its first waiter out of the competition.
    pub(crate) is_blocked: bool,
    /// While it has no lease: the time at which its virtual times are dropped.
    pub(crate) idle_until: Option<LogTime>,
}

/// A lane in memory: its record and its derived state.
#[derive(Debug)]
pub(crate) struct Lane {
    pub record: Tracked<LaneRecord>,
    pub queue: LaneQueue,
    pub held: u64,
    pub listing: Listing,
}

impl From<Tracked<LaneRecord>> for Lane {
    fn from(record: Tracked<LaneRecord>) -> Self {
        Self { record, queue: LaneQueue::default(), held: 0, listing: Listing::Unlisted }
    }
}

impl Deref for Lane {
    type Target = LaneRecord;
    fn deref(&self) -> &LaneRecord {
        &self.record
    }
}

/// Maps the ceilings or the reserves of a lane, as limits.
pub(crate) fn map_parts<T>(
    spec: &ResourceSpec,
    amounts: &LaneAmounts,
    counters: &[Counter],
    map: impl Fn(Limit<'_>) -> T,
) -> impl Iterator<Item = T> {
    amounts.iter().zip(counters).filter_map(move |((name, quota), counter)| {
        let spec = part::spec_of(spec.limits.get(name)?, *quota, spec.feedback);
        Some(map(Limit { name, spec: &spec, counter, reserved: 0 }))
    })
}

/// Like [`map_parts`], with mutable counters.
pub(crate) fn map_parts_mut<T>(
    spec: &ResourceSpec,
    amounts: &LaneAmounts,
    counters: &mut [Counter],
    mut map: impl FnMut(Limit<'_, &mut Counter>) -> T,
) -> impl Iterator<Item = T> {
    amounts.iter().zip(counters).filter_map(move |((name, quota), counter)| {
        let spec = part::spec_of(spec.limits.get(name)?, *quota, spec.feedback);
        Some(map(Limit { name, spec: &spec, counter, reserved: 0 }))
    })
}

impl LaneRecord {
    /// The time at which a load fits the lane's ceilings.
    pub(crate) fn ceiling_fit(&self, spec: &ResourceSpec, load: &Load) -> Fit {
        let fit = |limit: Limit<'_>| limit.fit(limit.needed(load, LANE_RULES));
        map_parts(spec, &spec.lane(&self.name).max, &self.ceilings, fit).fold(Fit::ALWAYS, Ord::max)
    }

    /// The time at which none of the lane's counters has anything in use.
    pub(crate) fn empty_fit(&self, spec: &ResourceSpec) -> Fit {
        let settings = spec.lane(&self.name);
        let fit = |limit: Limit<'_>| limit.fit(limit.spec.rule.capacity());
        map_parts(spec, &settings.max, &self.ceilings, fit)
            .chain(map_parts(spec, &settings.reserve, &self.reserves, fit))
            .fold(Fit::ALWAYS, Ord::max)
    }
}

impl Lane {
    /// Lists a live lease.
    pub fn add(&mut self, seq: LeaseSeq, lease: &LeaseRecord) {
        if lease.is_held() {
            self.held += 1;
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

    /// The virtual time at which the lane's next turn starts.
    pub fn start(&self, clock: &LaneClock, priority: u8) -> u128 {
        self.times.get(priority).max(clock.floor(&self.queue, priority).unwrap_or(0))
    }
}
