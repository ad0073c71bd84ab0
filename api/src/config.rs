//! Request bodies that create and change a resource.
//!
//! A field that is not set is not sent, so that it keeps its value or follows a template.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_limiter::caps::{CLAIM_MS_MAX, DURATION_MS_MAX, LOAD_MAX, MAX_WAITING_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::caps::{HEADROOM_PERCENT_MAX, USAGE_DAYS_MAX};
use crate::lane::{AmountsUpdate, LaneConfig, LaneUpdate, LanesUpdate, patched_lanes};
use crate::number::{bounded, optional, patched, set};
use crate::object::is_default;
use crate::resource::{Kind, LeaseTimesPatch, QueuePatch, TrueUp, present};
use crate::{money, object};

/// Declares a request body that ends with the definition of a resource. `serde(flatten)` cannot
/// share the fields, because it does not work with `deny_unknown_fields`.
macro_rules! with_definition {
    ($(#[$meta:meta])* $name:ident { $($fields:tt)* }) => {
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        $(#[$meta])*
        #[serde(deny_unknown_fields, remote = "Self")]
        #[non_exhaustive]
        pub struct $name {
            $($fields)*
            /// The region that owns the resource, or `global`. Cannot be changed. Defaults to that of
            /// its template or plan. Without either, it is required in a cluster of several regions.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub placement: Option<String>,
            /// 1 to 16 limits by name: `[a-z][a-z0-9_]{0,31}`. The names `one`, `load`, `line` and `queue`
            /// are reserved. Required unless a template or plan supplies them.
            #[serde(
                default,
                skip_serializing_if = "BTreeMap::is_empty",
                deserialize_with = "object::map"
            )]
            pub limits: BTreeMap<String, Limit>,
            /// Queue settings.
            #[serde(default, skip_serializing_if = "is_default", deserialize_with = "object::object")]
            pub queue: QueueConfig,
            /// Lease settings.
            #[serde(default, skip_serializing_if = "is_default", deserialize_with = "object::object")]
            pub lease: LeaseConfig,
            /// Settings for feedback from the provider.
            #[serde(default, skip_serializing_if = "is_default", deserialize_with = "object::object")]
            pub feedback: FeedbackConfig,
            /// Settings of up to 64 lanes or prefixes. A prefix such as `pro:*` or `*` applies separately
            /// to each lane. An entry inherits what it omits from those of shorter prefixes.
            #[serde(
                default,
                skip_serializing_if = "Option::is_none",
                deserialize_with = "object::given_map"
            )]
            #[schema(nullable = false)]
            pub lanes: Option<BTreeMap<String, LaneConfig>>,
            /// The way in which leases are granted. Defaults to `committed`.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub grants: Option<Grants>,
            /// Resources that are charged together with each grant, and reject it if they are
            /// exhausted. An entry is a name, or a prefix followed by `{lane}` or `{metadata.KEY}`.
            /// At most 4, including `shadow_budgets`.
            #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "object::given")]
            #[schema(nullable = false, max_items = 4)]
            pub budgets: Option<Vec<String>>,
            /// Budgets that are charged but never reject a request.
            #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "object::given")]
            #[schema(nullable = false, max_items = 4)]
            pub shadow_budgets: Option<Vec<String>>,
            /// Up to 16 prices per million units, as millionths or currency: 2500000 or `"2.50"`. A key
            /// is a dimension, `one` for each acquire, or `load` for a scalar load. `input` and
            /// `output` need `cache_read` too.
            #[serde(
                default,
                skip_serializing_if = "Option::is_none",
                deserialize_with = "money::prices"
            )]
            #[schema(nullable = false)]
            pub prices: Option<BTreeMap<String, u64>>,
            /// Days for which daily usage is kept. 0 records none. Defaults to 35 with prices or
            /// budgets, and otherwise to 0.
            #[serde(
                default,
                skip_serializing_if = "Option::is_none",
                deserialize_with = "optional::<_, 0, USAGE_DAYS_MAX>"
            )]
            #[schema(minimum = 0, maximum = 400)]
            pub usage_days: Option<u64>,
            /// Lets regional resources use this budget. Each region decides against its own copy,
            /// and reports its charges in the background. Needs the placement `global`, and only
            /// calendar limits.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub regional_copies: Option<bool>,
            /// Resources only: a template to follow as a plan, or `null` or an empty string for none.
            #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "null_as_empty")]
            pub plan: Option<String>,
            /// As in a response. With it, the other fields go on following their template, except for
            /// those that have been edited since the read.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub own: Option<Vec<String>>,
            /// As in a response.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub checksum: Option<String>,
            /// As in a response.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub uncapped_waits: Option<bool>,
            /// The paths of the amounts to send as [currency](crate::currency), such as `prices.input`.
            #[serde(skip)]
            pub currency: BTreeSet<String>,
        }
    };
}

