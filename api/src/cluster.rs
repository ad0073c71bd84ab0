//! The cluster view, and the calls that form a cluster and change its members.

mod report;

use std::collections::BTreeMap;
use std::num::ParseIntError;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::lenient;
pub use report::{DiskView, FilesView, GroupReport, NodeReport, NodeStanding, NodesView, RoomView};

/// The cluster as the asked node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterView {
    /// The cluster's name.
    pub name: String,
    /// Its id, made when it was formed; `null` while the asked node is not part of it.
    pub cluster_id: Option<String>,
    /// The asked node.
    pub node: u64,
    /// Its regions by name.
    pub regions: BTreeMap<String, RegionView>,
    /// The groups that the asked node is in, by name: that of its region, and `global`.
    pub groups: BTreeMap<String, GroupView>,
    /// The changes of members that are under way, as the asked node knows.
    #[serde(default, deserialize_with = "lenient::list")]
    pub changes: Vec<ChangeView>,
    /// The nodes that the asked node founds the cluster with; `null` once the cluster is formed,
    /// and on nodes that join one.
    #[serde(default, deserialize_with = "lenient::optional")]
    pub founding: Option<Founding>,
    /// Whether callers of the asked node need an API key.
    #[serde(default)]
    pub requires_keys: bool,
    /// The longest round trip between two regions that the asked node was started with, in
    /// milliseconds.
    #[serde(default)]
    pub round_trip_ms: u64,
    /// The ports of the asked node that take plain text from other machines, as `--insecure` allows.
    #[serde(default, deserialize_with = "lenient::list")]
    pub insecure: Vec<Port>,
}

/// A port of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Port {
    /// The one for callers.
    Http,
    /// The one for the other nodes.
    Peer,
}

/// A change of members that is under way. The leaders of the groups carry it out by themselves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeView {
    /// What is done.
    pub kind: ChangeKind,
    /// The node that it is about.
    pub node: u64,
    /// The node whose place it takes.
    pub replaces: Option<u64>,
    /// What the change waits for, when the asked node carries it out.
    pub progress: Option<String>,
}

/// What a change of members does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    /// The cluster is being formed.
    Found,
    /// A node joins.
    Add,
    /// A node takes the place of another.
    Replace,
    /// A node leaves.
    Remove,
}

/// A region.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RegionView {
    /// Whether the asked node can reach it: another region when one of its nodes answers, its own
    /// when the region's group has a leader.
    pub reachable: bool,
    /// How long a node there takes to answer over the peer link, in milliseconds; `null` for the
    /// asked node's own region, and when none does.
    pub round_trip_ms: Option<u64>,
    /// Its nodes, in the order of their ids.
    pub nodes: Vec<NodeView>,
}

/// A node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeView {
    /// Its id.
    pub id: u64,
    /// Its region.
    pub region: String,
    /// Where others reach it over HTTP: `http://` or `https://`, a DNS name, an IPv4 or an `[IPv6]` address, and a port.
    pub http: String,
    /// Where other nodes reach it: the same without the scheme. A node that is alone does not listen there.
    pub peer: String,
}

/// What a node is in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It leads.
    Leader,
    /// It votes, and follows.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It has the log and no vote.
    Learner,
    /// The group has stopped on it.
    Stopped,
}

/// A node in an unknown role is not counted on to lead or vote.
impl lenient::Fallback for Role {
    const FALLBACK: Self = Self::Learner;
}

/// A group, as the asked node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupView {
    /// What the asked node is in it.
    #[serde(deserialize_with = "lenient::variant")]
    pub role: Role,
    /// The node that leads it, when one is known.
    pub leader: Option<u64>,
    /// The term of its leader.
    pub term: u64,
    /// Who votes.
    pub voters: Vec<u64>,
    /// Whether that is committed, and no change of the voters is half way.
    #[serde(default)]
    pub settled: bool,
    /// Who follows without a vote.
    pub learners: Vec<u64>,
    /// Index of the last entry in the asked node's log.
    pub last_log_index: u64,
    /// Index of the last entry that the asked node applied.
    pub applied_index: u64,
    /// How many committed entries the asked node has still to apply.
    pub lag: u64,
    /// What the asked node can do. So far all versions can do the same: 1.
    pub feature_level: u32,
    /// A hash of the asked node's state at `applied_index`: equal on all nodes at the same index.
    pub digest: String,
    /// On the leader: how far the other members are.
    #[serde(deserialize_with = "by_node")]
    pub followers: BTreeMap<u64, FollowerView>,
}

