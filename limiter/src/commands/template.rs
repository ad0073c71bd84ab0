//! The parts of put, patch and delete that concern templates, and the timed work on instances.

use std::ops::Bound;

use crate::caps;
use crate::collections::prefixes::under;
use crate::model::command::PutResource;
use crate::model::ids::ResourceId;
use crate::model::name::NamePattern;
use crate::model::outcome::Refusal;
use crate::model::spec::InvalidResource;
use crate::state::calendar::Periods;
use crate::state::resource::Role;
use crate::state::store::records::RecordKey;
use crate::state::templates::{TemplateChange, eviction_time};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Checks the `match` of a put against its name, and against the other templates.
    pub(crate) fn check_pattern(
        &self,
        found: Option<ResourceId>,
        put: &PutResource,
    ) -> Result<(), Refusal> {
        let invalid =
            |allowed| Err(Refusal::InvalidResource(InvalidResource::new("match", allowed)));
        let pattern = match (&put.pattern, put.resource.is_template()) {
            (None, false) => return Ok(()),
            (None, true) => return invalid("is required for a template"),
            (Some(_), false) => return invalid("is only for templates"),
            (Some(pattern), true) => pattern,
        };
        NamePattern::of_template(pattern.as_str()).map_err(Refusal::InvalidResource)?;

        let conflict = match (found, self.indexes.templates.get(pattern.prefix())) {
            (None, None) if self.indexes.templates.len() >= caps::TEMPLATES_MAX => {
                return Err(Refusal::TooManyTemplates);
            }
            (own, other) if own == other => return Ok(()),
            (None, Some(other)) => {
                let name = self.records.resource(other)?.name.template_name();
                format!("match: the template {name} already has {pattern}")
            }
            _ => "match cannot be changed: delete the template and create it again".to_owned(),
        };
        Err(Refusal::TemplateConflict(conflict))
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

    /// The current periods of the limits that instances under a `match` have now.
    pub(crate) fn periods_under(&self, pattern: &NamePattern) -> Periods {
        let template = self.template_for(pattern.prefix());
        template.map(|template| self.periods_of(&template.spec)).unwrap_or_default()
    }

    /// Records the present state of a template for its instances to follow. `periods` are those
    /// from [`State::periods_under`] before it changed.
    pub(crate) fn publish_template(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        mut periods: Periods,
    ) -> Result<(), InvariantViolation> {
        let template = self.records.resource(id)?;
        let Some(pattern) = template.pattern() else { return Ok(()) };
        let mut names = under(&self.indexes.names, pattern.prefix(), Bound::Unbounded);
        if self.indexes.instances_len == 0 || names.next().is_none() {
            return Ok(());
        }
        drop(names);

        let heir = self.heir_of(pattern).filter(|_| template.deleted);
        let template = heir.unwrap_or(template);
        periods.extend(self.periods_of(&template.spec));
        let change = TemplateChange {
            template: template.name.clone(),
            pattern: pattern.clone(),
            spec: (!template.deleted).then(|| template.spec.clone()),
            version: template.version,
            index: entry.index,
            at: entry.now,
            periods,
            sweeps_all: false,
            swept: None,
            heir: heir.and_then(|heir| heir.pattern().cloned()),
        };
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.template_changes += 1;
        let number = meta.template_changes;
        let change = self.records.changes.create(RecordKey::TemplateChange(number), change);
        self.records.template_changes.insert(number, change);
        entry.work_left = self.sweep_templates(entry, entry.work_left);
        Ok(())
    }

    /// Makes an override an instance again, if a template matches its name. Returns true if so.
    pub(crate) fn revert_to_template(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
    ) -> Result<bool, InvariantViolation> {
        let resource = self.records.resource(id)?;
        let template = self.template_for(resource.name.as_str());
        let is_override = resource.instance().is_none() && resource.pattern().is_none();
        let Some(template) = template.filter(|_| is_override) else { return Ok(false) };

        let (spec, mut role) = (template.spec.clone(), self.role_under(template));
        // A lease that has just expired can still report usage, which needs its instance.
        if let Role::Instance(instance) = &mut role {
            let is_billed = self.level().amends_expired_bills() && resource.spec.keeps_accounts();
            let kept_us = if is_billed { caps::LATE_REPORT_US } else { caps::REMEMBERED_US_MIN };
            instance.keep_until = entry.now.after_us(kept_us);
        }
        let version = template.version;
        // The change then gives it the version of the template.
        self.records.edit_resource(id)?.version = version.saturating_sub(1);
        self.replace_spec(entry, id, spec.clone())?;
        self.remove_calendars(&spec);
        self.set_role(id, role).map(|()| true)
    }

    /// Makes an instance an override with the same spec and usage.
    pub(crate) fn detach_from_template(
        &mut self,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        let spec = self.records.resource(id)?.spec.clone();
        self.add_calendars(&spec);
        self.set_role(id, Role::Ordinary)
    }

    /// Carries template changes through to the instances: first to those in use, so that their
    /// waiters benefit, and then to all. Returns the steps left.
    pub(crate) fn sweep_templates(&mut self, entry: &mut Entry, mut steps: usize) -> usize {
        while steps > 0 {
            let changes = &mut self.records.template_changes;
            let urgent = changes.iter().find(|(_, change)| !change.sweeps_all);
            let Some(number) = urgent.or(changes.first_key_value()).map(|(number, _)| *number)
            else {
                break;
            };
            let key = RecordKey::TemplateChange(number);
            let Some(change) = changes.get_mut(&number) else { break };
            let change = self.records.changes.edit(key, change);

            let names = if change.sweeps_all { &self.indexes.names } else { &self.indexes.busy };
            let from = change
                .swept
                .as_ref()
                .map_or(Bound::Unbounded, |name| Bound::Excluded(name.as_str()));
            let next = under(names, change.pattern.prefix(), from).next();
            match next.map(|(name, id)| (name.clone(), *id)) {
                Some((name, id)) => {
                    change.swept = Some(name);
                    steps = self.visit(entry, id, steps).saturating_sub(1);
                }
                None if !change.sweeps_all => (change.sweeps_all, change.swept) = (true, None),
                None => {
                    drop(changes.remove(&number).map(|done| self.records.changes.remove(key, done)))
                }
            }
        }
        steps
    }

    /// Evicts the idle instances whose time has come. Returns the steps left.
    pub(crate) fn evict_instances(&mut self, entry: &mut Entry, mut steps: usize) -> usize {
        while let Some((interval, id)) = self.indexes.idle.first() {
            if eviction_time(interval) > entry.now || steps == 0 {
                break;
            }
            // Advancing moves the eviction to a later interval.
            steps = self.visit(entry, id, steps).saturating_sub(1);
            if self.is_evictable(entry.now, id) {
                self.mark_deleted(id).unwrap_or_else(|defect| entry.note(defect));
                self.visit(entry, id, 1);
            }
        }
        steps
    }
}
