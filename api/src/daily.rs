//! Daily usage by resource and lane, as `GET /v1/usage` returns it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The usage of one lane of one resource on one day. A lease counts on the day that it ends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DailyUsage {
    /// The UTC day, as `YYYY-MM-DD`.
    #[schema(format = Date)]
    pub day: String,
    /// The resource name, or `(other)` for usage beyond the maximum number of rows.
    pub resource: String,
    /// The lane, which is `default` for leases without one, or `(other)`.
    pub lane: String,
    /// Leases that were released or expired.
    pub leases: u64,
    /// Their total usage. A lease that reported none counts with its load.
    pub used: u64,
    /// The usage of up to 16 dimensions.
    pub dimensions: BTreeMap<String, u64>,
    /// The total spend in millionths. Absent if none of the leases had prices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spend: Option<u64>,
    /// Leases that reported no usage.
    pub estimated: u64,
}

/// Selects rows of daily usage. The default is every row of the current month.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsageFilter {
    /// The start of the resource names.
    pub prefix: Option<String>,
    /// The name of a lane. [`crate::name::part`] encodes any text as one.
    pub lane: Option<String>,
    /// The first UTC day, as `YYYY-MM-DD`.
    pub from: Option<String>,
    /// The last UTC day, inclusive.
    pub to: Option<String>,
}
