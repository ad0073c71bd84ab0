//! The cluster view, and the requests for bootstrap and membership changes.

mod health;
mod report;

use std::collections::BTreeMap;
use std::num::ParseIntError;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::lenient;
pub use health::{HealthProblem, HealthView, NodeHealth, Notice};
pub use report::{DiskView, FilesView, GroupReport, NodeReport, NodeStanding, NodesView, RoomView};

/// The cluster as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterView {
    /// The cluster's name.
    pub name: String,
    /// The id assigned at bootstrap, or `null` until this node has joined.
    pub cluster_id: Option<String>,
    /// The id of this node.
    pub node: u64,
    /// Regions by name.
    pub regions: BTreeMap<String, RegionView>,
    /// This node's groups by name: that of its region, and `global`.
    pub groups: BTreeMap<String, GroupView>,
    /// Membership changes in progress, as far as this node knows.
    #[serde(default, deserialize_with = "lenient::list")]
    pub changes: Vec<ChangeView>,
    /// The bootstrap configuration. `null` after bootstrap, and on a node that joins an existing
    /// cluster.
    #[serde(default, deserialize_with = "lenient::optional")]
    pub founding: Option<Founding>,
    /// True if this node requires an API key.
    #[serde(default)]
    pub requires_keys: bool,
    /// The maximum round trip between regions that this node was configured with, in milliseconds.
    #[serde(default)]
    pub round_trip_ms: u64,
    /// The ports on which this node accepts plaintext from other machines because of `--insecure`.
    #[serde(default, deserialize_with = "lenient::list")]
    pub insecure: Vec<Port>,
}

/// A port of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Port {
    /// The client port.
    Http,
    /// The peer port.
    Peer,
}

/// A membership change in progress. The group leaders complete it automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeView {
    /// The kind of change.
    pub kind: ChangeKind,
    /// The node being added or removed.
    pub node: u64,
    /// The node being replaced.
    pub replaces: Option<u64>,
    /// The current step, if this node is carrying out the change.
    pub progress: Option<String>,
}

/// The kind of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// The cluster is bootstrapping.
    Found,
    /// A node joins.
    Add,
    /// A node replaces another.
    Replace,
    /// A node leaves.
    Remove,
}

/// A region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RegionView {
    /// For another region, true if one of its nodes responds. For this node's region, true if its
    /// group has a leader.
    pub reachable: bool,
    /// The round trip over the peer link in milliseconds. `null` for this node's region and for an
    /// unreachable one.
    pub round_trip_ms: Option<u64>,
    /// Its nodes, ordered by id.
    pub nodes: Vec<NodeView>,
}

/// A node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// Its id.
    pub id: u64,
    /// Its region.
    pub region: String,
    /// Its advertised URL: `http://` or `https://`, a DNS name, IPv4 or `[IPv6]` address, and a
    /// port.
    pub http: String,
    /// Its peer address, without a scheme. A single-node cluster does not listen there.
    pub peer: String,
}

/// The Raft role of a node in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The leader.
    Leader,
    /// A voter that follows the leader.
    Follower,
    /// A voter that is campaigning.
    Candidate,
    /// A member that replicates the log without voting.
    Learner,
    /// The group has stopped on this node.
    Stopped,
}

/// A node in an unknown role is not counted on to lead or vote.
impl lenient::Fallback for Role {
    const FALLBACK: Self = Self::Learner;
}

/// A Raft group as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupView {
    /// This node's role.
    #[serde(deserialize_with = "lenient::variant")]
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<u64>,
    /// The current term.
    pub term: u64,
    /// The voters.
    pub voters: Vec<u64>,
    /// True if the membership is committed and not in a joint configuration.
    #[serde(default)]
    pub settled: bool,
    /// The learners.
    pub learners: Vec<u64>,
    /// The index of this node's last log entry.
    pub last_log_index: u64,
    /// The index of the last entry that this node applied.
    pub applied_index: u64,
    /// The number of committed entries that this node has not applied yet.
    pub lag: u64,
    /// The feature level of the group.
    pub feature_level: u32,
    /// A hash of this node's state at `applied_index`. It is equal on all nodes at the same index.
    pub digest: String,
    /// On the leader: the replication progress of the other members.
    #[serde(deserialize_with = "by_node")]
    pub followers: BTreeMap<u64, FollowerView>,
}

/// Reads a map keyed by node id. JSON keys are strings, and serde does not parse them as numbers
/// inside a flattened struct.
fn by_node<'de, T, D>(d: D) -> Result<BTreeMap<u64, T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    let by_text = BTreeMap::<String, T>::deserialize(d)?;
    let numbered = by_text.into_iter().map(|(node, value)| Ok((node.parse()?, value)));
    numbered.collect::<Result<_, ParseIntError>>().map_err(D::Error::custom)
}