with_definition! {
    /// The definition of a resource. A put keeps the `budgets`, `shadow_budgets`, `prices`, `lanes`,
    /// `usage_days`, `regional_copies` and `plan` that it omits. An empty value means none.
    Resource {}
}

with_definition! {
    /// The definition of a template. The first acquire of a matching name creates a resource from
    /// it.
    #[schema(as = Template)]
    TemplateConfig {
        /// The names that the template applies to: a prefix followed by `*`. The longest prefix
        /// wins. Cannot be changed. A template without it is only a plan.
        #[serde(rename = "match", default, skip_serializing_if = "Option::is_none")]
        pub pattern: Option<String>,
    }
}

/// Moves the fields of a definition between a resource and a template.
macro_rules! move_definition {
    ($from:ident => $to:ident { $($own:tt)* }) => {
        $to {
            $($own)*
            placement: $from.placement,
            limits: $from.limits,
            queue: $from.queue,
            lease: $from.lease,
            feedback: $from.feedback,
            lanes: $from.lanes,
            grants: $from.grants,
            budgets: $from.budgets,
            shadow_budgets: $from.shadow_budgets,
            prices: $from.prices,
            usage_days: $from.usage_days,
            regional_copies: $from.regional_copies,
            plan: $from.plan,
            own: $from.own,
            checksum: $from.checksum,
            uncapped_waits: $from.uncapped_waits,
            currency: $from.currency,
        }
    };
}

impl TemplateConfig {
    /// Builds a template that applies `resource` to the names that match `pattern`, or without one
    /// a plan.
    #[must_use]
    pub fn new(pattern: Option<String>, resource: Resource) -> Self {
        move_definition!(resource => Self { pattern, })
    }

    /// Splits the template into its pattern and the definition of its instances.
    #[must_use]
    pub fn into_parts(self) -> (Option<String>, Resource) {
        (self.pattern, move_definition!(self => Resource {}))
    }
}

/// The way in which a resource grants leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Grants {
    /// Every grant is replicated before its response.
    Committed,
    /// Any node grants from memory, out of capacity that it has reserved. Limits stay exact, but
    /// order, fencing tokens and idempotency are weaker.
    Fast,
}

/// The algorithm of a rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Algorithm {
    /// At most `quota` in any window.
    SlidingWindow,
    /// At most `burst + quota * t / window` in any time `t`.
    TokenBucket,
    /// At most `quota` in each calendar `period`.
    FixedWindow,
}

/// The calendar period of a fixed window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Period {
    /// Resets every minute.
    Minute,
    /// Resets on the hour.
    Hour,
    /// Resets at midnight.
    Day,
    /// Resets at the start of Monday.
    Week,
    /// Resets at the start of the first day of the month.
    Month,
}

