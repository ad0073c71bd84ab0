//! Usage reports, provider feedback, and pausing a resource.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{DURATION_MS_MAX, LOAD_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::lease::Load;
use crate::number::{bounded, optional};
use crate::{money, object};

/// The result of the provider request that a lease covered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RequestOutcome {
    /// The request succeeded.
    #[default]
    Ok,
    /// The request failed for a reason other than rate limiting.
    Failed,
    /// The provider rejected the request with a retryable 429. This pauses the resource.
    Throttled,
}

/// The state of one rate limit, as reported by the provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Observation {
    /// Units that the provider has left. The limit then has at most this many free.
    #[serde(deserialize_with = "bounded::<_, 0, LOAD_MAX>")]
    #[schema(minimum = 0, maximum = 9007199254740992u64)]
    pub remaining: u64,
    /// The provider's own quota for the same cost and window. On an adaptive resource, the limit's
    /// pace follows it, up to the configured quota.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, LOAD_MAX>"
    )]
    #[schema(minimum = 1, maximum = 9007199254740992u64)]
    pub limit: Option<u64>,
    /// Milliseconds until the provider restores its quota. A debit that `remaining` causes ends
    /// then.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 0, DURATION_MS_MAX>"
    )]
    #[schema(minimum = 0, maximum = 2678400000u64)]
    pub reset_ms: Option<u64>,
}

impl Observation {
    /// Reports that the provider has `remaining` units left.
    #[must_use]
    pub fn new(remaining: u64) -> Self {
        Self { remaining, limit: None, reset_ms: None }
    }

    /// Sets the provider's own quota.
    #[must_use]
    pub fn limit(self, limit: u64) -> Self {
        Self { limit: Some(limit), ..self }
    }

    /// Sets the time until the provider restores its quota, in milliseconds.
    #[must_use]
    pub fn reset_ms(self, reset_ms: u64) -> Self {
        Self { reset_ms: Some(reset_ms), ..self }
    }
}

/// Declares a request body that ends with the usage and feedback fields. `serde(flatten)` cannot
/// share them, because it does not work with `deny_unknown_fields`. `+ billed` adds the fields of a
/// release.
macro_rules! with_feedback {
    ($(#[$meta:meta])* $name:ident { $($fields:tt)* } + billed) => {
        with_feedback! {
            $(#[$meta])* $name {
                $($fields)*
                /// The complete usage that the provider bills, as 1 to 16 dimensions that do not
                /// overlap. It sets the lease's spend, and affects nothing else.
                #[serde(
                    default,
                    skip_serializing_if = "Option::is_none",
                    deserialize_with = "money::billed"
                )]
                pub billed: Option<BTreeMap<String, u64>>,
                /// The units that the provider has counted against its quota, if they are not the
                /// usage. They replace `used` for the limits and lanes of the resource, while
                /// budgets, spend and daily usage follow `used`.
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub counted: Option<Load>,
                /// The longest window to which `counted` applies, in milliseconds. Limits with a
                /// longer window follow `used`. By default, `counted` applies to all limits.
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub counted_window_ms: Option<u64>,
                /// True if the work never started. The lease is then refunded and costs nothing,
                /// unless it was extended. This excludes usage and feedback.
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub unused: Option<bool>,
                /// Only with `unused`: the sender made the extends itself, before the work. The lease
                /// is then unused unless an extend reported usage.
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub extended: Option<bool>,
                /// True if the usage is a guess. The lease's spend then counts as `estimated_spend`.
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub estimated: Option<bool>,
                /// The units of `billed` that are a guess. The rest is measured.
                #[serde(
                    default,
                    skip_serializing_if = "Option::is_none",
                    deserialize_with = "money::billed"
                )]
                pub estimated_part: Option<BTreeMap<String, u64>>,
                /// The lease's spend, in place of the price of its usage: millionths, or currency
                /// such as `"0.25"`.
                #[serde(
                    default,
                    skip_serializing_if = "Option::is_none",
                    deserialize_with = "money::amount"
                )]
                pub spend: Option<u64>,
                /// The part of `spend` that is a guess. Defaults to all of it with `estimated` or
                /// `estimated_part`, and otherwise to 0.
                #[serde(
                    default,
                    skip_serializing_if = "Option::is_none",
                    deserialize_with = "money::amount"
                )]
                pub estimated_spend: Option<u64>,
                /// Set if another lease has paid for the request: the budgets that it has charged.
                /// This lease is refunded to those, and has a spend of 0.
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub paid: Option<Vec<String>>,
                /// True to cancel the lease only while it waits. A lease that has been granted is
                /// left unchanged, and the response is 409 `lease-not-waiting`.
                #[serde(default, skip_serializing_if = "object::is_default")]
                pub if_waiting: bool,
            }
        }
    };
    ($(#[$meta:meta])* $name:ident { $($fields:tt)* }) => {
        #[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        $(#[$meta])*
        #[serde(deny_unknown_fields)]
        #[non_exhaustive]
        pub struct $name {
            $($fields)*
            /// Total usage so far. Usage above the charge is debited; a release also refunds the
            /// unused part. A dimension that is missing from a map keeps its charge.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub used: Option<Load>,
            /// The result of the provider request. Defaults to `ok`, but a release without an outcome,
            /// usage or `observed` does not raise an open quota.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub outcome: Option<RequestOutcome>,
            /// With `throttled` or `failed`: true if the provider responded with 503 or 529. A run of
            /// these is an outage.
            #[serde(default, skip_serializing_if = "object::is_default")]
            pub overloaded: bool,
            /// With `throttled`: the delay that the provider asked for, in milliseconds.
            #[serde(
                default,
                skip_serializing_if = "Option::is_none",
                deserialize_with = "optional::<_, 0, DURATION_MS_MAX>"
            )]
            #[schema(minimum = 0, maximum = 2678400000u64)]
            pub retry_after_ms: Option<u64>,
            /// The provider's remaining quota, by the name of a rate limit.
            #[serde(
                default,
                skip_serializing_if = "BTreeMap::is_empty",
                deserialize_with = "object::map"
            )]
            pub observed: BTreeMap<String, Observation>,
        }
    };
}

