//! The current statistics of a resource.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::feedback::Pause;
use crate::lane::LaneStats;
use crate::lease::Load;
use crate::object::is_default;
use crate::usage::LaneLimits;

/// The current state of a resource and its activity in the last 10 s.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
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
    /// The lane of `head`, unless it is `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head_lane: Option<String>,
    /// `head` is a deferred lease, which goes before the queue.
    #[serde(default, skip_serializing_if = "is_default")]
    pub head_deferred: bool,
    /// Late grants that wait to be charged again. They are included in `held`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deferred: u64,
    /// Rates over the last 10 s.
    pub throughput: Throughput,
    /// Waits of the leases granted in the last 10 s, in milliseconds, or `null` if there were none.
    pub wait_ms: Option<Percentiles>,
    /// The active pause, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// Present during the provider's outage: the milliseconds since its first 503 or 529.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage_ms: Option<u64>,
    /// Waiters that are skipped while their clients are disconnected. They count against
    /// `max_waiting` but are not included in `queue_depth`.
    #[serde(default)]
    pub skipped: u64,
    /// Blocks that nodes hold for fast grants.
    #[serde(default)]
    pub blocks: u64,
    /// Totals for the last 10 s.
    #[serde(default)]
    pub recent: RecentCounts,
    /// The configured lanes and the busiest others. Absent if the resource uses no lanes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lanes: BTreeMap<String, LaneStats>,
    /// The usage of the ceilings and reserves of those lanes that have any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lane_limits: BTreeMap<String, LaneLimits>,
    /// Milliseconds until each fixed window resets, by limit name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resets_in_ms: BTreeMap<String, u64>,
}

/// Totals for the last 10 s.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct RecentCounts {
    /// Waiters that timed out.
    pub timed_out: u64,
    /// Provider 429s that clients reported.
    pub throttled: u64,
    /// Requests whose `load` or `used` map matched no limit.
    pub usage_warnings: u64,
    /// Total load of the leases that were released or expired.
    pub load_reserved: u64,
    /// Total usage of the same leases. A lease that reported none counts with its load.
    pub load_used: u64,
}

/// The usage of one limit.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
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
    /// Units used in the last window, or held. Unlike `used`, it includes what has drained from a
    /// token bucket, as far as this node has seen it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_used: Option<u64>,
    /// `quota_used` divided by the pace, or else by the quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_utilization: Option<f64>,
    /// Units that blocks of fast grants have reserved. They are neither `used` nor `remaining`.
    #[serde(default)]
    pub reserved: u64,
    /// The quota is open: the adaptive resource treats it as unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub open: bool,
    /// The limit counts `spend` and is named `spend_per_...`: its units are millionths.
    #[serde(default, skip_serializing_if = "is_default")]
    pub counts_spend: bool,
    /// The units per window that an adaptive resource admits now, before its headroom. Absent
    /// at the quota, and while an open quota is still unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pace: Option<u64>,
    /// The reason for `pace`: `provider_limit`, `throttled` or `starting`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pace_cause: Option<String>,
    /// The last `limit` that a client reported from the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provider_limit: Option<u64>,
    /// Units that an observed `remaining` has debited, and that a resume would clear.
    #[serde(default, skip_serializing_if = "is_default")]
    pub debited: u64,
    /// Present if `provider_limit` differs from the quota by more than 10 %. It includes the
    /// command that corrects the quota. Also present if the limit is too small for fast grants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl LimitStats {
    /// Returns the units used in the last window, and the pace or else the quota.
    #[must_use]
    pub fn quota_use(&self) -> (u64, u64) {
        (self.quota_used.unwrap_or(self.used), self.pace.unwrap_or(self.quota))
    }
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
#[non_exhaustive]
pub struct Throughput {
    /// Leases granted.
    pub granted_per_s: f64,
    /// Leases released.
    pub released_per_s: f64,
    /// Acquires that were rejected or timed out.
    pub rejected_per_s: f64,
    /// Fast grants. `granted_per_s` includes them.
    #[serde(default)]
    pub fast_per_s: f64,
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
