//! Templates: one resource definition for every name with a prefix.

use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::config::TemplateConfig;
use crate::config::is_default;
use crate::detail::ResourceDetail;
use crate::feedback::Pause;

/// A template, with all defaults filled in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = TemplateView)]
#[non_exhaustive]
pub struct TemplateDetail {
    /// The name of the template, and the definition of its instances.
    #[serde(flatten)]
    #[schema(inline)]
    pub base: ResourceDetail,
    /// The names that the template applies to: a prefix followed by `*`.
    #[serde(rename = "match")]
    pub pattern: String,
    /// Number of instances that exist now. An idle instance is evicted within a minute.
    pub instances: u64,
}

impl Deref for TemplateDetail {
    type Target = ResourceDetail;
    fn deref(&self) -> &ResourceDetail {
        &self.base
    }
}

impl DerefMut for TemplateDetail {
    fn deref_mut(&mut self) -> &mut ResourceDetail {
        &mut self.base
    }
}

/// The fullest and the paused resources of a template: its instances and its overrides.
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
