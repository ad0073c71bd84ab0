//! The acquire and release requests of version 0.1.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{DURATION_MS_MAX, PRIORITY_DEFAULT, PRIORITY_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::caps::{HOLD_MS_DEFAULT, HOLD_MS_MAX};
use crate::lease::{Load, metadata};
use crate::number::{bounded, optional};

/// Requests a lease. An empty body requests a load of 1 without waiting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AcquireRequest {
    /// The load. Defaults to 1.
    pub load: Load,
    /// Maximum wait in the queue, in milliseconds, capped at the resource's `max_wait_ms`. Defaults
    /// to 0, which does not wait.
    #[serde(deserialize_with = "bounded::<_, 0, DURATION_MS_MAX>")]
    #[schema(minimum = 0, maximum = 2678400000u64)]
    pub wait_ms: u64,
    /// Maximum time that this request stays open while the lease waits, in milliseconds. Defaults
    /// to 20000.
    #[serde(deserialize_with = "bounded::<_, 0, HOLD_MS_MAX>")]
    #[schema(minimum = 0, maximum = 30000)]
    pub hold_ms: u64,
    /// 0 (first) to 9 (last). Defaults to 5.
    #[serde(deserialize_with = "bounded::<_, 0, { PRIORITY_MAX as u64 }>")]
    #[schema(minimum = 0, maximum = 9)]
    pub priority: u64,
    /// Time to live once held, in milliseconds, capped at the resource's `max_ttl_ms`. Defaults to
    /// its `default_ttl_ms`.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(minimum = 1, maximum = 2678400000u64)]
    pub ttl_ms: Option<u64>,
    /// Strings that are returned with the lease: at most 16 pairs and 1 KiB.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "metadata")]
    pub metadata: BTreeMap<String, String>,
}

impl Default for AcquireRequest {
    fn default() -> Self {
        Self {
            load: Load::One(1),
            wait_ms: 0,
            hold_ms: HOLD_MS_DEFAULT,
            priority: u64::from(PRIORITY_DEFAULT),
            ttl_ms: None,
            metadata: BTreeMap::new(),
        }
    }
}

/// Releases a lease. An empty body keeps its charge.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ReleaseRequest {
    /// The actual usage. The unused part of the charge is refunded, and any excess is debited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<Load>,
}
