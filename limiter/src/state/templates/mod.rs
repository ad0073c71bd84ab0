//! Templates and their instances.
//!
//! A template is a resource with a reserved name, which grants nothing itself. The first acquire of
//! `user:ann` creates an *instance* of the template that matches `user:*`, with separate counters.
//!
//! A change to a template is appended to a list of [`TemplateChange`]s and takes effect at once,
//! although no instance is edited. An instance follows the changes that it has missed when it is next
//! used or read: one by one, and each as of its own time, because conversions of usage do not compose.
//! A sweep visits the remaining instances in bounded steps, and then drops the change.
//! [`inherit`] does the same for resources that have fields of their own.
//!
//! # Invariants
//!
//! - An instance that has missed no change has the spec of the longest template that matches it.
//! - An instance is evicted only when no decision could tell it from a new one.

pub(crate) mod check;
pub(crate) mod current;
pub(crate) mod index;
pub(crate) mod inherit;
mod own_fields;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use own_fields::{Above, Edits, FollowerChange, OwnFields};

use crate::caps;
use crate::model::level::{LEVEL_EDITS, LEVEL_FAIRNESS};
use crate::model::name::{NamePattern, ResourceName};
use crate::model::spec::ResourceSpec;
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::calendar::Periods;

/// The part of a resource's record that makes it an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub template: ResourceName,
    pub pattern: NamePattern,
    /// The template changes up to this number need not be followed.
    pub followed: u64,
    /// The earliest time of its eviction.
    pub keep_until: LogTime,
    /// While it is idle: the interval at whose start it is next examined for eviction.
    pub eviction: Option<u64>,
}

/// The start of an interval of [`Instance::eviction`].
pub(crate) fn eviction_time(interval: u64) -> LogTime {
    LogTime(interval.saturating_mul(caps::INSTANCE_EVICTION_US))
}

/// The creation, change or deletion of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateChange {
    pub(crate) template: ResourceName,
    pub(crate) pattern: NamePattern,
    /// `None` for a deletion without an heir.
    pub(crate) spec: Option<Arc<ResourceSpec>>,
    pub(crate) version: u64,
    pub(crate) index: u64,
    pub(crate) at: LogTime,
    /// The periods of the old and new limits at that time.
    pub(crate) periods: Periods,
    /// False during the sweep's first pass, which visits only the instances that are in use.
    pub(crate) sweeps_all: bool,
    /// The last name of the present pass.
    pub(crate) swept: Option<ResourceName>,
    /// For a deletion: the `match` of the enclosing template, to which the instances return.
    /// `template`, `spec` and `version` are then those of that template.
    pub(crate) heir: Option<NamePattern>,
    /// Present if the change is for followers instead of instances. `pattern` then matches all of
    /// them, `spec` is `None`, and `version` is their new one.
    pub(crate) follower_change: Option<Box<FollowerChange>>,
}
stored!(TemplateChange: [template, pattern, spec] version [index, at, periods, sweeps_all, swept] {
    1: heir since LEVEL_FAIRNESS,
    2: follower_change since LEVEL_EDITS,
});
