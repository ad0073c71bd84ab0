//! The parts of put, patch and delete that concern templates, and the timed work on instances.

use std::ops::Bound;

use crate::caps;
use crate::collections::prefixes::under;
use crate::model::ids::ResourceId;
use crate::model::name::NamePattern;
use crate::state::calendar::Periods;
use crate::state::resource::Role;
use crate::state::store::records::RecordKey;
use crate::state::templates::{TemplateChange, eviction_time};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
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
        periods: Periods,
    ) -> Result<(), InvariantViolation> {
        if self.record_template_change(entry, id, periods)? {
            entry.work_left = self.sweep_templates(entry, entry.work_left);
        }
        Ok(())
    }

    /// Like [`State::publish_template`], without starting the sweep. Returns true if there may be
    /// instances to follow.
    pub(super) fn record_template_change(
        &mut self,
        entry: &Entry,
        id: ResourceId,
        mut periods: Periods,
    ) -> Result<bool, InvariantViolation> {
        let template = self.records.resource(id)?;
        let Some(pattern) = template.pattern() else { return Ok(false) };
        let mut names = under(&self.indexes.names, pattern.prefix(), Bound::Unbounded);
        if self.indexes.instances_len == 0 || names.next().is_none() {
            return Ok(false);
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
            follower_change: None,
        };
        self.push_template_change(change);
        Ok(true)
    }

    pub(super) fn push_template_change(&mut self, change: TemplateChange) {
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.template_changes += 1;
        let number = meta.template_changes;
        let change = self.records.changes.create(RecordKey::TemplateChange(number), change);
        self.records.template_changes.insert(number, change);
    }

    /// Makes an override an instance again, if a template matches its name. Returns true if so.
    pub(crate) fn revert_to_template(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
    ) -> Result<bool, InvariantViolation> {
        let resource = self.records.resource(id)?;
        let template = self.template_for(resource.name.as_str());
        let is_override = resource.instance().is_none() && !resource.name.is_template();
        let Some(template) = template.filter(|_| is_override) else { return Ok(false) };

        let (spec, mut role) = (template.spec.clone(), self.role_under(template));
        // A lease that has just expired can still report usage, which needs its instance.
        if let Role::Instance(instance) = &mut role {
            let is_billed = self.level().amends_expired_bills() && resource.spec.keeps_accounts();
            let kept_us = if is_billed { caps::LATE_REPORT_US } else { caps::REMEMBERED_US_MIN };
            instance.keep_until = entry.now.after_us(kept_us);
        }
        let version = template.version;
        self.replace_spec(entry, id, spec.clone(), Some(version))?;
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
    /// waiters benefit, and then to all. Followers take one pass. Returns the steps left.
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

            let names = match (&change.follower_change, change.sweeps_all) {
                (Some(_), _) => &self.indexes.own.followers,
                (None, true) => &self.indexes.names,
                (None, false) => &self.indexes.busy,
            };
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
                None if !change.sweeps_all && change.follower_change.is_none() => {
                    (change.sweeps_all, change.swept) = (true, None)
                }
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
