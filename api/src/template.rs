//! Templates: one resource definition for every name with a prefix.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::config::TemplateConfig;
use crate::feedback::Pause;
use crate::object::is_default;
use crate::view::ResourceView;

/// A template, with all defaults filled in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TemplateView {
    /// The name of the template, and the definition of its instances.
    #[serde(flatten)]
    #[schema(inline)]
    pub base: ResourceView,
    /// The names that the template applies to: a prefix followed by `*`. Absent for a plan.
    #[serde(rename = "match", default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// Number of instances that exist now, and of resources that have the template as their plan.
    /// An idle instance is evicted within a minute.
    pub instances: u64,
}

impl Deref for TemplateView {
    type Target = ResourceView;
    fn deref(&self) -> &ResourceView {
        &self.base
    }
}

impl DerefMut for TemplateView {
    fn deref_mut(&mut self) -> &mut ResourceView {
        &mut self.base
    }
}

/// One page of the fullest and the paused resources of a template: its instances and its overrides.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TemplateStats {
    /// Number of instances and overrides that were examined.
    pub scanned: u64,
    /// Number of those that have used 80 % of a limit whose window is a day or longer.
    pub nearly_exhausted: u64,
    /// Number of those that are paused.
    pub paused_count: u64,
    /// Milliseconds since the scan ended.
    pub age_ms: u64,
    /// The nearly exhausted ones, and then the others that have any usage, each by `utilization`.
    pub fullest: Vec<InstanceStats>,
    /// The paused ones: manual pauses first, and then by name.
    pub paused: Vec<InstanceStats>,
    /// The `cursor` for the next page of both lists, or `null` on the last page. If the scan cannot
    /// serve that page, the further pages list everything by name, and so repeat some entries.
    pub next_cursor: Option<String>,
}

/// An instance or override of a template, and the usage of its fullest limit.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct InstanceStats {
    /// The resource name.
    pub name: String,
    /// The resource has its own definition. Absent when false.
    #[serde(rename = "override", default, skip_serializing_if = "is_default")]
    pub is_override: bool,
    /// The name of the limit.
    pub limit: String,
    /// Units in use, rounded up.
    pub used: u64,
    /// The burst of a token bucket, otherwise the quota, scaled to the pace.
    pub capacity: u64,
    /// Units free, rounded down.
    pub remaining: u64,
    /// `used` divided by `capacity`. Above 1 while the limit is in debt.
    pub utilization: f64,
    /// The quota is open and has no pace yet, so the capacity is unknown. Absent when false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub open: bool,
    /// The limit counts `spend` and is named `spend_per_...`: its units are millionths.
    #[serde(default, skip_serializing_if = "is_default")]
    pub counts_spend: bool,
    /// Milliseconds until the limit resets, if it is a fixed window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resets_in_ms: Option<u64>,
    /// The active pause, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<Pause>,
}
