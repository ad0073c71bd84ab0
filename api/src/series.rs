//! Time series of the state and activity of resources.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[doc(hidden)]
pub use crate::compat::series::StatsSeries;

/// The time series of a resource. A bucket without data is `null`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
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
}
