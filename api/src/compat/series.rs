//! The time series of version 0.1.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::series::ResourceSeries;
use crate::watch::QueueHead;

/// Time series over one range. Every series has the same number of buckets, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StatsSeries {
    /// Length of a bucket in milliseconds.
    pub step_ms: u64,
    /// End of the last bucket in Unix milliseconds, based on the node's clock at its start.
    pub end_ms: u64,
    /// Start of the node's history in Unix milliseconds. Earlier buckets are `null`.
    pub since_ms: u64,
    /// The node's applied log index for each group.
    pub index: BTreeMap<String, u64>,
    /// Series by resource name.
    pub resources: BTreeMap<String, ResourceSeries>,
    /// The sum over all resources of these groups. `queue_depth` and `held` cover only the
    /// resources that have their own series.
    pub total: ResourceSeries,
    /// The first waiter of each resource that was requested by name and has one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub heads: BTreeMap<String, QueueHead>,
}
