//! The present state of many resources, in all regions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::feedback::Pause;
use crate::object::is_default;
use crate::watch::QueueHead;

/// One page of resources, and the totals of each placement.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Overview {
    /// The resources of this page.
    pub items: Vec<OverviewRow>,
    /// The `cursor` of the next page, or `null` on the last page.
    pub next_cursor: Option<String>,
    /// The number of resources on all pages.
    pub matching: u64,
    /// The totals by placement. `search` and `state` do not affect them.
    pub placements: BTreeMap<String, PlacementTotals>,
}

/// The totals over the resources and the active instances of a placement.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct PlacementTotals {
    /// The placement is unreachable or has no majority. `resources` then omits its instances, and
    /// the other totals are absent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unknown: bool,
    /// The number of resources.
    pub resources: u64,
    /// Requests that wait. One that waits for a pool counts once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_depth: Option<u64>,
    /// Leases held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<u64>,
    /// Grants per second in the last 10 s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted_per_s: Option<f64>,
    /// Present if the counts of the last minute are complete only for this many of its last seconds,
    /// as after a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recorded_s: Option<u64>,
}

/// A resource in the overview.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct OverviewRow {
    /// The name.
    pub name: String,
    /// A region, or `global`.
    pub placement: String,
    /// The `cursor` of the page that starts after this row. Rows are sorted by it.
    pub cursor: String,
    /// `waiting`, `full`, `busy`, `idle` or `unknown`.
    pub state: String,
    /// Absent if the state is `unknown`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub figures: Option<OverviewFigures>,
}

/// The state of a resource, and its activity in the last minute.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct OverviewFigures {
    /// Leases in the queue.
    pub queue_depth: u64,
    /// Leases held.
    pub held: u64,
    /// Grants per second in the last 10 s.
    pub granted_per_s: f64,
    /// The highest 99th percentile of one second's waits, or the wait of the oldest waiter.
    pub wait_ms: u64,
    /// Requests that were rejected, including those that this resource rejected as their budget.
    pub rejected: u64,
    /// Waiters that timed out. `rejected` does not include them.
    pub timed_out: u64,
    /// Provider 429s that clients reported.
    pub throttled: u64,
    /// The limit with the highest `quota_utilization`.
    pub fullest_limit: String,
    /// The `quota_utilization` of that limit.
    pub utilization: f64,
    /// There were timeouts, provider 429s or rejections by a budget.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failing: bool,
    /// The last budget that rejected a request to this resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected_by: Option<String>,
    /// Requests to other resources that this one rejected as their budget.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rejected_as_budget: u64,
    /// The resource of the last such request, if it has the same placement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected_for: Option<String>,
    /// A definition names this resource as a budget, or it has regional copies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_budget: bool,
    /// The resource has fast grants.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fast_grants: bool,
    /// The resource has regional copies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub regional_copies: bool,
    /// The first waiter, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<QueueHead>,
    /// The active pause, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// The queue depth in each of the last 70 s, oldest first, with `null` for a second that was not
    /// recorded. Absent if the resource has no time series, or no waiters and no recent activity.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queue_depth_series: Vec<Option<u64>>,
    /// The grants in the same seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub granted_series: Vec<Option<u64>>,
}
