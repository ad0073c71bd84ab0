//! The kinds of limits, the queue and lease settings of a resource, and the page of a list.

use ratequeue_limiter::caps::{CLAIM_MS_MAX, DURATION_MS_MAX, MAX_WAITING_MAX};
use ratequeue_limiter::{LeaseSpec, QueueSpec};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::number::{bounded, patched};

/// The kind of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Limits the cost granted per window.
    Rate,
    /// Limits the cost held at once.
    Concurrency,
}

/// The corrections that `used` may make to a charge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TrueUp {
    /// Refunds the unused part and debits any excess.
    Both,
    /// Debits any excess and never refunds.
    DebitOnly,
    /// Keeps the charge.
    None,
}

/// Queue settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct Queue {
    /// Maximum number of waiting leases.
    #[serde(deserialize_with = "bounded::<_, 0, { MAX_WAITING_MAX as u64 }>")]
    #[schema(minimum = 0, maximum = 1000000)]
    pub max_waiting: u64,
    /// Maximum wait in milliseconds.
    #[serde(deserialize_with = "bounded::<_, 0, DURATION_MS_MAX>")]
    #[schema(minimum = 0, maximum = 2678400000u64)]
    pub max_wait_ms: u64,
    /// Milliseconds that a disconnected client has to claim its grant. With 0, the queue skips a
    /// waiter while its client is disconnected.
    #[serde(deserialize_with = "bounded::<_, 0, CLAIM_MS_MAX>")]
    #[schema(minimum = 0, maximum = 60000)]
    pub claim_ms: u64,
    /// True if a request that cannot be granted within its wait is rejected on arrival. Absent
    /// when false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fail_fast: bool,
}

impl Default for Queue {
    fn default() -> Self {
        let spec = QueueSpec::default();
        Self {
            max_waiting: u64::from(spec.max_waiting),
            max_wait_ms: spec.max_wait_ms,
            claim_ms: spec.claim_ms,
            fail_fast: false,
        }
    }
}

/// Lease settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LeaseTimes {
    /// Time to live of a lease without `ttl_ms`, in milliseconds.
    #[serde(deserialize_with = "bounded::<_, 1, DURATION_MS_MAX>")]
    #[schema(minimum = 1, maximum = 2678400000u64)]
    pub default_ttl_ms: u64,
    /// Maximum time to live in milliseconds.
    #[serde(deserialize_with = "bounded::<_, 1, DURATION_MS_MAX>")]
    #[schema(minimum = 1, maximum = 2678400000u64)]
    pub max_ttl_ms: u64,
}

impl Default for LeaseTimes {
    fn default() -> Self {
        let spec = LeaseSpec::default();
        Self { default_ttl_ms: spec.default_ttl_ms, max_ttl_ms: spec.max_ttl_ms }
    }
}

/// A merge patch of the queue settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct QueuePatch {
    /// As in the queue settings.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, { MAX_WAITING_MAX as u64 }>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 1000000)]
    pub max_waiting: Option<Option<u64>>,
    /// As in the queue settings.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, DURATION_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 2678400000u64)]
    pub max_wait_ms: Option<Option<u64>>,
    /// As in the queue settings.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, CLAIM_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 60000)]
    pub claim_ms: Option<Option<u64>>,
    /// As in the queue settings.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<bool>)]
    pub fail_fast: Option<Option<bool>>,
}

/// A merge patch of the lease settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LeaseTimesPatch {
    /// As in the lease settings.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 2678400000u64)]
    pub default_ttl_ms: Option<Option<u64>>,
    /// As in the lease settings.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 2678400000u64)]
    pub max_ttl_ms: Option<Option<u64>>,
}

/// Distinguishes a `null` field from an absent one.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    d: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(d).map(Some)
}

/// One page of a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct List<T> {
    /// The items of this page.
    pub items: Vec<T>,
    /// The `cursor` for the next page, or `null` on the last page.
    pub next_cursor: Option<String>,
    /// Regions that did not respond, whose items are missing. Absent when all responded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}
