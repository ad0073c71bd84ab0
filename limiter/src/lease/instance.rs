//! The life of an instance: it is created for a request, follows its template, and is evicted once
//! it equals a new one. `state/templates/mod.rs` explains how changes reach it.

use std::sync::Arc;

use crate::caps;
use crate::model::event::EventKind;
use crate::model::ids::ResourceId;
use crate::model::name::ResourceName;
use crate::model::outcome::Refusal;
use crate::model::time::LogTime;
use crate::state::calendar::Periods;
use crate::state::feedback::pause::INDEFINITE;
use crate::state::resource::{ResourceRecord, Role};
use crate::state::templates::inherit::Followed;
use crate::state::templates::{Instance, TemplateChange};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Creates the instance of a name, if a template matches it.
    pub(crate) fn instantiate(
        &mut self,
        entry: &Entry,
        name: &ResourceName,
    ) -> Result<ResourceId, Refusal> {
        if !self.has_instance_space(name) && self.template_for(name.as_str()).is_some() {
            return Err(Refusal::TooManyInstances);
        }
        self.create_instance(entry, name)
    }

    /// Like [`State::instantiate`], without the bound on instances.
    pub(crate) fn create_instance(
        &mut self,
        entry: &Entry,
        name: &ResourceName,
    ) -> Result<ResourceId, Refusal> {
        let template = self.template_for(name.as_str()).ok_or(Refusal::ResourceNotFound)?;
        let (spec, version) = (template.spec.clone(), (template.version, template.effective_index));
        let id = self.create_resource(entry, name.clone(), self.role_under(template))?;
        let periods = self.periods_of(&spec);
        self.convert(id, spec, entry.now, &periods)?;
        let record = self.records.edit_resource(id)?;
        (record.version, record.effective_index) = version;
        self.touch(id);
        Ok(id)
    }

    /// The role of an instance that has the present spec of a template.
    pub(crate) fn role_under(&self, template: &ResourceRecord) -> Role {
        template.pattern().map_or(Role::Ordinary, |pattern| {
            Role::Instance(Instance {
                template: template.name.clone(),
                pattern: pattern.clone(),
                followed: self.records.meta.template_changes,
                keep_until: LogTime(0),
                eviction: None,
            })
        })
    }

    /// Unpacks a resource, if it exists, and applies the template changes and resets that it has
    /// missed. Returns true if there were any, in which case it needs advancing.
    pub(crate) fn catch_up(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
    ) -> Result<bool, InvariantViolation> {
        self.records.resources.unpack(id, &mut self.records.changes);
        if self.records.template_changes.is_empty() && self.records.calendars.is_none() {
            return Ok(false);
        }
        let mut has_changed = false;
        while let Some((number, change)) =
            self.records.resources.get(id).and_then(|resource| self.missed_change(resource))
        {
            let change = change.clone();
            has_changed = true;
            let followed = self.apply_follower_change(self.records.resource(id)?, number, &change);
            let event = if let Some(followed) = followed {
                if !self.succeed(id, followed, &change)? {
                    continue;
                }
                EventKind::LimitsChanged { version: change.version }
            } else if let Some(spec) = &change.spec {
                self.enter_periods(id, Some(&change.periods))?;
                self.convert(id, spec.clone(), change.at, &change.periods)?;
                self.indexes.remove_role(id, self.records.resource(id)?);
                let record = self.records.edit_resource(id)?;
                change.label(number, record);
                self.indexes.add_role(id, record);
                EventKind::LimitsChanged { version: change.version }
            } else {
                self.mark_deleted(id)?;
                EventKind::Deleted
            };
            // The events of a million idle instances would crowd out all others.
            if !self.live(id).timers.is_empty() {
                entry.emit(self.records.resource(id)?, event);
            }
        }
        Ok(self.enter_periods(id, None)? || has_changed)
    }

    /// Carries a template change through to a follower. Returns true if its definition has changed.
    fn succeed(
        &mut self,
        id: ResourceId,
        mut followed: Followed,
        change: &TemplateChange,
    ) -> Result<bool, InvariantViolation> {
        self.enter_periods(id, Some(&change.periods))?;
        if let Some(spec) = followed.spec.take() {
            let (before, spec) = (self.records.resource(id)?.spec.clone(), self.specs.share(spec));
            self.add_calendars(&spec);
            self.remove_calendars(&before);
            self.convert(id, spec, change.at, &change.periods)?;
        }
        let has_changed = followed.has_changed;
        if !Arc::ptr_eq(&followed.own.definition, &self.records.resource(id)?.definition()) {
            followed.own.definition = self.definitions.share(followed.own.definition);
        }
        let record = self.records.edit_resource(id)?;
        self.indexes.own.remove(id, record);
        followed.label(change, record);
        self.indexes.own.add(id, record);
        Ok(has_changed)
    }

    /// Moves the fixed windows of a resource to the given periods, or to the current ones. Returns
    /// true if any was in another.
    fn enter_periods(
        &mut self,
        id: ResourceId,
        periods: Option<&Periods>,
    ) -> Result<bool, InvariantViolation> {
        let Some(resource) = self.records.resources.get(id) else { return Ok(false) };
        let missed = resource.missed_periods(periods.unwrap_or(self.periods()));
        if missed.is_empty() {
            return Ok(false);
        }
        self.records.edit_resource(id)?.enter_periods(&missed);
        self.reset_lanes(id).map(|()| true)
    }

    /// Schedules the eviction of an instance that is idle, or cancels that of one that is not.
    pub(crate) fn schedule_eviction(
        &mut self,
        now: LogTime,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        let Some(resource) = self.records.resources.get(id).filter(|found| !found.deleted) else {
            return Ok(());
        };
        let Some(&Instance { eviction: before, mut keep_until, .. }) = resource.instance() else {
            return Ok(());
        };
        let is_idle = resource.live.timers.is_empty()
            && resource.live.lanes.is_none()
            && resource.live.blocks.is_none()
            && resource.sweep.is_none()
            && resource.resumes_at().is_none()
            && resource.paused_until() != INDEFINITE;
        if is_idle && before.is_none() {
            let is_learned = resource.has_learned_pace();
            let linger_us = if is_learned { caps::PACE_KEPT_US } else { caps::INSTANCE_LINGER_US };
            keep_until = keep_until.max(now.after_us(linger_us));
        }
        let eviction = is_idle.then(|| {
            let empty = resource.limits().map(|limit| limit.empty_at());
            let at = empty.fold(keep_until.max(resource.backoff_until()), Ord::max);
            at.max(now.after_us(1)).0.div_ceil(caps::INSTANCE_EVICTION_US)
        });
        if eviction == before {
            return Ok(());
        }

        let record = self.records.edit_resource(id)?;
        self.indexes.unlist_instance(id, &record.name, before);
        self.indexes.list_instance(id, &record.name, eviction);
        if is_idle && !self.indexes.bills.charged.contains(&id) {
            record.counters.iter_mut().for_each(|counter| counter.rebase());
        }
        if let Some(instance) = record.instance_mut() {
            (instance.keep_until, instance.eviction) = (keep_until, eviction);
        }
        Ok(())
    }

    /// Returns true for an idle instance that no decision could tell from a new one.
    pub(crate) fn is_evictable(&self, now: LogTime, id: ResourceId) -> bool {
        self.records.resources.get(id).is_some_and(|resource| {
            let is_past =
                |instance: &Instance| instance.eviction.is_some() && instance.keep_until <= now;
            !resource.deleted
                && resource.instance().is_some_and(is_past)
                && resource.backoff_until() <= now
                && !self.indexes.bills.charged.contains(&id)
                && resource.limits().all(|limit| limit.is_empty(now))
        })
    }
}
