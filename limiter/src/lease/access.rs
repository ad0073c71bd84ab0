//! The single way for a command to change a resource or its leases.
//!
//! On entry the resource is settled, so that no decision sees stale state. On exit it is settled
//! again, which grants whatever the command made possible, and rescheduled.
//!
//! Settling draws on the entry's work budget, so its exact placement is part of the replicated
//! rules. Levels 1 to 3 skip it in places, which [`Legacy`] and `Entry::settle_on_exit` reproduce.

use crate::caps;
use crate::model::lease_id::LeaseId;
use crate::model::name::RequestId;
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
        request: &RequestId,
    ) -> Result<Option<Retained>, InvariantViolation> {
        let found = self.find_request(request);
        let Some(Retained::Lease(seq)) = found else { return Ok(found) };
        let lease = self.records.lease(seq)?;
        if lease.is_held() && self.records.resource(lease.resource)?.deleted {
            self.drop_held(seq)?;
            return Ok(None);
        }
        Ok(found)
    }
}
