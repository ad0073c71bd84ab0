//! This node's fitness to lead, which `crate::cluster::leader` compares between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ratequeue_raft::{DiskPressure, NodeId};
use serde::{Deserialize, Serialize};

use super::Node;
use super::health::STEADY_AFTER;

/// A drained node is ineligible for this long, unless it restarts first.
pub const DRAIN_TIME: Duration = Duration::from_secs(600);
/// A node that gave up a leadership for being slow is not preferred as a quicker place for this long.
/// Its own load may have slowed it, and leadership would then go round in circles.
const SLOW_TIME: Duration = Duration::from_secs(300);

/// A node's report to a leader that is looking for a better place.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The node is not drained, stopping or short of disk, and its disk does not hang.
    pub is_eligible: bool,
    /// It has not lost contact with a region lately.
    pub is_steady: bool,
    /// The shortest recent round trip to each other region that it reaches.
    pub round_trips: BTreeMap<String, Duration>,
    /// The nodes of other regions that do not respond to it, or only over a flapping link.
    pub silent: BTreeSet<NodeId>,
}

/// The operator's instructions about this node, and its record as a leader. A restart clears them.
#[derive(Debug, Default)]
pub struct Candidacy {
    drained_at: Mutex<Option<Instant>>,
    /// The term in which the operator made this node the global leader.
    pinned_term: Mutex<Option<u64>>,
    slow_at: Mutex<Option<Instant>>,
}

impl Candidacy {
    /// Makes the node ineligible for [`DRAIN_TIME`].
    pub fn drain(&self) {
        *self.drained_at.lock() = Some(Instant::now());
    }

    /// Returns true while a drain lasts.
    pub fn is_drained(&self) -> bool {
        self.drained_at.lock().is_some_and(|at| at.elapsed() < DRAIN_TIME)
    }

    /// Records that the node has given up a leadership because it was slow.
    pub fn record_slow(&self) {
        *self.slow_at.lock() = Some(Instant::now());
    }

    /// Returns true if that was less than [`SLOW_TIME`] ago.
    pub fn was_slow(&self) -> bool {
        self.slow_at.lock().is_some_and(|at| at.elapsed() < SLOW_TIME)
    }

    /// Records that the operator made this node a leader, which ends a drain. `global_term` is set
    /// if the group is the global one.
    pub fn appoint(&self, global_term: Option<u64>) {
        *self.drained_at.lock() = None;
        let mut pinned = self.pinned_term.lock();
        *pinned = global_term.max(*pinned);
    }

    /// Returns true if the operator chose this node to lead the global group in `term`.
    pub fn is_pinned(&self, term: u64) -> bool {
        *self.pinned_term.lock() == Some(term)
    }
}

impl Node {
    /// Returns true if leadership may be moved to this node.
    pub fn is_eligible(&self) -> bool {
        let disk = self.member().and_then(|member| member.region.disk());
        !self.is_leaving()
            && !self.candidacy.is_drained()
            && disk.is_none_or(|disk| disk.room == DiskPressure::Enough)
            && self.member().is_none_or(|member| !member.regions.health.own.lock().has_hung_disk())
    }

    /// Returns this node's report on its fitness to lead.
    pub fn standing(&self) -> Standing {
        let mut standing =
            Standing { is_eligible: self.is_eligible(), is_steady: true, ..Standing::default() };
        let Some(member) = self.member() else { return standing };
        let vitals = member.regions.health.own.lock().clone();
        for region in member.regions.others() {
            let contact = member.regions.contact(&region);
            standing.is_steady &= contact.lost_at.is_none_or(|at| at.elapsed() >= STEADY_AFTER);
            let nodes = member.regions.nodes_of(&region).into_iter().map(|node| node.id);
            let (silent, reached): (Vec<_>, Vec<_>) =
                nodes.partition(|id| contact.silent.contains(id) || vitals.link(*id).is_flapping);
            let round_trip = contact.shortest_round_trip().filter(|_| !reached.is_empty());
            standing.round_trips.extend(round_trip.map(|time| (region, time)));
            standing.silent.extend(silent);
        }
        standing
    }
}
