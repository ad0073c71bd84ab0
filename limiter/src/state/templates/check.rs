//! Checks of the invariants of templates. See [`State::check`].

use std::collections::BTreeMap;

use crate::model::ids::ResourceId;
use crate::state::State;
use crate::state::check::{Broken, ensure};
use crate::state::resource::Resource;
use crate::state::templates::index::OwnIndex;

impl State {
    /// Templates and instances are indexed, and an instance that has missed nothing has the spec
    /// of its template.
    pub(crate) fn check_templates(&self) -> Result<(), Broken> {
        let unpacked =
            self.records.resources.iter().map(|(id, found)| (id, (*found.record).clone()));
        let records = unpacked.chain(self.records.resources.copies_packed());
        let (mut templates, mut instances, mut own) = (0, BTreeMap::new(), OwnIndex::default());
        for (id, record) in records.filter(|(_, record)| !record.deleted) {
            let name = &record.name;
            let is_indexed = |prefix| self.indexes.templates.get(prefix) == Some(id);
            templates +=
                usize::from(record.pattern().is_some_and(|pattern| is_indexed(pattern.prefix())));
            ensure(
                (record.pattern().is_some() || record.is_plan() && record.own().is_some())
                    == name.is_template(),
                || format!("{name}: has the wrong role"),
            )?;

            own.add(id, &record);
            self.check_own(id)?;

            let Some(instance) = record.instance() else { continue };
            *instances.entry(instance.pattern.clone()).or_default() += 1;
            let is_listed = match instance.eviction {
                Some(interval) => {
                    self.indexes.idle.contains(interval, id) && self.live(id).timers.is_empty()
                }
                None => self.indexes.busy.get(name) == Some(&id),
            };
            ensure(is_listed, || format!("{name}: is not listed as idle or busy"))?;
            let Some(current) = self.current(id) else { continue };
            let is_like = |template: &Resource| {
                (&template.spec, template.version) == (&current.spec, current.version)
                    && current.instance().is_some_and(|own| own.template == template.name)
            };
            ensure(self.template_for(name.as_str()).is_some_and(is_like), || {
                format!("{name}: differs from its template")
            })?;
        }

        let indexes = &self.indexes;
        let is_exact = templates == indexes.templates.len()
            && instances == indexes.instances
            && indexes.instances_len == indexes.busy.len() + indexes.idle.len()
            && own == indexes.own
            && indexes.touched.is_empty();
        ensure(is_exact, || "the indexes of templates and instances are wrong".to_owned())
    }

    /// A definition with own fields has the spec that they give over its present templates.
    fn check_own(&self, id: ResourceId) -> Result<(), Broken> {
        let Some(record) = self.current(id) else { return Ok(()) };
        let (Some(own), name) = (record.own(), &record.name) else { return Ok(()) };
        let above = self.template_above(name, record.pattern()).filter(|_| !record.is_plan());
        let inherited = own.inherited(|template| self.full_definition(template));
        let holds = own.above == above.and_then(|it| it.as_above())
            && own.plan.as_ref().is_none_or(|plan| self.template_named(plan).is_some())
            && own.definition.inheriting(&inherited).resolve().as_ref() == Ok(&*record.spec)
            && record.version <= self.records.meta.edits.version;
        ensure(holds, || format!("{name}: differs from its own fields over its templates"))
    }
}