/// One limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Limit {
    /// The kind of limit.
    pub kind: Kind,
    /// Rate limits only. Defaults to `fixed_window` with a `period`, otherwise to `sliding_window`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub algorithm: Option<Algorithm>,
    /// Units per window, or units held at once. In a request, the amounts of a limit on `spend` may
    /// also be currency, such as `"2.50"`.
    #[serde(deserialize_with = "bounded::<_, 1, LOAD_MAX>")]
    #[schema(minimum = 1, maximum = 9007199254740992u64)]
    pub quota: u64,
    /// Required for a sliding window or token bucket: the window in milliseconds, at most 31 days.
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
    /// The burst that a preset chose. If the resource is not adaptive, a token bucket whose `burst`
    /// equals this or its quota is stored as a sliding window. Never part of a response.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, LOAD_MAX>"
    )]
    #[schema(minimum = 1, maximum = 9007199254740992u64)]
    pub preset_burst: Option<u64>,
    /// The cost of an acquire: `one`, `load`, or the name of a dimension. Defaults to `load` for a
    /// rate limit and `one` for a concurrency limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<String>,
    /// Rate limits only: the corrections that `used` may make. Defaults to `both`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub true_up: Option<TrueUp>,
    /// Token buckets only: grants a load between `burst` and `quota` when the bucket is full, and
    /// leaves the bucket in debt. Defaults to false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overdraft: Option<bool>,
    /// Fixed windows only, and required for them: the period after which the counter resets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<Period>,
    /// Fixed windows only: the IANA time zone of the period, such as `America/Los_Angeles`.
    /// Defaults to `UTC`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
}

impl Limit {
    /// Builds a limit with no optional field set.
    #[must_use]
    pub fn new(kind: Kind, quota: u64) -> Self {
        Self {
            kind,
            algorithm: None,
            quota,
            window_ms: None,
            burst: None,
            preset_burst: None,
            cost: None,
            true_up: None,
            overdraft: None,
            period: None,
            time_zone: None,
        }
    }
}

/// Queue settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct QueueConfig {
    /// Maximum number of waiting leases. Defaults to 10000.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "set::<_, 0, { MAX_WAITING_MAX as u64 }>"
    )]
    #[schema(nullable = false, minimum = 0, maximum = 1000000)]
    pub max_waiting: Option<u64>,
    /// Maximum wait in milliseconds. Without it, a request waits for its own `wait_ms`, or for ten
    /// minutes if that has its largest value.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "set::<_, 0, DURATION_MS_MAX>"
    )]
    #[schema(nullable = false, minimum = 0, maximum = 2678400000u64)]
    pub max_wait_ms: Option<u64>,
    /// Milliseconds that a disconnected client has to claim its grant. With 0, the queue skips a
    /// waiter while its client is disconnected. Defaults to 5000.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "set::<_, 0, CLAIM_MS_MAX>"
    )]
    #[schema(nullable = false, minimum = 0, maximum = 60000)]
    pub claim_ms: Option<u64>,
    /// Rejects a request on arrival if it could not be granted within its wait, even with an empty
    /// queue. Defaults to false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fail_fast: Option<bool>,
}

/// Lease settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct LeaseConfig {
    /// Time to live of a lease without `ttl_ms`, in milliseconds. Defaults to 60000.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "set::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(nullable = false, minimum = 1, maximum = 2678400000u64)]
    pub default_ttl_ms: Option<u64>,
    /// Maximum time to live in milliseconds. Defaults to 900000.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "set::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(nullable = false, minimum = 1, maximum = 2678400000u64)]
    pub max_ttl_ms: Option<u64>,
}

/// Settings for feedback from the provider.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct FeedbackConfig {
    /// Longest pause that a `throttled` report can cause, in milliseconds. 0 ignores such reports.
    /// Defaults to 60000.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "set::<_, 0, DURATION_MS_MAX>"
    )]
    #[schema(nullable = false, minimum = 0, maximum = 2678400000u64)]
    pub max_pause_ms: Option<u64>,
    /// Percentage of a limit's quota to keep free below an observed `remaining`. An adaptive limit
    /// with a window of a minute or less always keeps it free. Defaults to 0.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "set::<_, 0, HEADROOM_PERCENT_MAX>"
    )]
    #[schema(nullable = false, minimum = 0, maximum = 50)]
    pub headroom_percent: Option<u64>,
    /// Lets the pace of each rate limit follow the provider's `limit` headers and rejections, up to
    /// its quota. Defaults to false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adaptive: Option<bool>,
}

/// Keeps `null` apart from an omitted field.
fn null_as_empty<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Some(Option::deserialize(from)?.unwrap_or_default()))
}

