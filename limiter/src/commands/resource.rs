//! The commands that put, patch and delete a resource below level 10.

use std::sync::Arc;

use crate::lease::access::Legacy;
use crate::model::command::{DeleteResource, PatchResource, PutClaimed, PutResource};
use crate::model::condition::{BudgetScope, Condition};
use crate::model::edit::{Change, Edit, EditAttempt};
use crate::model::event::EventKind;
use crate::model::hash::hash_of;
use crate::model::ids::ResourceId;
use crate::model::name::{NamePattern, ResourceName};
use crate::model::outcome::{Outcome, Refusal, Reply, ResourceView};
use crate::model::spec::{InvalidResource, ResourceSpec};
use crate::state::calendar::Periods;
use crate::state::resource::Role;
use crate::state::store::records::RecordKey;
use crate::state::{Entry, State};

impl State {
    pub(crate) fn put(
        &mut self,
        entry: &mut Entry,
        put: PutResource,
        scope: &BudgetScope,
    ) -> Outcome {
        let body = hash_of(&put);
        self.once(entry, put.request.clone(), body, |state, entry| {
            state.check_unedited()?;
            let found = state.resolve(entry, &put.resource)?;
            // An instance may be evicted at any time, so a put treats it as absent where it can.
            let is_instance = state.is_instance(&put.resource);
            if !is_instance || put.condition != Condition::Absent {
                state.check_condition(found, put.condition)?;
            }
            put.spec.validate().map_err(Refusal::InvalidResource)?;
            if put.resource.is_template() && put.pattern.is_none() {
                let bad = InvalidResource::new("match", "is required for a template");
                return Err(Refusal::InvalidResource(bad));
            }
            state.check_pattern(found, &put.resource, put.pattern.as_ref())?;
            state.check_definition_scope(scope, &put.resource, put.pattern.as_ref(), &put.spec)?;
            let periods = state.prepare_change(put.pattern.as_ref(), &put.spec)?;

            let created = found.is_none() || is_instance;
            let role = put.pattern.map_or(Role::Ordinary, Role::Template);
            let id = match found {
                Some(id) => id,
                None => state.create_resource(entry, put.resource, role)?,
            };
            if is_instance {
                state.detach_from_template(id)?;
            }
            let is_identical =
                state.level().keeps_identical() && *state.records.resource(id)?.spec == put.spec;
            if created || !is_identical {
                state.change_resource(entry, id, put.spec, periods)?;
            }
            Ok(Reply::Put { created, resource: state.resource_reply(id)? })
        })
    }

    /// Rejects a put or patch that was proposed before the rise to level 10, if an edit has overtaken
    /// it. It knows nothing of own fields.
    fn check_unedited(&self) -> Result<(), Refusal> {
        if self.records.meta.edits.last > 0 { Err(Refusal::Unreviewed) } else { Ok(()) }
    }

    /// Checks that the group has space for a new spec. For a template, returns the periods that
    /// its instances count now.
    fn prepare_change(
        &self,
        pattern: Option<&NamePattern>,
        spec: &ResourceSpec,
    ) -> Result<Periods, Refusal> {
        self.check_calendars(spec).map_err(Refusal::InvalidResource)?;
        let Some(pattern) = pattern else { return Ok(Periods::new()) };
        self.check_template_changes().map(|()| self.periods_under(pattern))
    }

    /// Replaces the spec of a resource or a template. Usage carries over, waiters that can no longer
    /// fit are rejected, and those that now fit are granted.
    fn change_resource(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        spec: ResourceSpec,
        periods: Periods,
    ) -> Result<(), Refusal> {
        let spec = self.specs.share(Arc::new(spec));
        self.with_resource(entry, id, Legacy::Skips, |state, entry| {
            entry.advance_on_exit = true;
            Ok(state.replace_spec(entry, id, spec, None)?)
        })?;
        Ok(self.publish_template(entry, id, periods)?)
    }

