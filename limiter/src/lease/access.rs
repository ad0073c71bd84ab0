//! The single way for a command to change a resource or its leases.
//!
//! On entry the resource is advanced, so that no decision sees stale state. On exit it is advanced
//! again, which grants whatever the command made possible, and rescheduled.
//!
//! Advancing draws on the entry's work allowance, so its exact placement is part of the replicated
//! rules. Levels 1 to 3 skip it in places, which [`Legacy`] and `Entry::advance_on_exit` reproduce.

use smallvec::{SmallVec, smallvec};

use crate::caps;
use crate::model::command::Acquire;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::lease_id::LeaseId;
use crate::model::name::{RequestId, ResourceName};
use crate::model::outcome::Refusal;
use crate::state::store::indexes::Retained;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// The behavior of a command on entry below level 4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Legacy {
    Advances,
    Skips,
}

impl State {
    /// Runs `change` on an advanced resource, then advances and reschedules it, even after a refusal.
    pub(crate) fn with_resource<T>(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        legacy: Legacy,
        change: impl FnOnce(&mut Self, &mut Entry) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.reach(entry, id)?;
        self.with_reached(entry, id, legacy, change)
    }

    /// Like [`State::with_resource`], for the members of an acquire, which have been resolved.
    pub(crate) fn with_resources<T>(
        &mut self,
        entry: &mut Entry,
        ids: &[ResourceId],
        change: impl FnOnce(&mut Self, &mut Entry) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        if let [id] = ids {
            return self.with_reached(entry, *id, Legacy::Advances, change);
        }
        entry.work_left = self.advance_touched(entry, entry.work_left);
        ids.iter().for_each(|id| self.touch(*id));
        let result = change(self, entry);
        entry.work_left = self.advance_touched(entry, entry.work_left);
        result
    }

    fn with_reached<T>(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        legacy: Legacy,
        change: impl FnOnce(&mut Self, &mut Entry) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let always = self.level().always_advances();
        let is_due = self.records.resources.get(id).is_some_and(|found| found.is_due(entry.now));
        if is_due && (always || legacy == Legacy::Advances) {
            self.advance_for_command(entry, id)?;
        }

        entry.advance_on_exit = always;
        let result = change(self, entry);
        if entry.advance_on_exit {
            self.advance_for_command(entry, id)?;
        }
        self.reschedule(id);
        result
    }

    /// Like [`State::with_resource`], for the resource of a lease, whose id `change` receives. An
    /// overdue lease is ended first, even if the work allowance is spent.
    pub(crate) fn with_lease<T>(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
        change: impl FnOnce(&mut Self, &mut Entry, ResourceId) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.reach_through(entry, lease.number())?;
        let id = self.resource_of(lease)?;
        self.with_resource(entry, id, Legacy::Advances, |state, entry| {
            state.end_overdue(entry, lease.number())?;
            change(state, entry, id)
        })
    }

    /// Runs [`State::with_lease`] as part of a command on many leases, which ignores unknown ones.
    pub(crate) fn with_known_lease(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
        change: impl FnOnce(&mut Self, &mut Entry) -> Result<(), InvariantViolation>,
    ) -> Result<(), Refusal> {
        match self.with_lease(entry, lease, |state, entry, _| Ok(change(state, entry)?)) {
            Err(Refusal::LeaseNotFound) => Ok(()),
            result => result,
        }
    }

    /// Finds a resource and brings it up to date, which may turn out to delete it.
    pub(crate) fn resolve(
        &mut self,
        entry: &mut Entry,
        name: &ResourceName,
    ) -> Result<Option<ResourceId>, InvariantViolation> {
        let Some(id) = self.find_resource(name) else { return Ok(None) };
        let has_changed = self.reach(entry, id)?;
        Ok((!has_changed || self.is_alive(id)).then_some(id))
    }

    /// Like [`State::resolve`], but creates the resource if a template matches its name.
    pub(crate) fn resolve_or_instantiate(
        &mut self,
        entry: &mut Entry,
        name: &ResourceName,
    ) -> Result<ResourceId, Refusal> {
        if name.is_template() {
            return Err(Refusal::ResourceNotFound);
        }
        self.resolve(entry, name)?.map_or_else(|| self.instantiate(entry, name), Ok)
    }

