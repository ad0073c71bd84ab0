//! The checks that only the changes of templates need.

use std::ops::Bound;

use crate::caps;
use crate::collections::prefixes::under;
use crate::model::ids::ResourceId;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::outcome::Refusal;
use crate::model::spec::InvalidResource;
use crate::state::State;

const UNCHANGEABLE: &str = "match cannot be changed: delete the template and create it again";

impl State {
    /// Checks the `match` of a put against its name, and against the other templates.
    pub(crate) fn check_pattern(
        &self,
        found: Option<ResourceId>,
        name: &ResourceName,
        pattern: Option<&NamePattern>,
    ) -> Result<(), Refusal> {
        let invalid =
            |allowed| Err(Refusal::InvalidResource(InvalidResource::new("match", allowed)));
        let pattern = match (pattern, name.is_template()) {
            (None, false) => return Ok(()),
            (None, true) => return self.check_plan_name(found),
            (Some(_), false) => return invalid("is only for templates"),
            (Some(pattern), true) => pattern,
        };
        NamePattern::of_template(pattern.as_str()).map_err(Refusal::InvalidResource)?;

        let conflict = match (found, self.indexes.templates.get(pattern.prefix())) {
            (None, None) if self.is_at_template_limit() => {
                return Err(Refusal::TooManyTemplates);
            }
            (own, other) if own == other => return Ok(()),
            (None, Some(other)) => {
                let name = self.records.resource(other)?.name.template_name();
                format!("match: the template {name} already has {pattern}")
            }
            _ => UNCHANGEABLE.to_owned(),
        };
        Err(Refusal::TemplateConflict(conflict))
    }

    /// Like [`State::check_pattern`], for a template without a `match`.
    fn check_plan_name(&self, found: Option<ResourceId>) -> Result<(), Refusal> {
        match found.and_then(|id| self.records.resources.get(id)) {
            Some(record) if record.is_plan() => Ok(()),
            Some(_) => Err(Refusal::TemplateConflict(UNCHANGEABLE.to_owned())),
            None if self.is_at_template_limit() => Err(Refusal::TooManyTemplates),
            None => Ok(()),
        }
    }

    fn is_at_template_limit(&self) -> bool {
        self.indexes.templates.len() + self.indexes.own.plans >= caps::TEMPLATES_MAX
    }

    /// Checks that another change of a template can be recorded.
    pub(crate) fn check_template_changes(&self) -> Result<(), Refusal> {
        let is_full = self.records.template_changes.len() >= caps::TEMPLATE_CHANGES_MAX;
        if is_full { Err(Refusal::TemplatesBusy) } else { Ok(()) }
    }

    /// Returns true if an instance of the template with this `match` has a live lease.
    pub(crate) fn is_in_use(&self, pattern: &NamePattern) -> bool {
        under(&self.indexes.busy, pattern.prefix(), Bound::Unbounded).any(|(_, id)| {
            let is_own = |id| {
                self.current(id).is_some_and(|record| {
                    record.instance().is_some_and(|own| own.pattern == *pattern)
                })
            };
            !self.live(*id).timers.is_empty() && is_own(*id)
        })
    }
}
