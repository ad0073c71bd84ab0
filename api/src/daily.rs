//! Daily and monthly usage by resource and lane, as `GET /v1/usage` returns it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The usage of one lane of one resource on one day or in one month. A lease counts when it ends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct DailyUsage {
    /// The UTC day, as `YYYY-MM-DD`. A monthly row has the first day of its month.
    #[schema(format = Date)]
    pub day: String,
    /// The UTC month, as `YYYY-MM`. Only monthly rows have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub month: Option<String>,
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
    /// Leases whose usage or spend is at least partly an estimate.
    pub estimated: u64,
    /// The part of `spend` that is an estimate. Absent without `spend`, and if it is unknown
    /// because the row has spend from before feature level 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimated_spend: Option<u64>,
    /// The units that were reported for the bill and not guessed, for up to 32 keys of prices. `one`
    /// counts the fees per request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub billed: BTreeMap<String, u64>,
    /// The dimensions whose own price was missing, so that their cost is an estimate or 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unpriced: Vec<String>,
}

/// One page of usage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = List_DailyUsage)]
#[non_exhaustive]
pub struct UsageList {
    /// The items of this page.
    #[schema(inline)]
    pub items: Vec<DailyUsage>,
    /// The `cursor` for the next page, or `null` on the last page.
    pub next_cursor: Option<String>,
    /// Regions that did not respond, whose items are missing. Absent when all responded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
    /// The reasons why these dates may lack usage, such as expired rows or a full table.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Selects rows of usage. The default is every daily row of the current month.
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
    /// `day`, `month`, or `auto` for whole months plus the daily rows that they do not include.
    pub period: Option<String>,
    /// The only region to list, or `global`.
    pub placement: Option<String>,
}

/// The rows that one request has deleted, or that it would delete.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct UsageDeletion {
    /// The number of daily rows.
    pub daily_rows: u64,
    /// The number of monthly rows.
    pub monthly_rows: u64,
    /// Their spend in millionths. A day that a deleted month includes does not count again.
    pub spend: u64,
    /// The `cursor` of the next request, or `null` after the last one.
    pub next_cursor: Option<String>,
}
