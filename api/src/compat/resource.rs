//! Resources as in version 0.1.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{DURATION_MS_MAX, LOAD_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::number::{bounded, optional, patched};
use crate::resource::{Kind, LeaseTimes, LeaseTimesPatch, Queue, QueuePatch, TrueUp, present};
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

/// The algorithm of a rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Algorithm {
    /// At most `quota` in any window.
    SlidingWindow,
    /// At most `burst + quota * t / window` in any time `t`.
    TokenBucket,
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
