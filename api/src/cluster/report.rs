//! The status that each node reports.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::GroupView;
use crate::lenient;

/// The status of every node in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodesView {
    /// Ordered by node id.
    pub items: Vec<NodeStanding>,
}

/// The status of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStanding {
    /// Its id.
    pub node: u64,
    /// Its region.
    pub region: String,
    /// Its advertised URL.
    pub http: String,
    /// Its peer address.
    pub peer: String,
    /// True if it responded within 2 s.
    pub reachable: bool,
    /// The error, if it did not respond.
    pub error: Option<String>,
    /// Its report, if it responded.
    pub report: Option<NodeReport>,
}

/// A node's report about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeReport {
    /// Its version.
    pub version: String,
    /// Its uptime in milliseconds.
    pub uptime_ms: u64,
    /// True if it can reach a quorum of its region's group and has caught up, as `/readyz` reports.
    pub ready: bool,
    /// The highest feature level that it supports.
    pub feature_level_max: u32,
    /// Its disk space, or `null` if it has not joined a cluster or cannot read it.
    pub disk: Option<DiskView>,
    /// Its groups by name.
    pub groups: BTreeMap<String, GroupReport>,
    /// Its wall clock in Unix milliseconds.
    #[serde(default)]
    pub now_ms: Option<u64>,
    /// The earliest expiry of its certificates, including its CA's, in Unix milliseconds, or `null`
    /// without any.
    #[serde(default)]
    pub certificate_ends_ms: Option<u64>,
    /// Its file descriptor usage, or `null` if the system does not report it.
    #[serde(default)]
    pub files: Option<FilesView>,
}

/// The file descriptor usage of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FilesView {
    /// Open descriptors.
    pub open: u64,
    /// The descriptor limit.
    pub max: u64,
}

/// The disk space of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskView {
    /// Free bytes.
    pub free_bytes: u64,
    /// Bytes reserved for the log and the next checkpoint.
    pub reserve_bytes: u64,
    /// The level of disk pressure.
    #[serde(deserialize_with = "lenient::variant")]
    pub room: RoomView,
}

/// The level of disk pressure, by the writes that are still accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RoomView {
    /// No writes are accepted.
    Gone,
    /// Only writes that end leases are accepted.
    Scarce,
    /// New leases and resources are rejected.
    Low,
    /// All writes are accepted.
    Enough,
}

/// An unknown level of disk pressure is worth a warning.
impl lenient::Fallback for RoomView {
    const FALLBACK: Self = Self::Low;
}

/// A node's report about one of its groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupReport {
    /// The state of the group.
    #[serde(flatten)]
    pub view: GroupView,
    /// Leader changes since the node started.
    pub leader_changes: u64,
    /// Size of the log on disk.
    pub log_bytes: u64,
    /// Size of the next checkpoint, without record framing.
    pub checkpoint_bytes: u64,
    /// Mean fsync time of the log since startup, in microseconds, or `null` before the first fsync.
    #[serde(default)]
    pub fsync_us: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{FollowerView, Role};

    #[test]
    fn a_group_report_round_trips_through_json() {
        let followers = BTreeMap::from([(2, FollowerView { matched_index: Some(8), lag: 1 })]);
        let view = GroupView {
            role: Role::Leader,
            leader: Some(1),
            term: 3,
            voters: vec![1, 2],
            settled: true,
            learners: Vec::new(),
            last_log_index: 9,
            applied_index: 9,
            lag: 0,
            feature_level: 2,
            digest: "d".to_owned(),
            followers,
        };

        let report = GroupReport {
            view,
            leader_changes: 1,
            log_bytes: 2,
            checkpoint_bytes: 3,
            fsync_us: None,
        };
        let text = serde_json::to_string(&report).unwrap();
        assert_eq!(serde_json::from_str::<GroupReport>(&text).unwrap(), report);
    }
}
