//! The health of running nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The health of the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct HealthView {
    /// This node, and the nodes that have reported to it in the last 5 s, ordered by id.
    pub items: Vec<NodeHealth>,
    /// The bounds that are at least 80 % used, and the API keys and certificates that expire within
    /// 30 days. A key without `cluster`, or `read` on `*`, learns only of its own expiry.
    #[serde(default)]
    pub notices: Vec<Notice>,
}

/// A warning that something is about to fill or expire, or that a node is overloaded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Notice {
    /// `bound`, `usage` for the bound of a usage table, `api_key`, `certificate` or `overload`. Later
    /// versions may add kinds.
    pub kind: String,
    /// The observation, such as `a certificate of node 2 expires in 12 days`.
    pub detail: String,
    /// The suggested fix.
    pub advice: String,
}

/// A node's report on its own health.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct NodeHealth {
    /// Its id.
    pub node: u64,
    /// The duration of its recent log syncs, including one that has not returned, in microseconds.
    pub sync_us: u64,
    /// Empty for a healthy node.
    pub problems: Vec<HealthProblem>,
    /// New acquires wait for their turn at this node.
    #[serde(default, skip_serializing_if = "crate::object::is_default")]
    pub overloaded: bool,
}

/// A lasting problem of a running node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct HealthProblem {
    /// `disk_hung`, `disk_slow`, `cpu_starved`, `link_slow`, `link_flapping` or `partitioned`. Later
    /// versions may add causes.
    pub cause: String,
    /// The observation, such as `its syncs take 170 ms`.
    pub detail: String,
}

impl FromIterator<NodeHealth> for HealthView {
    fn from_iter<I: IntoIterator<Item = NodeHealth>>(items: I) -> Self {
        Self { items: items.into_iter().collect(), notices: Vec::new() }
    }
}

impl NodeHealth {
    /// Creates a report.
    pub fn new(node: u64, sync_us: u64, problems: Vec<HealthProblem>) -> Self {
        Self { node, sync_us, problems, overloaded: false }
    }
}

impl HealthProblem {
    /// Creates a problem.
    pub fn new(cause: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { cause: cause.into(), detail: detail.into() }
    }
}

impl Notice {
    /// Creates a notice.
    pub fn new(
        kind: impl Into<String>,
        detail: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self { kind: kind.into(), detail: detail.into(), advice: advice.into() }
    }
}
