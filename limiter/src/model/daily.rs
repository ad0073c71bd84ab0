//! The rows of daily usage, as they are read.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::name::{LaneName, RowName};

/// The identity of a row. Rows are listed in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UsageKey {
    /// The resource, or [`RowName::OTHER`].
    pub resource: RowName,
    /// The lane, or [`RowName::OTHER`].
    pub lane: RowName,
    /// The UTC day, counted from 1970-01-01.
    pub day: i32,
}

/// The usage of the leases that ended in one lane of one resource on one day. Sums stop at 2^53.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageRow {
    /// The resource, lane and day.
    pub key: UsageKey,
    /// The released and expired leases.
    pub leases: u64,
    /// Their reported usage, or else their load.
    pub used: u64,
    /// The same by dimension, for the first 16 dimensions.
    pub dimensions: BTreeMap<String, u64>,
    /// Their spend; `None` if none had prices.
    pub spend: Option<u64>,
    /// The leases without a report.
    pub estimated: u64,
}

/// A filter for rows of daily usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageFilter {
    /// The start of the resource names.
    pub prefix: String,
    /// The only lane to list.
    pub lane: Option<LaneName>,
    /// The first day, counted from 1970-01-01.
    pub from: i32,
    /// The last day.
    pub to: i32,
}
