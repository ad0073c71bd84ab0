//! Response bodies with every field of this version.
//!
//! Each type is a superset of an earlier type that cannot gain fields. Where it wraps that type, it
//! also dereferences to it. Enum values that a newer server may extend are kept as strings.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::config::is_default;
use crate::feedback::Pause;
use crate::lane::{LaneDetail, LaneStats};
use crate::lease::{Lease, Released};
use crate::lenient;
use crate::queue::{QueueDetail, with_fail_fast};
use crate::quota::{self, LimitStatus};
use crate::resource::{LeaseTimes, Queue};
use crate::series::ResourceSeries;
use crate::usage::LaneLimits;
use crate::watch::{LimitStats, Percentiles, QueueHead, Throughput};

/// Declares a struct that adds optional fields to the JSON object of `$base`.
macro_rules! extends {
    (
        $(#[$meta:meta])* $name:ident: $base:ident {
            $($(#[$field_meta:meta])* pub $field:ident: ($($kind:tt)+),)*
        }
    ) => {
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
        $(#[$meta])*
        #[schema(as = $base)]
        #[non_exhaustive]
        pub struct $name {
            /// The fields that version 0.1 also has.
            #[serde(flatten)]
            #[schema(inline)]
            pub base: $base,
            $($(#[$field_meta])* #[serde(default)] pub $field: $($kind)+,)*
        }

        impl From<$base> for $name {
            fn from(base: $base) -> Self {
                Self { base, $($field: Default::default()),* }
            }
        }

        impl Deref for $name {
            type Target = $base;
            fn deref(&self) -> &$base {
                &self.base
            }
        }

        impl DerefMut for $name {
            fn deref_mut(&mut self) -> &mut $base {
                &mut self.base
            }
        }
    };
}

extends! {
    /// A lease. Its state determines which fields are present.
    #[derive(Eq)]
    LeaseDetail: Lease {
        /// Held: milliseconds since the grant, which is when the rate limits were charged.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub granted_ago_ms: (Option<u64>),
        /// Waiting: the lease was granted and keeps its concurrency slots, but its grant was not
        /// delivered in time, so it waits to be charged against the rate limits again. A list shows
        /// it as held.
        #[serde(skip_serializing_if = "is_default")]
        pub deferred: (bool),
        /// Waiting, in a list: the queue skips this lease while its client is disconnected.
        #[serde(skip_serializing_if = "is_default")]
        pub skipped: (bool),
        /// Waiting or deferred, in a list: the causes of the wait, named like `violated` in an error.
        /// `queue:reserved` means that other lanes reserve what is left of a limit.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub blocked_by: (Vec<String>),
        /// The lane, unless it is `default`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub lane: (Option<String>),
        /// Waiting, for a pool: the resources in whose queues the lease waits.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub any_of: (Vec<String>),
        /// The lease was granted from a node's memory. Do not fence with its token.
        #[serde(skip_serializing_if = "is_default")]
        pub fast: (bool),
        /// Held: the charges by budget and limit.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub budgets: (BTreeMap<String, BTreeMap<String, u64>>),
        /// Held: the shadow budgets that would have rejected the request.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub over_budget: (Vec<String>),
        /// Held: the spend charged so far, in millionths. Present if the resource had prices at the
        /// grant.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub spend: (Option<u64>),
        /// Likely mistakes in the request, such as a dimension that no limit counts.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub warnings: (Vec<String>),
        /// Held, in a batch: the `RateLimit` header that the item would have had alone.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub ratelimit: (Option<String>),
    }
}

impl LeaseDetail {
    /// Returns the quota that remained after the grant, if the client's acquire returned this lease.
    /// A key is the name of a limit, `lane:LIMIT` for a ceiling, or `budget:NAME:LIMIT`.
    #[must_use]
    pub fn limits(&self) -> BTreeMap<String, LimitStatus> {
        quota::parse(self.ratelimit.as_deref())
    }
}

extends! {
    /// The response to a release.
    #[derive(Eq)]
    ReleasedDetail: Released {
        /// The final spend in millionths. Present if the resource had prices at the grant.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub spend: (Option<u64>),
        /// Likely mistakes in the request, such as a dimension that no limit counts.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub warnings: (Vec<String>),
    }
}

extends! {
    /// The usage of one limit.
    LimitStatsDetail: LimitStats {
        /// Units used in the last window, or held. Unlike `used`, it includes what has drained from a
        /// token bucket, as far as this node has seen it. Absent before version 0.3.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub quota_used: (Option<u64>),
        /// `quota_used` divided by the pace, or else by the quota.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub quota_utilization: (Option<f64>),
        /// Units that blocks of fast grants have reserved. They are neither `used` nor `remaining`.
        pub reserved: (u64),
        /// The quota is open: the adaptive resource treats it as unknown.
        #[serde(skip_serializing_if = "is_default")]
        pub open: (bool),
        /// The limit counts `spend` and is named `spend_per_...`: its units are millionths.
        #[serde(skip_serializing_if = "is_default")]
        pub counts_spend: (bool),
        /// The units per window that an adaptive resource admits now, before its headroom. Absent
        /// at the quota, and while an open quota is still unknown.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub pace: (Option<u64>),
        /// The reason for `pace`: `provider_limit`, `throttled` or `starting`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub pace_cause: (Option<String>),
        /// The last `limit` that a client reported from the provider.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub provider_limit: (Option<u64>),
        /// Units that an observed `remaining` has debited, and that a resume would clear.
        #[serde(skip_serializing_if = "is_default")]
        pub debited: (u64),
        /// Present if `provider_limit` differs from the quota by more than 10 %. It includes the
        /// command that corrects the quota. Also present if the limit is too small for fast grants,
        /// or if its pace keeps rising without any feedback.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub warning: (Option<String>),
    }
}

impl LimitStatsDetail {
    /// Returns the units used in the last window, and the pace or else the quota. From a server
    /// before version 0.3, it returns `used` and `capacity`.
    #[must_use]
    pub fn quota_use(&self) -> (u64, u64) {
        let quota = self.pace.unwrap_or(self.quota);
        self.quota_used.map_or((self.used, self.capacity), |used| (used, quota))
    }
}

extends! {
    /// Rates per second.
    #[derive(Copy, Default)]
    ThroughputDetail: Throughput {
        /// Fast grants. `granted_per_s` includes them.
        pub fast_per_s: (f64),
    }
}

/// The current state of a resource and its activity in the last 10 s.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = ResourceStats)]
#[non_exhaustive]
pub struct StatsDetail {
    /// Leases in the queue.
    pub queue_depth: u64,
    /// Their total load.
    pub queue_load: u64,
    /// The wait of the oldest waiter so far, in milliseconds.
    pub oldest_wait_ms: u64,
    /// Leases held.
    pub held: u64,
    /// Usage by limit name.
    pub limits: BTreeMap<String, LimitStatsDetail>,
    /// The first waiter, or `null` if the queue is empty.
    #[serde(default)]
    pub head: Option<QueueHead>,
    /// The lane of `head`, unless it is `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head_lane: Option<String>,
    /// `head` is a deferred lease, which goes before the queue.
    #[serde(default, skip_serializing_if = "is_default")]
    pub head_deferred: bool,
    /// Late grants that wait to be charged again. They are included in `held`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub deferred: u64,
    /// Rates over the last 10 s.
    pub throughput: ThroughputDetail,
    /// Waits of the leases granted in the last 10 s, in milliseconds, or `null` if there were none.
    pub wait_ms: Option<Percentiles>,
    /// The active pause, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// Waiters that are skipped while their clients are disconnected. They count against
    /// `max_waiting` but are not included in `queue_depth`.
    #[serde(default)]
    pub skipped: u64,
    /// Blocks that nodes hold for fast grants.
    #[serde(default)]
    pub blocks: u64,
    /// Totals for the last 10 s.
    #[serde(default)]
    pub recent: RecentCounts,
    /// The configured lanes and the busiest others. Absent if the resource uses no lanes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lanes: BTreeMap<String, LaneStats>,
    /// The usage of the ceilings and reserves of those lanes that have any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lane_limits: BTreeMap<String, LaneLimits>,
    /// Milliseconds until each fixed window resets, by limit name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub resets_in_ms: BTreeMap<String, u64>,
}

extends! {
    /// The time series of a resource. A bucket without data is `null`.
    #[derive(Default)]
    ResourceSeriesDetail: ResourceSeries {
        /// Waiters that timed out in each bucket. `rejected` includes them.
        pub timed_out: (Vec<Option<u32>>),
        /// Requests to other resources that this one rejected as their budget, in each bucket. They
        /// count in `rejected` of the requested resource.
        pub rejected_as_budget: (Vec<Option<u32>>),
        /// Provider 429s that clients reported in each bucket.
        pub throttled: (Vec<Option<u32>>),
        /// Requests in each bucket whose `load` or `used` map matched no limit.
        pub usage_warnings: (Vec<Option<u32>>),
        /// Total load of the leases that were released or expired in each bucket.
        pub load_reserved: (Vec<Option<u64>>),
        /// Total usage of the same leases. A lease that reported none counts with its load.
        pub load_used: (Vec<Option<u64>>),
        /// For each limit, its peak `quota_utilization` in each bucket, rounded up to thousandths.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub quota_utilization: (BTreeMap<String, Vec<Option<f64>>>),
        /// For each limit, its peak `quota_used` in each bucket. Only for a resource that was requested
        /// by name.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub quota_used: (BTreeMap<String, Vec<Option<u64>>>),
        /// The seconds of each bucket that the node has recorded, and that its counts cover. Absent if
        /// the buckets are 1 s long.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub recorded_s: (Vec<Option<u32>>),
        /// Waiters of the newest bucket that also wait for an earlier resource of their pool.
        /// Subtract them from a sum of queue depths to count each request once, as `total` does.
        #[serde(skip_serializing_if = "is_default")]
        pub queue_duplicates: (u64),
        /// The pause that is active now, if any.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub paused: (Option<Pause>),
    }
}

/// Totals for the last 10 s.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct RecentCounts {
    /// Waiters that timed out.
    pub timed_out: u64,
    /// Provider 429s that clients reported.
    pub throttled: u64,
    /// Requests whose `load` or `used` map matched no limit.
    pub usage_warnings: u64,
    /// Total load of the leases that were released or expired.
    pub load_reserved: u64,
    /// Total usage of the same leases. A lease that reported none counts with its load.
    pub load_used: u64,
}

/// Time series over one range. Every series has the same number of buckets, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = StatsSeries)]
#[non_exhaustive]
pub struct SeriesDetail {
    /// Length of a bucket in milliseconds.
    pub step_ms: u64,
    /// End of the last bucket in Unix milliseconds, based on the node's clock at its start. In a
    /// range of a day or more, that bucket is incomplete and ends in the future.
    pub end_ms: u64,
    /// End of the last sampled second in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sampled_ms: Option<u64>,
    /// Start of the node's history in Unix milliseconds. Earlier buckets are `null`.
    pub since_ms: u64,
    /// The node's applied log index for each group.
    pub index: BTreeMap<String, u64>,
    /// Series by resource name.
    pub resources: BTreeMap<String, ResourceSeriesDetail>,
    /// The sum over all resources of these groups. `queue_depth` and `held` cover only the
    /// resources that have their own series.
    pub total: ResourceSeriesDetail,
    /// The first waiter of each resource that was requested by name and has one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub heads: BTreeMap<String, QueueHead>,
}

with_fail_fast! {
    /// A resource, with all defaults filled in.
    #[schema(as = ResourceView)]
    ResourceDetail {
        /// The resource name.
        pub name: String,
        /// The region that owns the resource, or `global`.
        pub placement: String,
        /// Limits by name.
        #[schema(value_type = BTreeMap<String, crate::config::LimitConfig>)]
        pub limits: BTreeMap<String, LimitDetail>,
        /// Queue settings.
        #[schema(value_type = QueueDetail)]
        pub queue: Queue,
        /// `queue.fail_fast`.
        #[serde(skip)]
        pub fail_fast: bool,
        /// Lease settings.
        #[serde(deserialize_with = "lenient::object")]
        pub lease: LeaseTimes,
        /// Settings for feedback from the provider. Absent in responses of version 0.1.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub feedback: Option<FeedbackSettings>,
        /// Lane settings by lane name or prefix, if there are any.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        #[schema(value_type = BTreeMap<String, crate::lane::LaneConfig>)]
        pub lanes: BTreeMap<String, LaneDetail>,
        /// The way in which leases are granted. Absent in responses of version 0.1.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<crate::config::Grants>)]
        pub grants: Option<String>,
        /// The budgets that are charged together with each grant, if there are any.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub budgets: Vec<String>,
        /// The budgets that are charged but never reject a request, if there are any.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub shadow_budgets: Vec<String>,
        /// Prices per million units, in millionths of a currency, if there are any.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        pub prices: BTreeMap<String, u64>,
        /// Days for which daily usage is kept. Absent when 0.
        #[serde(default, skip_serializing_if = "is_default")]
        pub usage_days: u64,
        /// Regional resources may use this global budget. Absent when false.
        #[serde(default, skip_serializing_if = "is_default")]
        pub regional_copies: bool,
        /// The name of the template, if the resource is an instance of one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub template: Option<String>,
        /// The active pause, if any.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub paused: Option<Pause>,
        /// Starts at 1 and increases with every change of the definition.
        pub version: u64,
        /// The log index at which this version took effect.
        pub effective_index: u64,
        /// Likely mistakes in the request, such as a limit named `rpm` without a `cost`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub warnings: Vec<String>,
    }
    Queue => QueueDetail,
    unchanged: name, placement, limits, lease, feedback, lanes, grants, budgets, shadow_budgets,
        prices, usage_days, regional_copies, template, paused, version, effective_index, warnings
}

/// A limit in a response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are those of LimitConfig")]
pub struct LimitDetail {
    pub kind: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub algorithm: Option<String>,
    pub quota: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cost: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub true_up: Option<String>,
    // Omitted at its default, because clients of version 0.1 reject unknown fields in a limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overdraft: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
}

/// The feedback settings in effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct FeedbackSettings {
    /// Longest pause that a `throttled` report can cause, in milliseconds.
    pub max_pause_ms: u64,
    /// Percentage of a limit's quota that is kept free below an observed `remaining`.
    pub headroom_percent: u64,
    /// True if the pace of each rate limit follows the provider. Absent when false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub adaptive: bool,
}

/// An event, identified by its position in the log of its group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Event)]
#[non_exhaustive]
pub struct EventDetail {
    /// The kind of event.
    #[schema(value_type = crate::event::EventType)]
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
