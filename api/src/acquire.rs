//! Request bodies of an acquire.

use std::collections::BTreeMap;

use ratequeue_limiter::caps::{DURATION_MS_MAX, PRIORITY_DEFAULT, PRIORITY_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::caps::{HOLD_MS_DEFAULT, HOLD_MS_MAX};
use crate::lease::{Load, metadata};
use crate::money;
use crate::number::{bounded, optional};
use crate::object::is_default;

fn default_load() -> Load {
    Load::One(1)
}

fn default_priority() -> u64 {
    u64::from(PRIORITY_DEFAULT)
}

fn default_hold_ms() -> u64 {
    HOLD_MS_DEFAULT
}

/// Declares a request body that ends with the fields of every acquire. `serde(flatten)` cannot
/// share them, because it does not work with `deny_unknown_fields`. `+ hold_ms` adds the field of
/// a request that can be a long poll.
macro_rules! with_acquire_fields {
    ($(#[$meta:meta])* $name:ident { $($fields:tt)* } + hold_ms) => {
        with_acquire_fields! {
            $(#[$meta])* $name {
                $($fields)*
                /// Maximum time that this request stays open while the lease waits, in milliseconds.
                /// Defaults to 20000.
                #[serde(
                    default = "default_hold_ms",
                    deserialize_with = "bounded::<_, 0, HOLD_MS_MAX>"
                )]
                #[schema(minimum = 0, maximum = 30000)]
                pub hold_ms: u64,
            }
        }
    };
    ($(#[$meta:meta])* $name:ident { $($fields:tt)* }) => {
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        $(#[$meta])*
        #[serde(deny_unknown_fields)]
        #[non_exhaustive]
        pub struct $name {
            $($fields)*
            /// The load. Defaults to 1.
            #[serde(default = "default_load")]
            pub load: Load,
            /// Maximum wait in the queue, in milliseconds, capped at the resource's `max_wait_ms`.
            /// Defaults to 0, which does not wait.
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
            /// Time to live once held, in milliseconds, capped at the resource's `max_ttl_ms`.
            /// Defaults to its `default_ttl_ms`.
            #[serde(
                default,
                skip_serializing_if = "Option::is_none",
                deserialize_with = "optional::<_, 1, DURATION_MS_MAX>"
            )]
            #[schema(minimum = 1, maximum = 2678400000u64)]
            pub ttl_ms: Option<u64>,
            /// Strings that are returned with the lease: at most 16 pairs and 1 KiB.
            #[serde(
                default,
                skip_serializing_if = "BTreeMap::is_empty",
                deserialize_with = "metadata"
            )]
            pub metadata: BTreeMap<String, String>,
            /// The tenant, team or kind of traffic that the lease belongs to. Within a priority,
            /// lanes share the resource by weight. Defaults to `default`.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            #[schema(min_length = 1, max_length = 128)]
            pub lane: Option<String>,
            /// The most that the request can use, by dimension. Budgets hold it back from other
            /// requests that have this field, until the lease ends.
            #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "money::billed")]
            pub earmark: Option<BTreeMap<String, u64>>,
            /// The prices that can cover work which the load does not show. A resource with a budget
            /// of money rejects the request unless it has one of them.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub priced_by: Option<Vec<String>>,
            /// Set if another lease pays for the request: the budgets that it has charged. This
            /// lease skips those, and has a spend of 0.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub paid: Option<Vec<String>>,
            /// True if the request should reach the provider during an outage, instead of waiting for
            /// its end. It then ignores the pace, and the pause that overloads have caused.
            #[serde(default, skip_serializing_if = "is_default")]
            pub try_in_outage: bool,
        }
    };
}

with_acquire_fields! {
    /// Requests a lease. An empty body requests a load of 1 without waiting.
    AcquireRequest {} + hold_ms
}

with_acquire_fields! {
    /// Requests one lease from whichever of several resources can grant it first.
    PoolRequest {
        /// 2 to 16 resources with the same placement, in order of preference.
        #[schema(min_items = 2, max_items = 16)]
        pub any_of: Vec<String>,
    } + hold_ms
}