/// The replication progress of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FollowerView {
    /// The last entry that it is known to have stored.
    pub matched_index: Option<u64>,
    /// The number of entries that it lacks.
    pub lag: u64,
}

/// Assigns an empty node to a cluster and checks its connectivity to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AdoptRequest {
    /// The cluster's name.
    pub name: String,
    /// The cluster's id: 32 hexadecimal digits.
    pub cluster_id: String,
    /// The id of the intended node.
    pub node: u64,
    /// Its region.
    pub region: String,
    /// The bootstrap configuration. Without it, the node only joins an existing cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founding: Option<Founding>,
    /// Nodes whose peer addresses it probes after joining. Defaults to none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reach: Vec<NodeView>,
    /// For a node that restores a region: the templates of its backup that it may give up, with their
    /// instances' usage, if another region has taken their names. Defaults to none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drop_templates: Vec<String>,
}

/// The parts of the cluster file on which all nodes must agree at bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Founding {
    /// All nodes, ordered by id.
    pub nodes: Vec<NodeView>,
    /// The number of global voters in each region, if the file sets it.
    pub voters_per_region: Option<u32>,
    /// The maximum round trip between regions, in milliseconds.
    pub round_trip_ms: u64,
    /// The backup that all nodes start from. Absent for an empty cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,
}

/// The backup from which a cluster is restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Restored {
    /// Its checksum.
    pub checksum: String,
    /// The lower bound for new lease numbers, fencing tokens and log indexes, or 0 until it is
    /// chosen.
    pub first_number: u64,
}

/// The progress of bootstrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FormAnswer {
    /// True if the cluster exists, as far as this node knows.
    pub formed: bool,
    /// The reason why the last attempt did not complete.
    #[serde(default)]
    pub waits_for: Option<String>,
}

/// The cluster that a node now belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdoptAnswer {
    /// The requested id, or that of the cluster that the node had already joined.
    pub cluster_id: String,
    /// The probed nodes that did not respond as members of this cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreached: Vec<UnreachedNode>,
}

/// A node that could not be reached at its peer address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnreachedNode {
    /// Its id.
    pub id: u64,
    /// The address.
    pub peer: String,
    /// The error, or the identity that responded instead.
    pub reason: String,
}

/// Requests a membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub enum ChangeRequest {
    /// Adds a node to its region and to the global group. For an existing member, updates its
    /// addresses.
    Add {
        /// The node, which must be running and adopted.
        node: NodeView,
    },
    /// Replaces a member with a new node.
    Replace {
        /// The member.
        node: u64,
        /// The new node, which must be running and adopted.
        with: NodeView,
    },
    /// Removes a member.
    Remove {
        /// The member.
        node: u64,
        /// Allows the change to reduce fault tolerance, or to give up a lost region with all its
        /// resources.
        #[serde(default)]
        shrink: bool,
    },
    /// Updates the addresses of a member that already listens on them. A node requests this itself
    /// when it starts with new addresses.
    Move {
        /// The member with its new addresses.
        node: NodeView,
    },
    /// Rebalances the voters of the global group across regions.
    Rebalance {},
}

/// The progress of a membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeAnswer {
    /// True if the change is complete. Otherwise it continues automatically, and repeating the
    /// request reports its progress.
    pub done: bool,
    /// The current step or the result.
    pub progress: String,
}

/// Transfers leadership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeaderRequest {
    /// The group name.
    pub group: String,
    /// The new leader. Defaults to the best other voter that is not drained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
}

/// Keeps leadership from being moved to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// The id of the node that receives the request.
    pub node: u64,
}

/// The result of a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DrainAnswer {
    /// The time for which the node is ineligible unless it restarts, in milliseconds.
    pub ineligible_ms: u64,
}

/// The links between the regions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinksView {
    /// The links from each region that responded, ordered by `from` and `to`.
    pub items: Vec<LinkView>,
}

/// The link from one region to another, as a node of the first sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinkView {
    /// The region that reports the link.
    pub from: String,
    /// The other region.
    pub to: String,
    /// True if a node of the other region responds.
    pub reachable: bool,
    /// The latest round trip in milliseconds, or `null` if there was no response.
    pub round_trip_ms: Option<u64>,
}

/// The regions' reports to the global budgets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportsView {
    /// One for each region, in name order.
    pub items: Vec<ReportView>,
}

/// The state of one region's reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReportView {
    /// The region.
    pub region: String,
    /// The age of its unconfirmed report in milliseconds: 0 without one, and `null` if the region
    /// did not respond.
    pub age_ms: Option<u64>,
    /// True if the report is older than 10 s, or the region did not respond.
    pub overdue: bool,
}

/// The result of a leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferLeaderAnswer {
    /// The group name.
    pub group: String,
    /// The current leader.
    pub leader: u64,
}
