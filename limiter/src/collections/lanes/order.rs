//! The lanes of one resource, ordered by the turn of their first waiter.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::collections::lanes::reserves::Reserves;
use crate::model::ids::{LaneId, LeaseSeq};
use crate::model::time::LogTime;

/// The position of a lane's first waiter among those of all lanes. The lowest goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(Rust, packed(8))]
pub(crate) struct Turn {
    pub priority: u8,
    /// The lane's virtual time once the waiter is granted.
    pub finish: u128,
    pub seq: LeaseSeq,
}

/// The place of a lane in a [`LaneOrder`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Listing {
    /// Time alone changes nothing for the lane.
    #[default]
    Unlisted,
    /// Its first waiter competes for the limits.
    Ready(Turn),
    /// At this time its ceilings admit its first waiter, or it can be evicted.
    Asleep(LogTime),
    /// This deferred lease fits its ceilings, and goes before all waiters.
    Recharging(LeaseSeq),
}

/// The ids of a resource's lanes.
#[derive(Debug, Default)]
pub(crate) struct LaneOrder {
    pub all: BTreeSet<LaneId>,
    pub ready: BTreeMap<Turn, LaneId>,
    pub asleep: BTreeSet<(LogTime, LaneId)>,
    pub recharging: BTreeMap<LeaseSeq, LaneId>,
    /// The lanes that have leases, by their number.
    pub busiest: BTreeSet<(Reverse<u64>, LaneId)>,
    /// Lanes whose listing is out of date. Empty once the resource has been advanced.
    pub changed: Vec<LaneId>,
    /// `None` without reserves, and below level 5.
    pub reserves: Option<Reserves>,
}

impl LaneOrder {
    /// Moves a lane from its present listing to another.
    pub fn relist(&mut self, id: LaneId, listing: &mut Listing, next: Listing) {
        if *listing == next {
            return;
        }
        match std::mem::replace(listing, next) {
            Listing::Unlisted => {}
            Listing::Ready(turn) => _ = self.ready.remove(&turn),
            Listing::Asleep(at) => _ = self.asleep.remove(&(at, id)),
            Listing::Recharging(seq) => _ = self.recharging.remove(&seq),
        }
        match next {
            Listing::Unlisted => {}
            Listing::Ready(turn) => _ = self.ready.insert(turn, id),
            Listing::Asleep(at) => _ = self.asleep.insert((at, id)),
            Listing::Recharging(seq) => _ = self.recharging.insert(seq, id),
        }
    }

    /// Changes the number of leases by which a lane is ranked.
    pub fn rerank(&mut self, id: LaneId, ranked: &mut u64, leases: u64) {
        if *ranked != leases {
            self.busiest.remove(&(Reverse(std::mem::replace(ranked, leases)), id));
            self.busiest.extend((leases > 0).then_some((Reverse(leases), id)));
        }
    }

    pub fn is_crowded(&self) -> bool {
        self.all.len() >= caps::LANES_CROWDED
    }

    /// The turn of the next waiter.
    pub fn first(&self) -> Option<Turn> {
        self.ready.first_key_value().map(|(turn, _)| *turn)
    }

    /// Returns true if a lane besides this one competes.
    pub fn has_rival(&self, id: LaneId) -> bool {
        self.ready.values().any(|other| *other != id)
    }
}
