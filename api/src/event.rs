//! The messages of an event stream.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::feedback::Pause;
use crate::object::is_default;

/// Declares the enum of event kinds with their wire names.
macro_rules! kinds {
    ($(#[$meta:meta])* $kind:ident { $($(#[$doc:meta])* $variant:ident => $name:tt;)* }) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
        $(#[$meta])*
        pub enum $kind {
            $($(#[$doc])* #[serde(rename = $name)] $variant,)*
        }

        impl $kind {
            /// Every kind.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the name that the API uses.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }
        }

        impl FromStr for $kind {
            type Err = UnknownKind;
            fn from_str(text: &str) -> Result<Self, UnknownKind> {
                match text {
                    $($name => Ok(Self::$variant),)*
                    _ => Err(UnknownKind { found: text.to_owned(), known: &[$($name),*] }),
                }
            }
        }

        impl fmt::Display for $kind {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }
    };
}

// Append new kinds at the end: nodes exchange a kind as its index.
kinds! {
    /// The kind of an event.
    #[non_exhaustive]
    EventKind {
        /// A lease joined the queue.
        Queued => "queued";
        /// A lease was granted.
        Granted => "granted";
        /// A held lease was released.
        Released => "released";
        /// A held lease reached its deadline.
        Expired => "expired";
        /// A grant was never delivered to its client.
        Lapsed => "lapsed";
        /// A waiting lease was cancelled.
        Cancelled => "cancelled";
        /// A waiting lease was not granted within its `wait_ms`.
        TimedOut => "timed_out";
        /// An acquire was rejected, or the server ended a waiting lease.
        Rejected => "rejected";
        /// The definition of the resource changed.
        LimitChanged => "limit_changed";
        /// The resource was deleted.
        Deleted => "deleted";
        /// A group elected a new leader.
        LeaderChanged => "leader_changed";
        /// The resource was paused, or its pause changed.
        Paused => "paused";
        /// The pause ended.
        Resumed => "resumed";
        /// A client reported a provider's 429.
        Throttled => "throttled";
        /// A `load` or `used` map matched no limit.
        UsageWarning => "usage_warning";
        /// The pace of a limit of an adaptive resource changed.
        Paced => "paced";
        /// An administrator set the usage of a limit, or of a lane's ceiling.
        UsageSet => "usage_set";
    }
}

/// The error for a string that names no event kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown event kind {found:?}: it must be one of {}", known.join(", "))]
pub struct UnknownKind {
    found: String,
    known: &'static [&'static str],
}

/// An event, identified by its position in the log of its group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct Event {
    /// The kind of event.
    #[schema(value_type = EventKind)]
    pub kind: String,
    /// The group whose log contains the event.
    pub group: String,
    /// The log entry that caused the event.
    pub log_index: u64,
    /// Its position among the events of that entry, from 1.
    pub ordinal: u32,
    /// Approximate time in Unix milliseconds, by the clock of the reporting node.
    pub at_ms: u64,
    /// The resource. Absent for `leader_changed` and for an event about a template.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// `limit_changed` and `deleted`: the template, if the event is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// The lease id, for an event about a lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The load of the lease or acquire, summed over its dimensions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<u64>,
    /// `released` and `expired`: the reported usage, summed over its dimensions. `usage_set`: the
    /// new usage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used: Option<u64>,
    /// `released` and `expired`: the usage by dimension.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dimensions: BTreeMap<String, u64>,
    /// `released` and `expired`: the spend in millionths, if the lease had prices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spend: Option<u64>,
    /// The priority of the lease or acquire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// The lane of the lease or acquire, unless it is `default`. `usage_set`: the lane whose ceiling
    /// was set, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane: Option<String>,
    /// `granted`: the fencing token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fencing_token: Option<u64>,
    /// `granted`: milliseconds spent in the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waited_ms: Option<u64>,
    /// `granted`: a node granted the lease from a block. The event follows the grant.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fast: bool,
    /// `rejected`: the error code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<crate::ErrorCode>)]
    pub reason: Option<String>,
    /// `rejected`: the budget that caused the rejection, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<String>,
    /// `paused`: the pause that is now in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// `paced` and `usage_set`: the name of the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<String>,
    /// `paced`: the new pace. Absent if the limit is back at its quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pace: Option<u64>,
    /// `paced`: the reason for `pace`, as in `pace_cause` of the statistics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// `limit_changed`: the new version of the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// `leader_changed`: the new leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<u64>,
    /// `leader_changed`: the new term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Waiting leases after the event. Absent once the resource is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_depth: Option<u64>,
    /// Those among them that also wait for an earlier resource of their pool.
    #[serde(default, skip_serializing_if = "is_default")]
    pub queue_duplicates: u64,
    /// Held leases after the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<u64>,
}

/// The first message of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventsReady {
    /// For each group, the log index after which its events follow.
    pub at: BTreeMap<String, u64>,
}

/// Reports that the requested position is no longer retained. The stream continues after the gap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventsGap {
    /// The group.
    pub group: String,
    /// The first log index whose events follow.
    pub first_index: u64,
}

/// Reports that the client read too slowly. The stream ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventsLagged {
    /// The group whose events were missed.
    pub group: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_kinds_round_trip() {
        for kind in EventKind::ALL {
            assert_eq!(kind.as_str().parse(), Ok(*kind));
            assert_eq!(serde_json::to_value(kind).ok(), Some(kind.as_str().into()));
        }
        let unknown = "grant".parse::<EventKind>().map_err(|error| error.to_string());
        assert!(unknown.is_err_and(|text| text.contains("\"grant\"") && text.contains("granted")));
    }
}
