//! The current statistics of a resource.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[doc(hidden)]
pub use crate::compat::stats::ResourceStats;
use crate::lease::Load;

/// The usage of one limit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LimitStats {
    /// The quota.
    pub quota: u64,
    /// The burst of a token bucket, otherwise the quota.
    #[serde(default)]
    pub capacity: u64,
    /// Units in use, rounded up.
    pub used: u64,
    /// Units free, rounded down.
    pub remaining: u64,
    /// `used` divided by `capacity`. Above 1 while the limit is in debt.
    pub utilization: f64,
}

/// The first waiter of a queue, and the limits that block it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueueHead {
    /// The lease id.
    pub id: String,
    /// Its load.
    pub load: Load,
    /// Its priority.
    pub priority: u8,
    /// Its wait so far, in milliseconds.
    pub waited_ms: u64,
    /// The limits that block it now.
    pub violated: Vec<String>,
    /// The units that it needs of each limit, omitting zeros.
    pub needs: BTreeMap<String, u64>,
    /// Milliseconds until it fits if nothing else changes, or `null` if it must wait for a release
    /// or a resume.
    pub fits_in_ms: Option<u64>,
    /// True if `fits_in_ms` is `null`.
    pub fits_at_release: bool,
}

/// Rates per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Throughput {
    /// Leases granted.
    pub granted_per_s: f64,
    /// Leases released.
    pub released_per_s: f64,
    /// Acquires that were rejected or timed out.
    pub rejected_per_s: f64,
}

/// Percentiles of a duration in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Percentiles {
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
}
