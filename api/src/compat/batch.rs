//! The batch items of version 0.1.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{DURATION_MS_MAX, PRIORITY_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::acquire::{default_load, default_priority};
use crate::lease::{AcquireRequest, Load, metadata};
use crate::number::{bounded, optional};

/// One acquire in a batch. An item that has to wait is returned with its queue position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcquireItem {
    /// The resource to acquire from.
    pub resource: String,
    /// The item's idempotency key. Defaults to the key of the batch followed by `#n`, where `n` is
    /// the index of the item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The load. Defaults to 1.
    #[serde(default = "default_load")]
    pub load: Load,
    /// Maximum wait in the queue, in milliseconds, capped at the resource's `max_wait_ms`. Defaults
    /// to 0, which does not wait.
    #[serde(default, deserialize_with = "bounded::<_, 0, DURATION_MS_MAX>")]
    #[schema(minimum = 0, maximum = 2678400000u64)]
    pub wait_ms: u64,
    /// 0 (first) to 9 (last). Defaults to 5.
    #[serde(
        default = "default_priority",
        deserialize_with = "bounded::<_, 0, { PRIORITY_MAX as u64 }>"
    )]
    #[schema(minimum = 0, maximum = 9)]
    pub priority: u64,
    /// Time to live once held, in milliseconds, capped at the resource's `max_ttl_ms`. Defaults to
    /// its `default_ttl_ms`.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(minimum = 1, maximum = 2678400000u64)]
    pub ttl_ms: Option<u64>,
    /// Strings that are returned with the lease: at most 16 pairs and 1 KiB.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "metadata")]
    pub metadata: BTreeMap<String, String>,
}

impl AcquireItem {
    /// Builds the batch item that is equivalent to a single acquire.
    #[must_use]
    pub fn new(resource: &str, key: &str, request: AcquireRequest) -> Self {
        let AcquireRequest { load, wait_ms, hold_ms: _, priority, ttl_ms, metadata } = request;
        let (resource, key) = (resource.to_owned(), Some(key.to_owned()));
        Self { resource, key, load, wait_ms, priority, ttl_ms, metadata }
    }

    /// Returns the body of the equivalent single acquire.
    #[must_use]
    pub fn into_request(self) -> AcquireRequest {
        let Self { resource: _, key: _, load, wait_ms, priority, ttl_ms, metadata } = self;
        AcquireRequest { load, wait_ms, hold_ms: 0, priority, ttl_ms, metadata }
    }
}

/// One release in a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseItem {
    /// The lease id.
    pub id: String,
    /// The actual usage. The unused part of the charge is refunded, and any excess is debited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<Load>,
}
