//! The single way for a command to change a resource or its leases.
//!
//! On entry the resource is settled, so that no decision sees stale state. On exit it is settled
//! again, which grants whatever the command made possible, and rescheduled.
//!
//! Settling draws on the entry's work budget, so its exact placement is part of the replicated
//! rules. Levels 1 to 3 skip it in places, which [`Legacy`] and `Entry::settle_on_exit` reproduce.

use crate::caps;
use crate::model::lease_id::LeaseId;
use crate::model::name::{RequestId, ResourceName};
use crate::model::outcome::Refusal;
use crate::state::indexes::Retained;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// The behavior of a command on entry below level 4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Legacy {
    Settles,
    Skips,
}

impl State {
    /// Runs `change` on a settled resource, then settles and reschedules it, even after a refusal.
    pub(crate) fn with_resource<T>(
        &mut self,
        entry: &mut Entry,
        id: u64,
        legacy: Legacy,
        change: impl FnOnce(&mut Self, &mut Entry) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.reach(entry, id)?;
        let always = self.level().always_settles();
        let is_due = self.records.resources.get(id).is_some_and(|found| found.is_due(entry.now));
        if is_due && (always || legacy == Legacy::Settles) {
            self.settle_for_command(entry, id)?;
        }

        entry.settle_on_exit = always;
        let result = change(self, entry);
        if entry.settle_on_exit {
            self.settle_for_command(entry, id)?;
        }
        self.reschedule(id);
        result
    }

    /// Like [`State::with_resource`], for the resource of a lease, whose id `change` receives. An
    /// overdue lease is ended first, even if the work budget is spent.
    pub(crate) fn with_lease<T>(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
        change: impl FnOnce(&mut Self, &mut Entry, u64) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.reach_through(entry, lease.seq)?;
        let id = self.resource_of(lease)?;
        self.with_resource(entry, id, Legacy::Settles, |state, entry| {
            state.end_overdue(entry, lease.seq)?;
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
    ) -> Result<Option<u64>, InvariantViolation> {
        let Some(id) = self.find_resource(name) else { return Ok(None) };
        let has_changed = self.reach(entry, id)?;
        Ok((!has_changed || self.is_alive(id)).then_some(id))
    }

    /// Like [`State::resolve`], but creates the resource if a template matches its name.
    pub(crate) fn resolve_or_instantiate(
        &mut self,
        entry: &mut Entry,
        name: &ResourceName,
    ) -> Result<u64, Refusal> {
        if name.is_template() {
            return Err(Refusal::ResourceNotFound);
        }
        self.resolve(entry, name)?.map_or_else(|| self.instantiate(entry, name), Ok)
    }

    /// Applies the template changes and resets that a resource has missed, and settles it if there
    /// were any. Returns true in that case.
    fn reach(&mut self, entry: &mut Entry, id: u64) -> Result<bool, InvariantViolation> {
        let has_changed = self.catch_up(entry, id)?;
        if has_changed {
            self.settle_for_command(entry, id)?;
            self.reschedule(id);
        }
        Ok(has_changed)
    }

    /// Brings the resource of a lease up to date if a template change may have deleted it.
    fn reach_through(&mut self, entry: &mut Entry, seq: u64) -> Result<(), InvariantViolation> {
        if !self.records.template_changes.is_empty()
            && let Some(id) = self.records.leases.get(seq).map(|lease| lease.resource)
        {
            self.reach(entry, id)?;
        }
        Ok(())
    }

    /// Settles the resources that were changed on the side. Returns the remaining budget.
    pub(crate) fn settle_touched(&mut self, entry: &mut Entry, mut budget: usize) -> usize {
        // Settling touches further resources only by spending budget.
        while let Some(id) = self.indexes.touched.pop_front() {
            match self.catch_up(entry, id).and_then(|_| self.settle(entry, id, budget)) {
                Ok(left) => budget = left,
                Err(defect) => entry.note(defect),
            }
            self.reschedule(id);
        }
        budget
    }

    fn settle_for_command(&mut self, entry: &mut Entry, id: u64) -> Result<(), InvariantViolation> {
        if self.level().shares_work() {
            entry.work_left = self.settle(entry, id, entry.work_left)?;
        } else {
            self.settle(entry, id, caps::WORK_PER_COMMAND_MAX)?;
        }
        Ok(())
    }

    /// Finds the resource of a lease. The held leases of a deleted resource no longer exist.
    fn resource_of(&self, lease: LeaseId) -> Result<u64, Refusal> {
        let found = self.records.leases.get(lease.seq).filter(|found| found.tag == lease.tag);
        let found = found.filter(|found| !found.is_held() || self.is_alive(found.resource));
        found.map(|found| found.resource).ok_or(Refusal::LeaseNotFound)
    }

    /// Returns true if the resource exists and is not being deleted.
    pub(crate) fn is_alive(&self, id: u64) -> bool {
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
