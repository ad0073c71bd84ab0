//! Commands that a node sends for clients that have not received their lease yet.

use crate::caps;
use crate::lease::access::Legacy;
use crate::model::command::{Cancel, Detach, Keepalive, NO_CALL, Reattach, Recharge};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::lease_id::LeaseId;
use crate::model::outcome::{Outcome, Reply};
use crate::state::{Entry, State};

impl State {
    pub(crate) fn keepalive(&mut self, entry: &mut Entry, keepalive: &Keepalive) -> Outcome {
        let mut leases =
            keepalive.leases.get(..caps::KEEPALIVE_LEASES_MAX).unwrap_or(&keepalive.leases);
        while let Some(first) = leases.first() {
            let place = self.waits_in(*first);
            let is_beside = |lease: &&LeaseId| self.waits_in(**lease) == place;
            let len = match self.level().groups_keepalives() {
                true => leases.iter().take_while(is_beside).count(),
                false => 1,
            };
            let (group, rest) = leases.split_at(len);
            leases = rest;
            let Some(id) = place else { continue };
            self.with_resource(entry, id, Legacy::Skips, |state, entry| {
                Ok(group
                    .iter()
                    .try_for_each(|lease| state.keep_alive(entry.now, lease.number()))?)
            })?;
        }
        Ok(Reply::Noted)
    }

    /// The resource of a waiting lease.
    fn waits_in(&self, lease: LeaseId) -> Option<ResourceId> {
        let found = self.records.leases.get(lease.number()).filter(|found| found.tag == lease.tag);
        found.filter(|found| found.is_waiting()).map(|found| found.resource)
    }

    pub(crate) fn reattach(&mut self, entry: &mut Entry, reattach: Reattach) -> Outcome {
        let Reattach { lease, call } = reattach;
        self.with_lease(entry, lease, |state, entry, _| {
            entry.advance_on_exit = true;
            Ok(state.attach(entry, lease.number(), call)?)
        })?;
        self.deliver(lease.number(), entry.now).map(Reply::Attended)
    }

    pub(crate) fn detach(&mut self, entry: &mut Entry, detach: &Detach) -> Outcome {
        for (lease, call) in detach.calls.iter().take(caps::DETACH_LEASES_MAX) {
            self.with_known_lease(entry, *lease, |state, entry| {
                if *call == NO_CALL || state.records.lease(lease.number())?.client.call != *call {
                    return Ok(());
                }
                entry.advance_on_exit = true;
                if detach.for_good {
                    state.abandon_lease(entry, lease.number())
                } else {
                    state.detach_client(entry, lease.number())
                }
            })?;
        }
        Ok(Reply::Noted)
    }

    pub(crate) fn cancel(&mut self, entry: &mut Entry, cancel: &Cancel) -> Outcome {
        let leases = cancel.leases.iter().take(caps::CANCEL_LEASES_MAX);
        // Last in the queue first. Otherwise cancelling the head could grant one of the others.
        // With lanes that can still happen, and such a grant lapses.
        let mut leases: Vec<_> = leases.map(|id| (self.cancel_order(id.number()), *id)).collect();
        leases.sort_unstable();
        for (waited, id) in leases.into_iter().rev() {
            self.with_known_lease(entry, id, |state, entry| {
                let lease = state.records.lease(id.number())?;
                let was_waiting = waited.is_some() && !lease.is_ended();
                if was_waiting || lease.is_unclaimed() || lease.is_undelivered() {
                    state.abandon_lease(entry, id.number())?;
                }
                Ok(())
            })?;
        }
        Ok(Reply::Noted)
    }

    /// Sorts held leases before waiting ones, and those by priority.
    fn cancel_order(&self, seq: LeaseSeq) -> Option<u8> {
        self.records.leases.get(seq).filter(|lease| lease.is_waiting()).map(|lease| lease.priority)
    }

    pub(crate) fn recharge(&mut self, entry: &mut Entry, recharge: Recharge) -> Outcome {
        let lease = recharge.lease;
        self.with_lease(entry, lease, |state, entry, _| Ok(state.defer_if_late(entry, lease)?))?;
        self.deliver(lease.number(), entry.now).map(Reply::Attended)
    }
}
