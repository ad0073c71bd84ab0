//! Leases, their load, and the response to a release.

use std::collections::BTreeMap;
use std::fmt;

use ratequeue_limiter::caps::{
    DIMENSIONS_PER_LOAD_MAX, LOAD_MAX, METADATA_BYTES_MAX, METADATA_PAIRS_MAX,
};
use ratequeue_limiter::{LimitName, Metadata};
use serde::de::value::StrDeserializer;
use serde::de::{Deserializer, Error, MapAccess, Unexpected, Visitor};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::lenient;
use crate::object::is_default;
use crate::object::unique;
use crate::quota::{self, LimitStatus};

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
#[non_exhaustive]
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
    /// Held: milliseconds since the grant, which is when the rate limits were charged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted_ago_ms: Option<u64>,
    /// Waiting: the lease was granted and keeps its concurrency slots, but its grant was not
    /// delivered in time, so it waits to be charged against the rate limits again. A list shows
    /// it as held.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deferred: bool,
    /// Waiting, in a list: the queue skips this lease while its client is disconnected.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skipped: bool,
    /// Waiting or deferred, in a list: the causes of the wait, named like `violated` in an error.
    /// `queue:reserved` means that other lanes reserve what is left of a limit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_by: Vec<String>,
    /// The lane, unless it is `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane: Option<String>,
    /// Waiting, for a pool: the resources in whose queues the lease waits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub any_of: Vec<String>,
    /// The lease was granted from a node's memory. Do not fence with its token.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fast: bool,
    /// Held: the charges by budget and limit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub budgets: BTreeMap<String, BTreeMap<String, u64>>,
    /// Held: the shadow budgets that would have rejected the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub over_budget: Vec<String>,
    /// Held: the spend charged so far, in millionths. Present if the resource had prices at the
    /// grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spend: Option<u64>,
    /// Likely mistakes in the request, such as a dimension that no limit counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Held, in a batch: the `RateLimit` header that the item would have had alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ratelimit: Option<String>,
    /// Held, in a batch, on a resource with budgets: likewise the `RateLimit-Policy` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ratelimit_policy: Option<String>,
}

impl Lease {
    /// Builds a lease with no optional field set.
    #[must_use]
    pub fn new(id: String, resource: String, state: LeaseState) -> Self {
        Self {
            id,
            resource,
            state,
            fencing_token: None,
            charged: None,
            expires_in_ms: None,
            waited_ms: None,
            held_ms: None,
            log_index: None,
            position: None,
            load_ahead: None,
            retry_after_ms: None,
            ended_index: None,
            load: None,
            priority: None,
            metadata: None,
            granted_ago_ms: None,
            deferred: false,
            skipped: false,
            blocked_by: Vec::new(),
            lane: None,
            any_of: Vec::new(),
            fast: false,
            budgets: BTreeMap::new(),
            over_budget: Vec::new(),
            spend: None,
            warnings: Vec::new(),
            ratelimit: None,
            ratelimit_policy: None,
        }
    }

    /// Returns the quota that remained after the grant, if the client's acquire returned this lease.
    /// A key is the name of a limit, `lane:LIMIT` for a ceiling, or `budget:NAME:LIMIT`.
    #[must_use]
    pub fn limits(&self) -> BTreeMap<String, LimitStatus> {
        quota::parse(self.ratelimit.as_deref())
    }
}

/// The response to a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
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
    /// The final spend in millionths. Present if the resource had prices at the grant, or if the
    /// release has stated it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spend: Option<u64>,
    /// The part of `spend` that is an estimate. Absent when 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub estimated_spend: u64,
    /// Likely mistakes in the request, such as a dimension that no limit counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl Released {
    /// Builds the response to a release that corrected no charge.
    #[must_use]
    pub fn new(id: String, state: LeaseState) -> Self {
        let (refunded, debited) = (BTreeMap::new(), BTreeMap::new());
        Self { id, state, refunded, debited, spend: None, estimated_spend: 0, warnings: Vec::new() }
    }
}
