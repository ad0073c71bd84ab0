//! Templates. The model applies a template change to all instances at once. When the core evicts an
//! instance, the model only marks it as evicted, and keeps its usage.

use std::collections::BTreeSet;

use super::{LeaseStage, Model};
use crate::steps::TEMPLATES;

impl Model {
    /// Returns the template with the longest prefix that matches a name.
    pub(super) fn template_for(&self, name: &str) -> Option<usize> {
        let matching = TEMPLATES.iter().rev().filter(|(_, prefix)| name.starts_with(prefix));
        matching.filter_map(|(template, _)| self.find(template)).next()
    }

    /// Returns the broader template that takes over the instances when `template` is deleted. There
    /// is none before level 5.
    pub(super) fn fallback_template(&self, template: &str) -> Option<usize> {
        let (_, inner) = TEMPLATES.iter().find(|(name, _)| *name == template && self.level > 4)?;
        let outer = TEMPLATES.iter().rev().filter(|(_, it)| it != inner && inner.starts_with(it));
        outer.filter_map(|(name, _)| self.find(name)).next()
    }

    /// The names of all resources that have ever existed.
    pub fn names(&self) -> BTreeSet<&'static str> {
        self.resources.iter().map(|resource| resource.name).collect()
    }

    /// The instances of a template, in name order.
    pub(super) fn instances(&self, template: usize) -> Vec<usize> {
        let ids = self.names().into_iter().filter_map(|name| self.find(name));
        ids.filter(|id| self.resources[*id].template == Some(template)).collect()
    }

    /// Returns true if a resource has a waiting or a held lease.
    pub fn has_leases(&self, id: usize) -> bool {
        self.leases.iter().any(|lease| {
            let is_live = matches!(lease.stage, LeaseStage::Waiting | LeaseStage::Held);
            is_live && !lease.is_evicted && lease.is_in(id)
        })
    }

    /// Returns the resource `name`. If it is missing or evicted, instantiates it from its template.
    pub fn find_or_instantiate(&mut self, name: &'static str) -> Option<usize> {
        let found = self.find(name);
        if found.is_some_and(|id| !self.resources[id].is_evicted) {
            return found;
        }
        let template = self.template_for(name)?;
        let id = self.create(name, &self.resources[template].spec.clone());
        if found.is_some() {
            self.covered_cases.push("used after its eviction");
            self.resources[id].version = self.resources[template].version;
            self.resources[id].changed_in = self.resources[template].changed_in;
        } else {
            self.adopt_template(id, template);
            self.resources[id].is_changed = false;
        }
        Some(id)
    }

    /// Makes a resource an instance with the present spec of a template.
    pub(super) fn adopt_template(&mut self, id: usize, template: usize) {
        self.respec(id, self.resources[template].spec.clone());
        self.resources[id].version = self.resources[template].version;
        self.resources[id].changed_in = self.resources[template].changed_in;
        self.resources[id].template = Some(template);
    }

    /// Applies a template to all instances that it now matches best.
    pub(super) fn apply_template(&mut self, template: usize) {
        for name in self.names() {
            let Some(id) = self.find(name) else { continue };
            let Some(before) = self.resources[id].template else { continue };
            if self.template_for(name) == Some(template) {
                self.covered_cases.push(if before == template {
                    "converted"
                } else {
                    "taken over"
                });
                self.adopt_template(id, template);
            }
        }
        self.instances(template).into_iter().for_each(|id| self.advance_with_dependents(id));
    }
}
