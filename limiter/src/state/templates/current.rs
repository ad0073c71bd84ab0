//! Finds the template changes that an instance or follower has missed, and applies them to a copy for reads.

use std::borrow::Cow;

use crate::model::ids::ResourceId;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::spec::Cost;
use crate::state::State;
use crate::state::calendar::Periods;
use crate::state::resource::{Resource, ResourceRecord};
use crate::state::respec::held_cost;
use crate::state::templates::{Instance, TemplateChange};

impl TemplateChange {
    /// Returns true if the change is to the instance's template, or creates one that takes it over.
    fn concerns(&self, name: &ResourceName, instance: &Instance) -> bool {
        let (own, changed) = (instance.pattern.as_str().len(), self.pattern.as_str().len());
        self.follower_change.is_none()
            && (changed == own || (changed > own && self.spec.is_some() && self.heir.is_none()))
            && name.as_str().starts_with(self.pattern.prefix())
    }

    /// Labels an instance as having followed this change, which has the given number.
    pub(crate) fn label(&self, number: u64, record: &mut ResourceRecord) {
        (record.version, record.effective_index) = (self.version, self.index);
        if let Some(instance) = record.instance_mut() {
            let pattern = self.heir.as_ref().unwrap_or(&self.pattern);
            (instance.template, instance.pattern) = (self.template.clone(), pattern.clone());
            instance.followed = number;
        }
    }
}

impl State {
    /// The template with the longest `match` for a name.
    pub(crate) fn template_for(&self, name: &str) -> Option<&Resource> {
        self.records.resources.get(self.indexes.templates.longest(name)?.1)
    }

    /// The template that takes over the instances when the one with this `match` is deleted.
    pub(crate) fn heir_of(&self, pattern: &NamePattern) -> Option<&Resource> {
        let (last, _) = pattern.prefix().char_indices().next_back()?;
        self.template_for(pattern.prefix().get(..last)?)
            .filter(|_| self.level().returns_instances())
    }

    /// The template that applies in the absence of a resource or of another template.
    pub(crate) fn template_above(
        &self,
        name: &ResourceName,
        pattern: Option<&NamePattern>,
    ) -> Option<&Resource> {
        pattern.map_or_else(|| self.template_for(name.as_str()), |pattern| self.heir_of(pattern))
    }

    /// The first template change that a resource has yet to follow, with its number.
    pub(crate) fn missed_change(&self, record: &ResourceRecord) -> Option<(u64, &TemplateChange)> {
        let own = record.own().filter(|_| !record.name.is_template());
        let followed = record.instance().map(|it| it.followed).or(own.map(|it| it.followed));
        let followed = followed.filter(|_| !record.deleted)?;
        let concerns = |change: &TemplateChange| match record.instance() {
            Some(instance) => change.concerns(&record.name, instance),
            None => own.is_some_and(|own| record.must_follow(own, change)),
        };
        let mut later = self.records.template_changes.range(followed + 1..);
        let (number, change) = later.find(|(_, change)| concerns(change))?;
        Some((*number, change))
    }

    /// The record of a resource as a command would find it; `None` if it is deleted.
    pub(crate) fn current(&self, id: ResourceId) -> Option<Cow<'_, ResourceRecord>> {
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
            let followed = self.apply_follower_change(&record, number, change);
            let spec = match &followed {
                Some(followed) => followed.spec.clone(),
                None => Some(change.spec.clone()?),
            };
            if let Some(spec) = spec {
                record.to_mut().respec(spec, change.at, level, &held);
                enter(&mut record, &change.periods);
            }
            match followed {
                Some(followed) => followed.label(change, record.to_mut()),
                None => change.label(number, record.to_mut()),
            }
        }
        enter(&mut record, self.periods());
        (!record.deleted).then_some(record)
    }
}
