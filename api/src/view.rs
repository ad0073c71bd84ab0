//! A resource as the server returns it. Enum values that a newer server may extend are strings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::feedback::Pause;
use crate::lane::LaneView;
use crate::lenient;
use crate::object::is_default;
use crate::resource::{LeaseTimes, Queue};

/// A resource, with all defaults filled in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ResourceView {
    /// The resource name.
    pub name: String,
    /// The region that owns the resource, or `global`.
    pub placement: String,
    /// Limits by name.
    #[schema(value_type = BTreeMap<String, crate::config::Limit>)]
    pub limits: BTreeMap<String, LimitView>,
    /// Queue settings.
    pub queue: Queue,
    /// Lease settings.
    #[serde(deserialize_with = "lenient::object")]
    pub lease: LeaseTimes,
    /// Settings for feedback from the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feedback: Option<FeedbackSettings>,
    /// Lane settings by lane name or prefix.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, crate::lane::LaneConfig>)]
    pub lanes: BTreeMap<String, LaneView>,
    /// The way in which leases are granted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<crate::config::Grants>)]
    pub grants: Option<String>,
    /// The budgets that are charged together with each grant.
    #[serde(default)]
    pub budgets: Vec<String>,
    /// The budgets that are charged but never reject a request.
    #[serde(default)]
    pub shadow_budgets: Vec<String>,
    /// Prices per million units, in millionths of a currency.
    #[serde(default)]
    pub prices: BTreeMap<String, u64>,
    /// Days for which daily usage is kept.
    #[serde(default)]
    pub usage_days: u64,
    /// Regional resources may use this global budget.
    #[serde(default)]
    pub regional_copies: bool,
    /// True if no one has set `queue.max_wait_ms`, so that it applies only to requests without a
    /// timeout. Absent when false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub uncapped_waits: bool,
    /// The paths of the name's own fields, such as `limits.rpm.quota`. The other
    /// fields follow its plan or template, or have their defaults.
    #[serde(default)]
    pub own: Vec<String>,
    /// Lets a put of this response tell whether it has been edited.
    #[serde(default)]
    pub checksum: String,
    /// The template that the resource follows as its plan, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
    /// The template with the longest matching prefix, if this is a definition that follows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<String>,
    /// The name of the template, if the resource is an instance of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
    /// The active pause, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
    /// Increases with every change of the definition, and is never reused for another one.
    pub version: u64,
    /// The log index at which this version took effect.
    pub effective_index: u64,
    /// Likely mistakes in the request, such as a limit named `rpm` without a `cost`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A limit in a response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are those of Limit")]
pub struct LimitView {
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

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn fail_fast_is_inside_the_queue_and_absent_when_false() {
        let mut resource = ResourceView::default();
        assert!(!json!(resource).to_string().contains("fail_fast"));
        resource.queue.fail_fast = true;
        let body = json!(resource);
        assert_eq!(body["queue"]["fail_fast"], true);
        assert_eq!(from_value::<ResourceView>(body).unwrap(), resource);
    }
}
