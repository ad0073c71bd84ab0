//! Templates and their instances.
//!
//! A template is a resource with a reserved name, which grants nothing itself. A change to it is
//! appended to a list of [`TemplateChange`]s and takes effect at once, although no instance is
//! edited. An instance follows the changes that it has missed when it is next used or read: one by
//! one, and each as of its own time, because conversions of usage do not compose. A sweep visits
//! the remaining instances in bounded steps, and then drops the change.

use std::borrow::Cow;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::spec::{Cost, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::calendar::Periods;
use crate::state::resource::{Resource, ResourceRecord};
use crate::state::respec::held_cost;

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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateChange {
    pub(crate) template: ResourceName,
    pub(crate) pattern: NamePattern,
    /// `None` for a deletion.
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
}

impl TemplateChange {
    /// Returns true if the change is to the instance's template, or creates one that takes it over.
    fn concerns(&self, name: &ResourceName, instance: &Instance) -> bool {
        let (own, changed) = (instance.pattern.as_str().len(), self.pattern.as_str().len());
        (changed == own || (changed > own && self.spec.is_some()))
            && name.as_str().starts_with(self.pattern.prefix())
    }

    /// Labels an instance as having followed this change, which has the given number.
    pub(crate) fn label(&self, number: u64, record: &mut ResourceRecord) {
        (record.version, record.effective_index) = (self.version, self.index);
        if let Some(instance) = record.instance_mut() {
            (instance.template, instance.pattern) = (self.template.clone(), self.pattern.clone());
            instance.followed = number;
        }
    }
}

impl State {
    /// The template with the longest `match` for a name.
    pub(crate) fn template_for(&self, name: &str) -> Option<&Resource> {
        self.records.resources.get(self.indexes.templates.longest(name)?.1)
    }

    /// The first template change that a resource has yet to follow, with its number.
    pub(crate) fn missed_change(&self, record: &ResourceRecord) -> Option<(u64, &TemplateChange)> {
        let instance = record.instance().filter(|_| !record.deleted)?;
        let mut later = self.records.template_changes.range(instance.followed + 1..);
        let (number, change) = later.find(|(_, change)| change.concerns(&record.name, instance))?;
        Some((*number, change))
    }

    /// The record of a resource as a command would find it; `None` if it is deleted.
    pub(crate) fn current(&self, id: u64) -> Option<Cow<'_, ResourceRecord>> {
        let mut record = match self.records.resources.get(id) {
            Some(resource) => Cow::Borrowed(&*resource.record),
            None => Cow::Owned(self.records.resources.copy_packed(id)?),
        };
        let enter = |record: &mut Cow<'_, ResourceRecord>, periods: &Periods| {
            let missed = record.missed_periods(periods);
            if !missed.is_empty() {
                record.to_mut().enter_periods(&missed);
            }
        };

        let level = self.level();
        let held = |cost: &Cost| held_cost(&self.live(id).held, &self.records.leases, cost, level);
        while let Some((number, change)) = self.missed_change(&record) {
            enter(&mut record, &change.periods);
            record.to_mut().respec(change.spec.clone()?, change.at, level, &held);
            enter(&mut record, &change.periods);
            change.label(number, record.to_mut());
        }
        enter(&mut record, self.periods());
        (!record.deleted).then_some(record)
    }
}
