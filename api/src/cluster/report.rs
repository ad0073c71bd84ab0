//! What nodes say of themselves.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::GroupView;
use crate::lenient;

/// All nodes of the cluster, and what each says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodesView {
    /// In the order of their ids.
    pub items: Vec<NodeStanding>,
}

/// A node, and what it says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeStanding {
    /// Its id.
    pub node: u64,
    /// Its region.
    pub region: String,
    /// Where it answers HTTP.
    pub http: String,
    /// Where other nodes reach it.
    pub peer: String,
    /// Whether it has answered the asked node within 2 s.
    pub reachable: bool,
    /// Why it has not.
    pub error: Option<String>,
    /// What it says of itself.
    pub report: Option<NodeReport>,
}

/// What a node says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeReport {
    /// Its version.
    pub version: String,
    /// How long it has been there, in milliseconds.
    pub uptime_ms: u64,
    /// Whether it is in touch with a quorum of its region's group, and caught up.
    pub ready: bool,
    /// The highest feature level that it can follow.
    pub feature_level_max: u32,
    /// Its disk; `null` before it is part of a cluster, or when that cannot be read.
    pub disk: Option<DiskView>,
    /// Its groups by name.
    pub groups: BTreeMap<String, GroupReport>,
    /// What the clock of its machine says, in milliseconds since 1970.
    #[serde(default)]
    pub now_ms: Option<u64>,
    /// When its certificate for the other nodes ends, in milliseconds since 1970; `null` without one.
    #[serde(default)]
    pub certificate_ends_ms: Option<u64>,
    /// Its open files, sockets among them; `null` when the system does not tell.
    #[serde(default)]
    pub files: Option<FilesView>,
}

/// The open files of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FilesView {
    /// How many there are.
    pub open: u64,
    /// How many there may be.
    pub max: u64,
}

/// The disk of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskView {
    /// Free bytes.
    pub free_bytes: u64,
    /// Free bytes that are kept for the log and the next checkpoint.
    pub reserve_bytes: u64,
    /// How much room is left.
    #[serde(deserialize_with = "lenient::variant")]
    pub room: RoomView,
}

/// How much room a disk has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RoomView {
    /// Nothing may be written any more.
    Gone,
    /// Only what ends leases.
    Scarce,
    /// Nothing new is taken on.
    Low,
    /// Everything.
    Enough,
}

/// An unknown level of disk pressure is worth a warning.
impl lenient::Fallback for RoomView {
    const FALLBACK: Self = Self::Low;
}

/// A group, as one of its nodes sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupReport {
    /// How it stands.
    #[serde(flatten)]
    pub view: GroupView,
    /// Leaders that it got while the node was there.
    pub leader_changes: u64,
    /// Bytes of its log on the disk of the node.
    pub log_bytes: u64,
    /// Bytes that the next checkpoint has, without what is around each record.
    pub checkpoint_bytes: u64,
    /// How long the disk of the node takes to make the log durable, in microseconds: the mean since it
    /// started. `null` before the first time.
    #[serde(default)]
    pub fsync_us: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{FollowerView, Role};

    #[test]
    fn what_a_leader_reports_is_read_back() {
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
