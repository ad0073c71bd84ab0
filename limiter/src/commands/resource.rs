//! Commands that administer a resource: put, patch, delete, pause and resume.

use std::sync::Arc;

use crate::collections::hash::hash_of;
use crate::lease::access::Legacy;
use crate::model::command::{
    DeleteResource, PatchResource, Pause, PutClaimed, PutResource, Resume,
};
use crate::model::event::EventKind;
use crate::model::name::ResourceName;
use crate::model::outcome::{Outcome, Refusal, Reply, ResourceView};
use crate::state::pause::{INDEFINITE, PauseState};
use crate::state::records::RecordKey;
use crate::state::{Entry, State};

impl State {
    pub(crate) fn put(&mut self, entry: &mut Entry, put: PutResource) -> Outcome {
        let body = hash_of(&put);
        self.once(entry, put.request, body, |state, entry| {
            let found = state.find_resource(&put.resource);
            state.check_condition(found, put.condition)?;
            put.spec.validate().map_err(Refusal::InvalidResource)?;

            let created = found.is_none();
            let id = match found {
                Some(id) => id,
                None => state.create_resource(entry, put.resource)?,
            };
            let is_identical =
                state.level().keeps_identical() && *state.records.resource(id)?.spec == put.spec;
            if !is_identical {
                state.change_resource(entry, id, put.spec)?;
            }
            Ok(Reply::Put { created, resource: state.resource_reply(id)? })
        })
    }

    /// A put that creates its resource only if the name reservation has not been fenced.
    /// Reservation 0 is always fenced, so it can only replace.
    pub(crate) fn put_claimed(&mut self, entry: &mut Entry, claimed: PutClaimed) -> Outcome {
        let PutClaimed { put, claim, fencing_token } = claimed;
        let creates =
            self.find_resource(&put.resource).is_none() && self.find_retry(&put.request)?.is_none();
        if creates && claim <= self.fence() {
            return Err(Refusal::ClaimOutdated { fence: self.fence() });
        }

        let outcome = self.put(entry, put);
        let created = matches!(&outcome, Ok(Reply::Put { created: true, .. }));
        if created && fencing_token > self.records.meta.fencing_token {
            self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).fencing_token =
                fencing_token;
        }
        outcome
    }

    pub(crate) fn patch(&mut self, entry: &mut Entry, patch: PatchResource) -> Outcome {
        let body = hash_of(&patch);
        self.once(entry, patch.request, body, |state, entry| {
            let id = state.existing(&patch.resource)?;
            state.check_condition(Some(id), patch.condition)?;
            let spec = state.records.resource(id)?.spec.patched(&patch.patch);
            state.change_resource(entry, id, spec.map_err(Refusal::InvalidResource)?)?;
            state.resource_reply(id).map(Reply::Patched)
        })
    }

    /// Frees the name at once. Settling then rejects the waiters and drops the held leases.
    pub(crate) fn delete(&mut self, entry: &mut Entry, delete: DeleteResource) -> Outcome {
        let body = hash_of(&delete);
        self.once(entry, delete.request, body, |state, entry| {
            let id = state.existing(&delete.resource)?;
            state.check_condition(Some(id), delete.condition)?;
            state.with_resource(entry, id, Legacy::Skips, |state, entry| {
                state.records.edit_resource(id)?.deleted = true;
                let indexes = &mut state.indexes;
                indexes.names.remove(&delete.resource);
                indexes.name_index.remove(indexes.name_index.hash(delete.resource.as_str()), id);
                entry.emit(state.records.resource(id)?, EventKind::Deleted);
                entry.settle_on_exit = true;
                Ok(Reply::Deleted)
            })
        })
    }

    pub(crate) fn pause(&mut self, entry: &mut Entry, pause: Pause) -> Outcome {
        // The tag keeps the body apart from that of another command with the same bytes.
        let body = hash_of(&("pause", &pause));
        self.once(entry, pause.request, body, |state, entry| {
            let until = pause.for_ms.map_or(INDEFINITE, |for_ms| entry.now.after_ms(for_ms));
            state.change_pause(entry, &pause.resource, |state| {
                let state = state.get_or_insert_default();
                (state.manual_until, state.reason, state.is_active) = (until, pause.reason, true);
            })
        })
    }

    pub(crate) fn resume(&mut self, entry: &mut Entry, resume: Resume) -> Outcome {
        let body = hash_of(&("resume", &resume));
        self.once(entry, resume.request, body, |state, entry| {
            state.change_pause(entry, &resume.resource, |state| *state = None)
        })
    }

    fn change_pause(
        &mut self,
        entry: &mut Entry,
        name: &ResourceName,
        change: impl FnOnce(&mut Option<Box<PauseState>>),
    ) -> Outcome {
        let id = self.existing(name)?;
        self.with_resource(entry, id, Legacy::Settles, |state, entry| {
            let record = state.records.edit_resource(id)?;
            let was_paused = record.paused(entry.now).is_some();
            change(&mut record.pause);
            let resource = state.records.resource(id)?;
            match resource.paused(entry.now) {
                Some(pause) => entry.emit(resource, EventKind::Paused(pause)),
                None if was_paused => entry.emit(resource, EventKind::Resumed),
                None => {}
            }
            Ok(())
        })?;
        self.resource_reply(id).map(Reply::Patched)
    }

    pub(crate) fn existing(&self, name: &ResourceName) -> Result<u64, Refusal> {
        self.find_resource(name).ok_or(Refusal::ResourceNotFound)
    }

    fn resource_reply(&self, id: u64) -> Result<Arc<ResourceView>, Refusal> {
        Ok(Arc::new(self.records.resource(id)?.view(self.now())))
    }
}
