//! The lanes of one resource, ordered by the turn of their first waiter.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::ids::{LaneId, LeaseSeq};
use crate::model::time::LogTime;

/// The position of a lane's first waiter among those of all lanes. The lowest goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(Rust, packed(8))]
pub(crate) struct Turn {
    pub priority: u8,
    /// The lane's virtual time once the waiter is granted.
    pub finish: u128,
    pub seq: LeaseSeq,
}

/// The place of a lane in a [`LaneOrder`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Listing {
    /// Time alone changes nothing for the lane.
    #[default]
    Unlisted,
    /// Its first waiter competes for the limits.
    Ready(Turn),
    /// At this time its ceilings admit its first waiter, or it can be evicted.
    Asleep(LogTime),
}

/// The ids of a resource's lanes.
#[derive(Debug, Default)]
pub(crate) struct LaneOrder {
    pub all: BTreeSet<LaneId>,
    pub ready: BTreeMap<Turn, LaneId>,
    pub asleep: BTreeSet<(LogTime, LaneId)>,
    /// Lanes whose listing is out of date. Empty once the resource has been advanced.
    pub changed: Vec<LaneId>,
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
        }
        match next {
            Listing::Unlisted => {}
            Listing::Ready(turn) => _ = self.ready.insert(turn, id),
            Listing::Asleep(at) => _ = self.asleep.insert((at, id)),
        }
    }

    /// The turn of the next waiter.
    pub fn first(&self) -> Option<Turn> {
        self.ready.first_key_value().map(|(turn, _)| *turn)
    }
}
