//! Time series of the state and activity of resources.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::feedback::Pause;
use crate::object::is_default;
use crate::watch::QueueHead;

/// Time series over one range. Every series has the same number of buckets, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StatsSeries {
    /// Length of a bucket in milliseconds.
    pub step_ms: u64,
    /// End of the last bucket in Unix milliseconds, based on the node's clock at its start. In a
    /// range of a day or more, that bucket is incomplete and ends in the future.
    pub end_ms: u64,
    /// End of the last sampled second in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sampled_ms: Option<u64>,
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

/// The time series of a resource. A bucket without data is `null`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ResourceSeries {
    /// The group that owns the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// Leases in the queue: the highest one-second sample of each bucket.
    pub queue_depth: Vec<Option<u32>>,
    /// Leases held, at their peak in each bucket.
    pub held: Vec<Option<u32>>,
    /// Leases granted in each bucket.
    pub granted: Vec<Option<u32>>,
    /// Leases released.
    pub released: Vec<Option<u32>>,
    /// Acquires that were rejected or timed out.
    pub rejected: Vec<Option<u32>>,
    /// Leases expired.
    pub expired: Vec<Option<u32>>,
    /// Median wait of the leases granted in each bucket, in milliseconds.
    pub wait_p50_ms: Vec<Option<u32>>,
    /// 99th percentile of the same waits.
    pub wait_p99_ms: Vec<Option<u32>>,
    /// For each limit, the peak fraction of its capacity in use in each bucket, rounded up to
    /// thousandths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub utilization: BTreeMap<String, Vec<Option<f64>>>,
    /// Waiters that timed out in each bucket. `rejected` includes them.
    #[serde(default)]
    pub timed_out: Vec<Option<u32>>,
    /// Requests to other resources that this one rejected as their budget, in each bucket. They
    /// count in `rejected` of the requested resource.
    #[serde(default)]
    pub rejected_as_budget: Vec<Option<u32>>,
    /// Provider 429s that clients reported in each bucket.
    #[serde(default)]
    pub throttled: Vec<Option<u32>>,
    /// Requests in each bucket whose `load` or `used` map matched no limit.
    #[serde(default)]
    pub usage_warnings: Vec<Option<u32>>,
    /// Total load of the leases that were released or expired in each bucket.
    #[serde(default)]
    pub load_reserved: Vec<Option<u64>>,
    /// Total usage of the same leases. A lease that reported none counts with its load.
    #[serde(default)]
    pub load_used: Vec<Option<u64>>,
    /// For each limit, its peak `quota_utilization` in each bucket, rounded up to thousandths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quota_utilization: BTreeMap<String, Vec<Option<f64>>>,
    /// For each limit, its peak `quota_used` in each bucket. Only for a resource that was requested
    /// by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub quota_used: BTreeMap<String, Vec<Option<u64>>>,
    /// The seconds of each bucket that the node has recorded, and that its counts cover. Absent if
    /// the buckets are 1 s long.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recorded_s: Vec<Option<u32>>,
    /// Waiters of the newest bucket that also wait for an earlier resource of their pool.
    /// Subtract them from a sum of queue depths to count each request once, as `total` does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub queue_duplicates: u64,
    /// The pause that is active now, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
}