with_feedback! {
    /// Releases a lease. An empty body keeps its charge.
    ReleaseRequest {} + billed
}

with_feedback! {
    /// Extends a held lease, reports its usage so far, or both.
    ExtendRequest {
        /// New time to live from now, in milliseconds, capped at the resource's `max_ttl_ms`. When
        /// absent, a request with `used`, `outcome` or `observed` keeps the deadline, and any other
        /// request gets the resource's default.
        #[serde(
            default,
            skip_serializing_if = "Option::is_none",
            deserialize_with = "optional::<_, 1, DURATION_MS_MAX>"
        )]
        #[schema(minimum = 1, maximum = 2678400000u64)]
        pub ttl_ms: Option<u64>,
    }
}

with_feedback! {
    /// One release in a batch.
    ReleaseItem {
        /// The lease id.
        pub id: String,
    } + billed
}

impl ReleaseItem {
    /// Builds the batch item that is equivalent to a single release.
    #[must_use]
    pub fn new(id: String, request: ReleaseRequest) -> Self {
        let ReleaseRequest {
            billed,
            counted,
            counted_window_ms,
            unused,
            extended,
            estimated,
            estimated_part,
            spend,
            estimated_spend,
            paid,
            if_waiting,
            used,
            outcome,
            overloaded,
            retry_after_ms,
            observed,
        } = request;
        Self {
            id,
            billed,
            counted,
            counted_window_ms,
            unused,
            extended,
            estimated,
            estimated_part,
            spend,
            estimated_spend,
            paid,
            if_waiting,
            used,
            outcome,
            overloaded,
            retry_after_ms,
            observed,
        }
    }

    /// Splits the item into the lease id and the body of the equivalent single release.
    #[must_use]
    pub fn into_parts(self) -> (String, ReleaseRequest) {
        let Self {
            id,
            billed,
            counted,
            counted_window_ms,
            unused,
            extended,
            estimated,
            estimated_part,
            spend,
            estimated_spend,
            paid,
            if_waiting,
            used,
            outcome,
            overloaded,
            retry_after_ms,
            observed,
        } = self;
        (
            id,
            ReleaseRequest {
                billed,
                counted,
                counted_window_ms,
                unused,
                extended,
                estimated,
                estimated_part,
                spend,
                estimated_spend,
                paid,
                if_waiting,
                used,
                outcome,
                overloaded,
                retry_after_ms,
                observed,
            },
        )
    }
}

impl ExtendRequest {
    /// Splits the request into `ttl_ms` and the fields that it shares with a release.
    #[must_use]
    pub fn into_parts(self) -> (Option<u64>, ReleaseRequest) {
        let Self { ttl_ms, used, outcome, overloaded, retry_after_ms, observed } = self;
        (
            ttl_ms,
            ReleaseRequest {
                used,
                outcome,
                overloaded,
                retry_after_ms,
                observed,
                ..ReleaseRequest::default()
            },
        )
    }
}

/// Pauses a resource: nothing is granted until the pause ends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct PauseRequest {
    /// Length of the pause in milliseconds. When absent, it lasts until the resource is resumed.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "optional::<_, 1, DURATION_MS_MAX>"
    )]
    #[schema(minimum = 1, maximum = 2678400000u64)]
    pub for_ms: Option<u64>,
    /// A note for operators, shown with the pause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The `paused` field that the client last read, or `{}` if there was none. The request fails if the
    /// resource now has another manual pause.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "object::optional")]
    pub if_pause: Option<PauseCondition>,
}

/// Resumes a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ResumeRequest {
    /// The `paused` field that the client last read, or `{}` if there was none. The request fails if the
    /// resource now has another manual pause.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "object::optional")]
    pub if_pause: Option<PauseCondition>,
}

/// A pause as a client has read it. Two manual pauses are the same if their reasons are equal, and both
/// or neither have an end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct PauseCondition {
    /// Any value means that the pause has an end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
    /// The note that was given with the pause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Any value other than `manual` means that there was no manual pause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

/// An active pause.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Pause {
    /// Milliseconds until the pause ends. Absent when it lasts until the resource is resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remaining_ms: Option<u64>,
    /// The note that was given with the pause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// `manual`, or `throttled` when a client reported a provider's 429.
    #[serde(default)]
    pub cause: String,
}
