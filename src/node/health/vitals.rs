//! The measurements that a node sends in response to every ping.

use std::collections::BTreeMap;
use std::time::Duration;

use ratequeue_api::cluster::{HealthProblem, Notice};
use ratequeue_raft::NodeId;
use serde::{Deserialize, Serialize};

use super::link::Link;
use super::trend::Delay;

/// A disk hangs when a sync takes this long.
pub const HUNG_AFTER: Duration = Duration::from_secs(5);
/// A slower disk cannot stand in for one that hangs. The gap to [`HUNG_AFTER`] is longer than a
/// report is under way, so that no disk seems to work when all stall together.
const WORKING_SYNC_MAX: Duration = Duration::from_millis(1_500);

/// A node's measurements of itself. They are sent as JSON, so that a version can add fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// A random number that changes with every start, so that a restart is not taken for an outage.
    pub process: u64,
    /// The duration of its log syncs.
    pub sync: Delay,
    /// The duration of its latest syncs, or the age of one that has not returned.
    pub latest_sync: Duration,
    /// The lateness of a timer on its consensus threads.
    pub stall: Delay,
    pub links: BTreeMap<NodeId, Link>,
    /// The number of its links that are slow or flapping.
    pub bad_links: usize,
    /// The leader of its region, if it is in contact with one.
    pub region_leader: Option<NodeId>,
    /// The global leader, if it is in contact with one.
    pub global_leader: Option<NodeId>,
    /// The term of each group that it leads without a majority.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub without_majority: BTreeMap<String, u64>,
    /// It has lately given up a leadership because it was slow.
    pub was_slow: bool,
    /// It is shutting down, and is not ready.
    pub is_stopping: bool,
    pub problems: Vec<HealthProblem>,
    /// The notices about its certificates and, if it leads its region, about that group's bounds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<Notice>,
}

impl Vitals {
    pub fn has_hung_disk(&self) -> bool {
        self.latest_sync >= HUNG_AFTER
    }

    pub fn has_working_disk(&self) -> bool {
        self.latest_sync <= WORKING_SYNC_MAX
    }

    /// Returns true once the node has been running for long enough to know its delays.
    pub fn is_measured(&self) -> bool {
        self.links.values().any(Link::is_measured)
    }

    /// Returns the link to a node. One that was not measured, as to the node itself, is perfect.
    pub fn link(&self, to: NodeId) -> Link {
        self.links.get(&to).copied().unwrap_or_default()
    }

    /// Returns the round trip to the global leader, unless the node has no reliable link to one.
    pub fn to_global_leader(&self) -> Option<Delay> {
        let link = self.link(self.global_leader?);
        link.is_reliable().then_some(link.round_trip)
    }
}
