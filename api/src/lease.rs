//! Request and response bodies for leases.

use std::collections::BTreeMap;
use std::fmt;

use ratequeue_limiter::caps::{
    DIMENSIONS_PER_LOAD_MAX, DURATION_MS_MAX, LOAD_MAX, METADATA_BYTES_MAX, METADATA_PAIRS_MAX,
};
use ratequeue_limiter::{LimitName, Metadata};
use serde::de::value::StrDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[doc(hidden)]
pub use crate::compat::lease::{AcquireRequest, ReleaseRequest};
use crate::lenient;
use crate::number::optional;
use crate::object::unique;

pub(crate) fn metadata<'de, D: Deserializer<'de>>(
    d: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    match Metadata::new(unique(d)?) {
        Ok(metadata) => Ok(metadata.into()),
        Err(_) => {
            let allowed = format!(
                "at most {METADATA_PAIRS_MAX} pairs of strings and {METADATA_BYTES_MAX} bytes in all"
            );
            Err(D::Error::custom(format!("too much metadata, expected {allowed}")))
        }
    }
}

/// The weight of an acquire: an integer from 0 to 2^53, or one for each dimension.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub enum Load {
    /// A scalar load.
    One(u64),
    /// A number for each dimension; their sum is the scalar load.
    Map(BTreeMap<String, u64>),
}

impl From<u64> for Load {
    fn from(load: u64) -> Self {
        Self::One(load)
    }
}

impl<'de> Deserialize<'de> for Load {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        d.deserialize_any(LoadVisitor)
    }
}

struct LoadVisitor;

impl<'de> Visitor<'de> for LoadVisitor {
    type Value = Load;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a whole number from 0 to {LOAD_MAX}, or an object of dimensions with such numbers"
        )
    }

    fn visit_u64<E: Error>(self, n: u64) -> Result<Load, E> {
        if n <= LOAD_MAX {
            Ok(Load::One(n))
        } else {
            Err(E::invalid_value(Unexpected::Unsigned(n), &self))
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Load, A::Error> {
        let mut map = BTreeMap::new();
        let mut sum = 0u64;
        while let Some(name) = access.next_key::<String>()? {
            // Unlike `LimitName::new`, this allows `queue`, which is reserved only for new limits.
            LimitName::deserialize(StrDeserializer::<A::Error>::new(&name))?;
            let n = match access.next_value::<Load>()? {
                Load::One(n) => n,
                Load::Map(_) => {
                    return Err(A::Error::invalid_type(Unexpected::Map, &"a whole number"));
                }
            };
            sum = sum.saturating_add(n);
            if map.insert(name.clone(), n).is_some() {
                return Err(A::Error::custom(format!("the dimension {name} is given twice")));
            }
            if map.len() > DIMENSIONS_PER_LOAD_MAX || sum > LOAD_MAX {
                let allowed = format!(
                    "at most {DIMENSIONS_PER_LOAD_MAX} dimensions, and a sum of at most {LOAD_MAX}"
                );
                return Err(A::Error::custom(format!("the load is too large, expected {allowed}")));
            }
        }

        Ok(Load::Map(map))
    }
}

/// Sets a new deadline for a held lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ExtendRequest {
    /// Time to live from now, in milliseconds, capped at the resource's `max_ttl_ms`. Defaults to
    /// its `default_ttl_ms`.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(minimum = 1, maximum = 2678400000u64)]
    pub ttl_ms: Option<u64>,
}

/// The state of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LeaseState {
    /// In the queue.
    Waiting,
    /// Granted, and not past its deadline.
    Held,
    /// Released by its holder.
    Released,
    /// Not released before its deadline.
    Expired,
    /// Cancelled while waiting.
    Cancelled,
    /// Not granted within its `wait_ms`.
    TimedOut,
    /// Ended by the server while waiting.
    Rejected,
    /// Granted but never delivered to its client. Its charges were refunded.
    Lapsed,
}

/// A client must not rely on a lease in a state that it does not know.
impl lenient::Fallback for LeaseState {
    const FALLBACK: Self = Self::Rejected;
}

/// A lease. Its state determines which fields are present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Lease {
    /// The lease id, which never changes.
    pub id: String,
    /// The resource name.
    pub resource: String,
    /// The state of the lease.
    #[serde(deserialize_with = "lenient::variant")]
    pub state: LeaseState,
    /// Once granted: a number higher than that of every earlier grant of the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fencing_token: Option<u64>,
    /// Held: the charge on each limit, omitting zeros.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charged: Option<BTreeMap<String, u64>>,
    /// Held: milliseconds until the lease expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
    /// Held, or waiting in a list: milliseconds spent in the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waited_ms: Option<u64>,
    /// Held, in a list: milliseconds since the grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_ms: Option<u64>,
    /// Held: the log index of the grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_index: Option<u64>,
    /// Waiting: the position in the queue, from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    /// Waiting: the total load of the leases ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load_ahead: Option<u64>,
    /// Waiting: the estimated time until the grant, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// Ended: the log index at which it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_index: Option<u64>,
    /// The requested load. Absent in the response to an acquire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<Load>,
    /// 0 (first) to 9 (last). Absent in the response to an acquire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u64>,
    /// The metadata of the acquire. Absent in the response to an acquire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<BTreeMap<String, String>>,
}

/// The response to a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Released {
    /// The lease id.
    pub id: String,
    /// `released`, or `cancelled` when it was still in the queue.
    #[serde(deserialize_with = "lenient::variant")]
    pub state: LeaseState,
    /// The units refunded to each limit, omitting zeros.
    pub refunded: BTreeMap<String, u64>,
    /// The units debited from each limit in addition to the charge, omitting zeros.
    pub debited: BTreeMap<String, u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> serde_json::Result<AcquireRequest> {
        serde_json::from_str(json)
    }

    #[test]
    fn an_empty_body_has_the_defaults() {
        let request = read("{}").unwrap();
        assert_eq!(request, AcquireRequest::default());
        assert_eq!(request.hold_ms, 20_000);
    }

    #[test]
    fn an_invalid_acquire_request_names_its_error() {
        for (json, part) in [
            (r#"{"load":-1}"#, "0 to 9007199254740992"),
            (r#"{"load":1.5}"#, "0 to 9007199254740992"),
            (r#"{"load":"1"}"#, "0 to 9007199254740992"),
            (r#"{"load":9007199254740993}"#, "0 to 9007199254740992"),
            (r#"{"load":{"a":-1}}"#, "0 to 9007199254740992"),
            (r#"{"load":{"a":{"b":1}}}"#, "a whole number"),
            (r#"{"load":{"A":1}}"#, "dimension name"),
            (r#"{"load":{"a":1,"a":2}}"#, "twice"),
            (r#"{"load":{"a":9007199254740992,"b":1}}"#, "a sum of at most"),
            (r#"{"wait_ms":2678400001}"#, "0 to 2678400000"),
            (r#"{"hold_ms":30001}"#, "0 to 30000"),
            (r#"{"priority":10}"#, "0 to 9"),
            (r#"{"ttl_ms":0}"#, "1 to 2678400000"),
            (r#"{"waitms":1}"#, "unknown field `waitms`"),
            (r#"{"metadata":{"a":1}}"#, "string"),
        ] {
            match read(json) {
                Err(error) => assert!(error.to_string().contains(part), "{json}: {error}"),
                Ok(_) => panic!("{json} was read"),
            }
        }
    }
}