    /// A put that creates its resource only if the name reservation has not been fenced.
    /// Reservation 0 is always fenced, so it can only replace.
    pub(crate) fn put_claimed(&mut self, entry: &mut Entry, claimed: PutClaimed) -> Outcome {
        let PutClaimed { put, claim, fencing_token, scope } = claimed;
        let creates =
            !self.has_own_spec(&put.resource) && self.find_retry(entry, &put.request)?.is_none();
        if creates && claim <= self.fence() {
            return Err(Refusal::ClaimOutdated { fence: self.fence() });
        }

        let outcome = self.put(entry, put, &scope);
        if matches!(&outcome, Ok(Reply::Put { created: true, .. })) {
            self.raise_fencing_token(fencing_token);
        }
        outcome
    }

    /// Has the group issue only fencing tokens above this one.
    pub(super) fn raise_fencing_token(&mut self, token: u64) {
        if token > self.records.meta.fencing_token {
            self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).fencing_token =
                token;
        }
    }

    pub(crate) fn patch(&mut self, entry: &mut Entry, mut patch: PatchResource) -> Outcome {
        let scope = patch.scope.take();
        let body = hash_of(&patch);
        self.once(entry, patch.request, body, |state, entry| {
            state.check_unedited()?;
            let found = state.resolve(entry, &patch.resource)?;
            if !state.has_own_spec(&patch.resource)
                && let Some(template) = state.template_of(&patch.resource)
            {
                return Err(Refusal::IsInstance { template: template.name });
            }
            let id = found.ok_or(Refusal::ResourceNotFound)?;
            state.check_condition(Some(id), patch.condition)?;
            let resource = state.records.resource(id)?;
            let spec = resource.spec.patched(&patch.patch).map_err(Refusal::InvalidResource)?;
            state.check_definition_scope(&scope, &patch.resource, resource.pattern(), &spec)?;
            let periods = state.prepare_change(resource.pattern(), &spec)?;
            state.change_resource(entry, id, spec, periods)?;
            state.resource_reply(id).map(Reply::Patched)
        })
    }

    /// Frees the name at once. Advancing then rejects the waiters and drops the held leases. An
    /// override keeps its leases, and becomes an instance again. So do the instances of a template
    /// that another one encloses.
    pub(crate) fn delete(&mut self, entry: &mut Entry, mut delete: DeleteResource) -> Outcome {
        let scope = delete.scope.take();
        let body = hash_of(&delete);
        self.once(entry, delete.request.clone(), body, |state, entry| {
            if state.check_unedited().is_err() {
                let DeleteResource { request, resource, condition, force, .. } = delete;
                let attempt = EditAttempt { scope, ..EditAttempt::default() };
                let edit = Edit::new(request, resource, Change::Delete { force });
                return state
                    .decide_edit(entry, &Edit { condition, discard_usage: true, attempt, ..edit });
            }
            let id = state.resolve(entry, &delete.resource)?.ok_or(Refusal::ResourceNotFound)?;
            state.check_condition(Some(id), delete.condition)?;
            state.check_delete_scope(&scope, state.records.resource(id)?)?;
            let mut periods = Periods::new();
            if let Some(pattern) = state.records.resource(id)?.pattern() {
                state.check_template_changes()?;
                if state.heir_of(pattern).is_some() {
                    periods = state.periods_under(pattern);
                } else if !delete.force && state.is_in_use(pattern) {
                    return Err(Refusal::TemplateInUse);
                }
            }
            state.delete_resolved(entry, id, periods)
        })
    }

    /// Carries out a delete. `periods` are those that the instances of a template count now.
    pub(super) fn delete_resolved(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        periods: Periods,
    ) -> Outcome {
        self.with_resource(entry, id, Legacy::Skips, |state, entry| {
            entry.advance_on_exit = true;
            if !state.revert_to_template(entry, id)? {
                state.mark_deleted(id)?;
                entry.emit(state.records.resource(id)?, EventKind::Deleted);
                state.publish_template(entry, id, periods)?;
            }
            Ok(Reply::Deleted)
        })
    }

    /// Returns true if a resource or template of this name exists, and is not an instance.
    pub(crate) fn has_own_spec(&self, name: &ResourceName) -> bool {
        let found = self.find_resource(name).and_then(|id| self.records.resources.get(id));
        found.is_some_and(|resource| resource.instance().is_none())
    }

    pub(super) fn resource_reply(&self, id: ResourceId) -> Result<Arc<ResourceView>, Refusal> {
        Ok(Arc::new(self.records.resource(id)?.view(self.now())))
    }
}