    /// Resolves the resource of an acquire, or those of its pool, for [`State::with_resources`].
    pub(crate) fn resolve_members(
        &mut self,
        entry: &mut Entry,
        acquire: &Acquire,
    ) -> Result<SmallVec<[ResourceId; 2]>, Refusal> {
        if acquire.alternatives.is_empty() {
            return Ok(smallvec![self.resolve_or_instantiate(entry, &acquire.resource)?]);
        }
        let mut ids = SmallVec::new();
        for name in acquire.members() {
            let id = match self.resolve_or_instantiate(entry, name) {
                Err(Refusal::ResourceNotFound) => Err(Refusal::MemberNotFound(name.clone())),
                found => found,
            }?;
            self.touch(id);
            ids.push(id);
        }
        Ok(ids)
    }

    /// Applies the template changes and resets that a resource has missed, and advances it if there
    /// were any. Returns true in that case.
    fn reach(&mut self, entry: &mut Entry, id: ResourceId) -> Result<bool, InvariantViolation> {
        let has_changed = self.catch_up(entry, id)?;
        if has_changed {
            self.advance_for_command(entry, id)?;
            self.reschedule(id);
        }
        Ok(has_changed)
    }

    /// Brings the resource of a lease up to date if a template change may have deleted it.
    fn reach_through(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        if !self.records.template_changes.is_empty()
            && let Some(id) = self.records.leases.get(seq).map(|lease| lease.resource)
        {
            self.reach(entry, id)?;
        }
        Ok(())
    }

    /// Has a resource advanced before the present command or timed work ends.
    pub(crate) fn touch(&mut self, id: ResourceId) {
        let touched = &mut self.indexes.touched;
        touched.extend((touched.back() != Some(&id)).then_some(id));
    }

    /// Advances and reschedules a resource outside a command. Returns the steps left.
    pub(crate) fn visit(&mut self, entry: &mut Entry, id: ResourceId, steps: usize) -> usize {
        self.touch(id);
        self.advance_touched(entry, steps)
    }

    /// Advances the resources that were changed on the side. Returns the steps left.
    pub(crate) fn advance_touched(&mut self, entry: &mut Entry, mut steps: usize) -> usize {
        // Advancing touches further resources only by taking steps.
        while let Some(id) = self.indexes.touched.pop_front() {
            match self.catch_up(entry, id).and_then(|_| self.advance(entry, id, steps)) {
                Ok(left) => steps = left,
                Err(defect) => entry.note(defect),
            }
            self.reschedule(id);
        }
        steps
    }

    fn advance_for_command(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        if self.level().shares_work() {
            entry.work_left = self.advance(entry, id, entry.work_left)?;
        } else {
            self.advance(entry, id, caps::WORK_PER_COMMAND_MAX)?;
        }
        Ok(())
    }

    /// Finds the resource of a lease. The held leases of a deleted resource no longer exist.
    fn resource_of(&self, lease: LeaseId) -> Result<ResourceId, Refusal> {
        let found = self.records.leases.get(lease.number()).filter(|found| found.tag == lease.tag);
        let found = found.filter(|found| !found.is_held() || self.is_alive(found.resource));
        found.map(|found| found.resource).ok_or(Refusal::LeaseNotFound)
    }

    /// Returns true if the resource exists and is not being deleted.
    pub(crate) fn is_alive(&self, id: ResourceId) -> bool {
        self.records.resources.get(id).is_some_and(|resource| !resource.deleted)
    }

    /// Finds the lease or change with this request id. Evicts a leftover held lease of a deleted
    /// resource, which frees the id.
    pub(crate) fn find_retry(
        &mut self,
        entry: &mut Entry,
        request: &RequestId,
    ) -> Result<Option<Retained>, InvariantViolation> {
        let found = self.find_request(request);
        let Some(Retained::Lease(seq)) = found else { return Ok(found) };
        self.reach_through(entry, seq)?;
        let Some(lease) = self.records.leases.get(seq) else { return Ok(None) };
        if lease.is_held() && self.records.resource(lease.resource)?.deleted {
            let id = lease.resource;
            self.drop_held(seq)?;
            self.finish_lanes(entry.now, id)?;
            return Ok(None);
        }
        Ok(found)
    }
}
