//! Definitions that follow templates.
//!
//! From level 10, a resource or template stores its [`OwnFields`] beside its spec. The spec is those
//! fields, over its plan, over the template with the longest matching prefix, which in turn lies over
//! the templates that enclose it. Admission reads only the spec.
//!
//! An edit of a template updates the templates under it at once. A *follower*, which is any other
//! resource with own fields, catches up like an instance: through a [`TemplateChange`], when it is
//! next used or read. It must then see its templates as they were at that change. So each change
//! keeps the template's *previous* definition, and the last one is the template itself.
//!
//! # Invariants
//!
//! - A follower that has missed no change has the spec that its layers give.
//! - No two definitions of one name have the same version. A template, and any name under one, takes
//!   its versions from one counter of the group, because an instance shows its template's version.

use std::sync::Arc;

use crate::model::definition::Definition;
use crate::model::name::ResourceName;
use crate::model::spec::ResourceSpec;
use crate::state::State;
use crate::state::resource::ResourceRecord;
use crate::state::templates::{Above, OwnFields, TemplateChange};

impl ResourceRecord {
    pub(crate) fn as_above(&self) -> Option<Above> {
        Some((self.name.clone(), self.pattern()?.clone()))
    }

    /// The own fields. An instance has none, and a definition from below level 10 has all.
    pub(crate) fn definition(&self) -> Arc<Definition> {
        match self.own() {
            Some(own) => own.definition.clone(),
            None if self.instance().is_some() => Arc::default(),
            None => Arc::new(Definition::from(&*self.spec)),
        }
    }

    /// Returns true if a follower has yet to follow this change, given that it is a later one.
    pub(crate) fn must_follow(&self, own: &OwnFields, change: &TemplateChange) -> bool {
        let Some(follower_change) = &change.follower_change else { return false };
        own.plan.as_ref() == Some(&change.template)
            || follower_change
                .pattern
                .as_ref()
                .is_some_and(|it| own.yields_to(self.name.as_str(), it))
    }
}

/// A follower after a template change.
#[derive(Debug)]
pub(crate) struct Followed {
    pub own: OwnFields,
    /// The new spec, if it differs.
    pub spec: Option<Arc<ResourceSpec>>,
    /// True if the follower takes the version of the change.
    pub has_changed: bool,
}

impl State {
    pub(crate) fn template_named(&self, name: &ResourceName) -> Option<&ResourceRecord> {
        Some(&self.records.resources.get(self.find_resource(name)?)?.record)
    }

    /// The number of resources that follow a template as their plan.
    #[must_use]
    pub fn members(&self, plan: &ResourceName) -> u64 {
        self.indexes.own.members.get(plan).copied().unwrap_or(0)
    }

    /// The present definition of a template, with all that it inherits. O(enclosing templates).
    pub(crate) fn full_definition(&self, template: &ResourceName) -> Arc<Definition> {
        let above =
            |record: &&ResourceRecord| self.template_named(&record.own()?.above.as_ref()?.0);
        let chain: Vec<_> = std::iter::successors(self.template_named(template), above).collect();
        let layers = chain.iter().rev().map(|record| record.definition());
        layers.reduce(|below, top| Arc::new(top.inheriting(&below))).unwrap_or_default()
    }

    /// Computes the state of a follower after a change that it has missed.
    pub(crate) fn apply_follower_change(
        &self,
        record: &ResourceRecord,
        number: u64,
        change: &TemplateChange,
    ) -> Option<Followed> {
        let (before, follower_change) = (record.own()?, change.follower_change.as_ref()?);
        // The changes of one edit have the same version, and take effect together.
        let at_change = |template: &ResourceName| {
            let later = self.records.template_changes.range(number + 1..).map(|(_, it)| it);
            let mut later =
                later.filter(|it| it.template == *template && it.version > change.version);
            match later.find_map(|it| it.follower_change.as_ref()) {
                Some(next) => next.before.clone().unwrap_or_default(),
                None => self.full_definition(template),
            }
        };

        let mut own = OwnFields { followed: number, ..before.clone() };
        let above =
            follower_change.pattern.as_ref().filter(|it| own.yields_to(record.name.as_str(), it));
        if !follower_change.is_deleted {
            own.above = above.map(|it| (change.template.clone(), it.clone())).or(own.above);
            // The edit was reviewed, so the result is valid.
            let spec = own.definition.inheriting(&own.inherited(at_change)).resolve().ok();
            let spec = spec.filter(|spec| *spec != *record.spec).map(Arc::new);
            return Some(Followed { own, has_changed: spec.is_some(), spec });
        }

        if above.is_some() {
            own.above.clone_from(&follower_change.heir);
        }
        own.plan.take_if(|plan| *plan == change.template);
        let pinned = own.definition.pinned_to(&record.spec, &own.inherited(at_change));
        own.definition = Arc::new(pinned);
        let has_changed = (&own.definition, &own.plan) != (&before.definition, &before.plan);
        Some(Followed { own, spec: None, has_changed })
    }
}

impl Followed {
    /// Gives a follower its new own fields and its version. Its spec is converted separately.
    pub fn label(self, change: &TemplateChange, record: &mut ResourceRecord) {
        if self.has_changed {
            (record.version, record.effective_index) = (change.version, change.index);
        }
        record.edit_sharing(|sharing| sharing.own = Some(Box::new(self.own)));
    }
}