with_acquire_fields! {
    /// One acquire in a batch. An item that has to wait is returned with its queue position.
    AcquireItem {
        /// The resource to acquire from. Required unless `any_of` is given.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub resource: Option<String>,
        /// In place of `resource`: 2 to 16 resources with the same placement, in order of
        /// preference.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(min_items = 2, max_items = 16)]
        pub any_of: Option<Vec<String>>,
        /// The item's idempotency key. Defaults to the key of the batch followed by `#n`, where `n`
        /// is the index of the item.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub key: Option<String>,
    }
}

impl Default for AcquireRequest {
    fn default() -> Self {
        Self {
            hold_ms: default_hold_ms(),
            load: default_load(),
            wait_ms: 0,
            priority: default_priority(),
            ttl_ms: None,
            metadata: BTreeMap::new(),
            lane: None,
            earmark: None,
            priced_by: None,
            paid: None,
            try_in_outage: false,
        }
    }
}

impl PoolRequest {
    /// Builds a request for these resources.
    #[must_use]
    pub fn new(any_of: Vec<String>, request: AcquireRequest) -> Self {
        let AcquireRequest {
            hold_ms,
            load,
            wait_ms,
            priority,
            ttl_ms,
            metadata,
            lane,
            earmark,
            priced_by,
            paid,
            try_in_outage,
        } = request;
        Self {
            any_of,
            hold_ms,
            load,
            wait_ms,
            priority,
            ttl_ms,
            metadata,
            lane,
            earmark,
            priced_by,
            paid,
            try_in_outage,
        }
    }

    /// Splits the request into its resources and the fields of an ordinary acquire.
    #[must_use]
    pub fn into_parts(self) -> (Vec<String>, AcquireRequest) {
        let Self {
            any_of,
            hold_ms,
            load,
            wait_ms,
            priority,
            ttl_ms,
            metadata,
            lane,
            earmark,
            priced_by,
            paid,
            try_in_outage,
        } = self;
        (
            any_of,
            AcquireRequest {
                hold_ms,
                load,
                wait_ms,
                priority,
                ttl_ms,
                metadata,
                lane,
                earmark,
                priced_by,
                paid,
                try_in_outage,
            },
        )
    }
}

impl AcquireItem {
    /// Builds the batch item for an acquire of one resource, or of any one of several.
    #[must_use]
    pub fn new(resources: &[String], key: &str, request: AcquireRequest) -> Self {
        let AcquireRequest {
            hold_ms: _,
            load,
            wait_ms,
            priority,
            ttl_ms,
            metadata,
            lane,
            earmark,
            priced_by,
            paid,
            try_in_outage,
        } = request;
        let (resource, any_of) = match resources {
            [resource] => (Some(resource.clone()), None),
            pool => (None, Some(pool.to_vec())),
        };
        let key = Some(key.to_owned());
        Self {
            resource,
            any_of,
            key,
            load,
            wait_ms,
            priority,
            ttl_ms,
            metadata,
            lane,
            earmark,
            priced_by,
            paid,
            try_in_outage,
        }
    }

    /// Returns the body of the equivalent single acquire.
    #[must_use]
    pub fn into_request(self) -> AcquireRequest {
        let Self {
            load,
            wait_ms,
            priority,
            ttl_ms,
            metadata,
            lane,
            earmark,
            priced_by,
            paid,
            try_in_outage,
            ..
        } = self;
        AcquireRequest {
            hold_ms: 0,
            load,
            wait_ms,
            priority,
            ttl_ms,
            metadata,
            lane,
            earmark,
            priced_by,
            paid,
            try_in_outage,
        }
    }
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

/// The value of the [header](crate::header::CANCEL) that cancels an acquire by its idempotency key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cancel {
    /// No work began, and the key is not used again. Its lease costs nothing, and a late original gets
    /// none.
    Unused,
    /// Another worker may use the key. Its lease is returned for a release, and the key stays free if it has none.
    Shared,
}

impl Cancel {
    /// Every value.
    pub const ALL: [Self; 2] = [Self::Unused, Self::Shared];

    /// Returns the text of the header.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unused => "unused",
            Self::Shared => "shared",
        }
    }
}
