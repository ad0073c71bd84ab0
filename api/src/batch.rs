//! Several calls in one: `POST /v1/acquire:batch` and `POST /v1/release:batch`.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{DURATION_MS_MAX, PRIORITY_DEFAULT, PRIORITY_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::lease::{Load, metadata};
use crate::number::{bounded, optional};
use crate::{AcquireRequest, Problem};

/// Calls, or their answers in the same order. At most 256: each is decided by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Batch<T> {
    /// One for each call.
    pub items: Vec<T>,
}

/// The response to a batch. Unlike [`Batch`], it tolerates unknown fields.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct BatchResponse<T> {
    /// One result for each request, in the same order.
    pub items: Vec<T>,
}

/// One acquire of a batch. The call is not held open: what has to wait is answered with its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcquireItem {
    /// The resource to acquire from.
    pub resource: String,
    /// Its own `Idempotency-Key`. Without one, item `n`, from 0, has that of the call with `#n` after
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// How much it weighs: 1 when absent.
    #[serde(default = "one")]
    pub load: Load,
    /// How long to wait in the queue, in milliseconds; 0 is not at all. At most the resource's
    /// `max_wait_ms` counts.
    #[serde(default, deserialize_with = "bounded::<_, 0, DURATION_MS_MAX>")]
    #[schema(minimum = 0, maximum = 2678400000u64)]
    pub wait_ms: u64,
    /// 0 (first) to 9 (last).
    #[serde(default = "priority", deserialize_with = "bounded::<_, 0, { PRIORITY_MAX as u64 }>")]
    #[schema(minimum = 0, maximum = 9)]
    pub priority: u64,
    /// Time to live once held, in milliseconds; the resource's default when absent, lowered to its
    /// maximum.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(minimum = 1, maximum = 2678400000u64)]
    pub ttl_ms: Option<u64>,
    /// Strings to see again with the lease: at most 16 pairs and 1 KiB.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "metadata")]
    pub metadata: BTreeMap<String, String>,
}

fn one() -> Load {
    Load::One(1)
}

fn priority() -> u64 {
    u64::from(PRIORITY_DEFAULT)
}

impl AcquireItem {
    /// The acquire of this key, as one of several.
    #[must_use]
    pub fn new(resource: &str, key: &str, request: AcquireRequest) -> Self {
        let AcquireRequest { load, wait_ms, hold_ms: _, priority, ttl_ms, metadata } = request;
        let (resource, key) = (resource.to_owned(), Some(key.to_owned()));
        Self { resource, key, load, wait_ms, priority, ttl_ms, metadata }
    }

    /// The body that the same acquire has by itself.
    #[must_use]
    pub fn into_request(self) -> AcquireRequest {
        let Self { resource: _, key: _, load, wait_ms, priority, ttl_ms, metadata } = self;
        AcquireRequest { load, wait_ms, hold_ms: 0, priority, ttl_ms, metadata }
    }
}

/// One release of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseItem {
    /// Which lease.
    pub id: String,
    /// What was really used. Less than charged is given back, more is charged as debt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<Load>,
}

/// What one call of a batch came to: the status and the fields that it would have been answered by
/// itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum Outcome<T> {
    /// It failed: `status` is 400 or higher.
    Failed(Problem),
    /// It was done.
    Done {
        /// The HTTP status.
        #[schema(minimum = 200, maximum = 299)]
        status: u16,
        /// The rest of the answer.
        #[serde(flatten)]
        answer: T,
    },
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{ErrorCode, LeaseState, Released};

    #[test]
    fn an_item_is_read_as_strictly_as_the_call_alone() {
        let read = |json: &str| serde_json::from_str::<AcquireItem>(json);
        let item = read(r#"{"resource":"r"}"#).unwrap();
        let alone = AcquireRequest { hold_ms: 0, ..AcquireRequest::default() };
        assert_eq!(item.into_request(), alone);
        for (json, part) in [
            ("{}", "missing field `resource`"),
            (r#"{"resource":"r","hold_ms":1}"#, "unknown field `hold_ms`"),
            (r#"{"resource":"r","wait_ms":-1}"#, "0 to 2678400000"),
            (r#"{"resource":"r","load":-1}"#, "0 to 9007199254740992"),
            (r#"{"resource":"r","ttl_ms":0}"#, "1 to 2678400000"),
        ] {
            let error = read(json).unwrap_err().to_string();
            assert!(error.contains(part), "{json}: {error}");
        }
    }

    #[test]
    fn an_outcome_has_the_fields_of_the_answer_beside_its_status() {
        let released = Released {
            id: "a.1".to_owned(),
            state: LeaseState::Released,
            refunded: BTreeMap::new(),
            debited: BTreeMap::new(),
        };
        for outcome in [
            Outcome::Done { status: 200, answer: released },
            Outcome::Failed(Problem::new(ErrorCode::LeaseNotFound, "gone")),
        ] {
            let json = serde_json::to_value(&outcome).unwrap();
            assert!(
                json["status"].is_u64() && (json.get("id").is_some() || json.get("code").is_some())
            );
            assert_eq!(serde_json::from_value::<Outcome<Released>>(json).unwrap(), outcome);
        }
    }
}