/// A JSON merge patch (RFC 7396) of a resource. An absent field is unchanged, `null` restores the
/// default, and a `null` limit is removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default, remote = "Self")]
#[non_exhaustive]
pub struct ResourcePatch {
    /// Must equal the current placement, which cannot be changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<String>,
    /// Limits to change, add, or remove with `null`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "object::patched_map")]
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
    /// Settings for feedback from the provider.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "object::patched")]
    #[schema(value_type = Option<FeedbackPatch>)]
    pub feedback: Option<Option<FeedbackPatch>>,
    /// Lane settings to change, add, or remove with `null`.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "patched_lanes")]
    #[schema(value_type = Option<BTreeMap<String, LaneUpdate>>)]
    pub lanes: Option<Option<LanesUpdate>>,
    /// The way in which leases are granted.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<Grants>)]
    pub grants: Option<Option<Grants>>,
    /// Replaces the list of budgets.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<Vec<String>>)]
    pub budgets: Option<Option<Vec<String>>>,
    /// Replaces the list of shadow budgets.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<Vec<String>>)]
    pub shadow_budgets: Option<Option<Vec<String>>>,
    /// Budgets to add to the list. Those that it inherits go on following the template.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub add_budgets: Vec<String>,
    /// Shadow budgets to add in the same way.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub add_shadow_budgets: Vec<String>,
    /// Prices to change, add, or remove with `null`, as millionths or currency.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "money::patched_prices")]
    #[schema(value_type = Option<BTreeMap<String, Option<u64>>>)]
    pub prices: Option<Option<AmountsUpdate>>,
    /// Days for which daily usage is kept.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, USAGE_DAYS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 400)]
    pub usage_days: Option<Option<u64>>,
    /// Lets regional resources use this global budget.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<bool>)]
    pub regional_copies: Option<Option<bool>>,
    /// Resources only: a template to follow as a plan, or `null` for none.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    pub plan: Option<Option<String>>,
    /// The paths of own fields that are to follow the template or plan again, such as `budgets` or
    /// `limits.rpm.quota`. `*` stands for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub follow: Vec<String>,
    /// The paths of the amounts to send as [currency](crate::currency), such as `prices.input`.
    #[serde(skip)]
    pub currency: BTreeSet<String>,
}

/// A merge patch of one limit. The fields have the same meaning as in a limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are those of Limit")]
pub struct LimitPatch {
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<Kind>)]
    pub kind: Option<Option<Kind>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<Algorithm>)]
    pub algorithm: Option<Option<Algorithm>>,
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, LOAD_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 9007199254740992u64)]
    pub quota: Option<Option<u64>>,
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 2678400000u64)]
    pub window_ms: Option<Option<u64>>,
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, LOAD_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 9007199254740992u64)]
    pub burst: Option<Option<u64>>,
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 1, LOAD_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 1, maximum = 9007199254740992u64)]
    pub preset_burst: Option<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    pub cost: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<TrueUp>)]
    pub true_up: Option<Option<TrueUp>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<bool>)]
    pub overdraft: Option<Option<bool>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<Period>)]
    pub period: Option<Option<Period>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<String>)]
    pub time_zone: Option<Option<String>>,
}

/// A merge patch of the feedback settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are those of FeedbackConfig")]
pub struct FeedbackPatch {
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, DURATION_MS_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 2678400000u64)]
    pub max_pause_ms: Option<Option<u64>>,
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "patched::<_, 0, HEADROOM_PERCENT_MAX>"
    )]
    #[schema(value_type = Option<u64>, minimum = 0, maximum = 50)]
    pub headroom_percent: Option<Option<u64>>,
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    #[schema(value_type = Option<bool>)]
    pub adaptive: Option<Option<bool>>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn only_the_fields_that_were_set_are_sent() {
        let limits = json!({"slots": {"kind": "concurrency", "quota": 1}});
        for body in
            [json!({"limits": limits}), json!({"limits": limits, "queue": {"max_waiting": 1}})]
        {
            assert_eq!(to_value(from_value::<Resource>(body.clone()).unwrap()).unwrap(), body);
        }
        let patch = json!({
            "queue": {"fail_fast": null},
            "feedback": {"max_pause_ms": null},
            "lanes": {"a": null, "b": {"max": {"tpm": null, "rpm": 1}, "reserve": null}},
        });
        assert_eq!(to_value(from_value::<ResourcePatch>(patch.clone()).unwrap()).unwrap(), patch);
    }
}