/// Reads a map by node. Its keys are strings in JSON, and serde does not take them for numbers where
/// the view is flattened into a larger object.
fn by_node<'de, T, D>(d: D) -> Result<BTreeMap<u64, T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    let by_text = BTreeMap::<String, T>::deserialize(d)?;
    let numbered = by_text.into_iter().map(|(node, value)| Ok((node.parse()?, value)));
    numbered.collect::<Result<_, ParseIntError>>().map_err(D::Error::custom)
}

/// How far another member is, as the leader knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FollowerView {
    /// The last entry that it is known to have.
    pub matched_index: Option<u64>,
    /// Entries that it does not have.
    pub lag: u64,
}

/// Makes an empty node part of a cluster, and has it look for others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AdoptRequest {
    /// The cluster's name.
    pub name: String,
    /// The cluster's id: 32 hexadecimal digits.
    pub cluster_id: String,
    /// Which node this is meant for.
    pub node: u64,
    /// Its region.
    pub region: String,
    /// The nodes that it founds the cluster with. When absent it joins a cluster, and never founds
    /// one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub founding: Option<Founding>,
    /// Nodes that it looks for at their peer addresses, once it is part of the cluster. None when
    /// absent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reach: Vec<NodeView>,
}

/// What the nodes that found a cluster have to agree on: the content of their cluster files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Founding {
    /// All nodes, in the order of their ids.
    pub nodes: Vec<NodeView>,
    /// How many nodes of each region vote in the global group, when the file says so.
    pub voters_per_region: Option<u32>,
    /// The longest round trip between two regions, in milliseconds.
    pub round_trip_ms: u64,
    /// The backup with which all nodes begin; absent when they begin with nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,
}

/// A backup with which a cluster begins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Restored {
    /// Its checksum.
    pub checksum: String,
    /// From where leases, fencing tokens and log indexes go on, at the least; 0 while that is open.
    pub first_number: u64,
}

/// How far the forming of a cluster is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FormAnswer {
    /// There is a cluster, as far as the asked node knows.
    pub formed: bool,
    /// What it waits for, as of the last attempt.
    #[serde(default)]
    pub waits_for: Option<String>,
}

/// Which cluster a node is part of, now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdoptAnswer {
    /// The id that was asked for, or that of the cluster that came first.
    pub cluster_id: String,
    /// The nodes that it was to look for and that do not answer it as nodes of this cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreached: Vec<UnreachedNode>,
}

/// A node that does not answer another at its peer address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnreachedNode {
    /// Its id.
    pub id: u64,
    /// The address.
    pub peer: String,
    /// Who answered instead, or that nobody did.
    pub reason: String,
}

/// Asks for a change of members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub enum ChangeRequest {
    /// Adds a node to its region and to the global group. Of a member it changes the addresses.
    Add {
        /// The node. It runs, and was adopted.
        node: NodeView,
    },
    /// Puts a new node in the place of a member.
    Replace {
        /// The member.
        node: u64,
        /// The new node. It runs, and was adopted.
        with: NodeView,
    },
    /// Takes a member out.
    Remove {
        /// The member.
        node: u64,
        /// A group may tolerate the loss of fewer nodes afterwards, and a region that is lost be
        /// given up with all that lives there.
        #[serde(default)]
        shrink: bool,
    },
    /// Gives a member other addresses, at which it answers already. Every node asks for this
    /// itself, when it is started with other addresses than the address book has for it.
    Move {
        /// The member, as it is to be found from now on.
        node: NodeView,
    },
    /// Gives the votes of the global group to the members that should have them.
    Rebalance {},
}

/// How far a change of members is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeAnswer {
    /// It is done. Otherwise it goes on by itself; the same request tells how far it is.
    pub done: bool,
    /// What it waits for, or what has come of it.
    pub progress: String,
}

/// Hands leadership over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeaderRequest {
    /// Which group.
    pub group: String,
    /// To which voter; to the one that has most of the log when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
}

/// Who leads now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferLeaderAnswer {
    /// Which group.
    pub group: String,
    /// The node that leads it.
    pub leader: u64,
}
