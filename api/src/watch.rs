//! The current statistics of a resource.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::lease::Load;

/// The current state of a resource and its activity in the last 10 s.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ResourceStats {
    /// Leases in the queue.
    pub queue_depth: u64,
    /// Their total load.
    pub queue_load: u64,
    /// The wait of the oldest waiter so far, in milliseconds.
    pub oldest_wait_ms: u64,
    /// Leases held.
    pub held: u64,
    /// Usage by limit name.
    pub limits: BTreeMap<String, LimitStats>,
    /// The first waiter, or `null` if the queue is empty.
    #[serde(default)]
    pub head: Option<QueueHead>,
    /// Rates over the last 10 s.
    pub throughput: Throughput,
    /// Waits of the leases granted in the last 10 s, in milliseconds, or `null` if there were none.
    pub wait_ms: Option<Percentiles>,
}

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
