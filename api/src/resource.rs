//! Resources as in version 0.1, and the types that [`crate::config`] shares with it.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{CLAIM_MS_MAX, DURATION_MS_MAX, LOAD_MAX, MAX_WAITING_MAX};
use ratequeue_limiter::{LeaseSpec, QueueSpec};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::number::{bounded, optional, patched};
use crate::{lenient, object};

/// The definition of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Resource {
    /// The region that owns the resource, or `global`. Defaults to the region of the node that
    /// receives the request. Cannot be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<String>,
    /// 1 to 16 limits by name: `[a-z][a-z0-9_]{0,31}`. `one`, `load`, `line` and `queue` are
    /// reserved.
    #[serde(deserialize_with = "object::map")]
    pub limits: BTreeMap<String, Limit>,
    /// Queue settings.
    #[serde(default, deserialize_with = "object::object")]
    pub queue: Queue,
    /// Lease settings.
    #[serde(default, deserialize_with = "object::object")]
    pub lease: LeaseTimes,
}

/// One limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    /// The kind of limit.
    pub kind: Kind,
    /// Rate limits only. Defaults to `sliding_window`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub algorithm: Option<Algorithm>,
    /// Units per window, or units held at once.
    #[serde(deserialize_with = "bounded::<_, 1, LOAD_MAX>")]
    #[schema(minimum = 1, maximum = 9007199254740992u64)]
    pub quota: u64,
    /// Rate limits only, and required for them: the window in milliseconds, at most 31 days.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(minimum = 1, maximum = 2678400000u64)]
    pub window_ms: Option<u64>,
    /// Token buckets only: the size of the bucket. Defaults to the quota.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, LOAD_MAX>"
    )]
    #[schema(minimum = 1, maximum = 9007199254740992u64)]
    pub burst: Option<u64>,
    /// The cost of an acquire: `one`, `load`, or the name of a dimension. Defaults to `load` for a
    /// rate limit and `one` for a concurrency limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<String>,
    /// Rate limits only: the corrections that `used` may make. Defaults to `both`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub true_up: Option<TrueUp>,
}

/// The kind of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Limits the cost granted per window.
    Rate,
    /// Limits the cost held at once.
    Concurrency,
}

/// The algorithm of a rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Algorithm {
    /// At most `quota` in any window.
    SlidingWindow,
    /// At most `burst + quota * t / window` in any time `t`.
    TokenBucket,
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
#[serde(deny_unknown_fields, default)]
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
}

impl Default for Queue {
    fn default() -> Self {
        let spec = QueueSpec::default();
        Self {
            max_waiting: u64::from(spec.max_waiting),
            max_wait_ms: spec.max_wait_ms,
            claim_ms: spec.claim_ms,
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

/// A resource, with all defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ResourceView {
    /// The resource name.
    pub name: String,
    /// The region that owns the resource, or `global`.
    pub placement: String,
    /// Limits by name. A limit with a kind, algorithm or true-up that this version does not know
    /// is omitted.
    #[serde(deserialize_with = "lenient::map")]
    pub limits: BTreeMap<String, Limit>,
    /// Queue settings.
    #[serde(deserialize_with = "lenient::object")]
    pub queue: Queue,
    /// Lease settings.
    #[serde(deserialize_with = "lenient::object")]
    pub lease: LeaseTimes,
    /// Starts at 1 and increases with every change of the definition.
    pub version: u64,
    /// The log index at which this version took effect.
    pub effective_index: u64,
}

/// A JSON merge patch (RFC 7396) of a resource. An absent field is unchanged, `null` restores the
/// default, and a `null` limit is removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ResourcePatch {
    /// Must equal the current placement, which cannot be changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<String>,
    /// Limits to change, add, or remove with `null`.
    #[serde(deserialize_with = "object::patched_map")]
    #[schema(value_type = BTreeMap<String, LimitPatch>)]
    pub limits: BTreeMap<String, Option<LimitPatch>>,
    /// Queue settings.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "object::patched")]
    #[schema(value_type = Option<QueuePatch>)]
    pub queue: Option<Option<QueuePatch>>,
    /// Lease settings.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "object::patched")]
    #[schema(value_type = Option<LeaseTimesPatch>)]
    pub lease: Option<Option<LeaseTimesPatch>>,
}

/// A merge patch of one limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LimitPatch {
    /// As in a limit.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<Kind>)]
    pub kind: Option<Option<Kind>>,
    /// As in a limit.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<Algorithm>)]
    pub algorithm: Option<Option<Algorithm>>,
    /// As in a limit.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, LOAD_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 9007199254740992u64)]
    pub quota: Option<Option<u64>>,
    /// As in a limit.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 2678400000u64)]
    pub window_ms: Option<Option<u64>>,
    /// As in a limit.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, LOAD_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 9007199254740992u64)]
    pub burst: Option<Option<u64>>,
    /// As in a limit.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    pub cost: Option<Option<String>>,
    /// As in a limit.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<TrueUp>)]
    pub true_up: Option<Option<TrueUp>>,
}

/// A merge patch of the queue settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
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
