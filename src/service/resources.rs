//! Reads, changes and deletes resources and templates.

use std::sync::Arc;
use std::time::Duration;

use ratequeue_limiter::{
    Action, Command, DeleteResource, Patch, Refusal, Reply, ResourceName, ResourceSpec,
    ResourceView,
};
use ratequeue_raft::{Applied, Group, SubmitError};

use super::error::{Cause, ServiceError};
use super::fast::await_holders;
use super::router::{Handled, RequestKind, Router, decided};
use super::{Caller, Decided, RequestContext, Routed, Service, copies, scoped, templates};
use crate::node::{Member, Node};

/// Longest time that a delete waits for its name to be freed in the catalog.
const FREE_NAME_WAIT: Duration = Duration::from_secs(1);

impl Service {
    /// Reads a resource linearizably.
    ///
    /// # Errors
    /// The resource does not exist.
    pub async fn get(
        &self,
        name: &ResourceName,
        context: &RequestContext,
    ) -> Result<Routed<ResourceView>, ServiceError> {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let read = async |group: Group| {
            group.read_barrier().await?;
            let view = group.read_now(|state, now| state.resource_at(name, now));
            let view = view.ok_or_else(|| ServiceError::resource_not_found(name))?;
            if let Some(pattern) = view.pattern.as_ref().filter(|_| name.is_template()) {
                context.caller.check_all(Action::Read, pattern)?;
            }
            Ok((view, None))
        };
        self.keep_resource_in_region(name, router.by_resource(name, read).await)
    }

    /// Reads the definition that applies to a name, if a group of this node has it. It is meant for
    /// warnings, so an unavailable group has none.
    pub async fn local_spec(&self, name: &ResourceName) -> Option<Arc<ResourceSpec>> {
        let member = self.node.member()?;
        let group = member.group_of(&member.locate(name)?.placement)?;
        group.read_barrier().await.ok()?;
        self.applied_spec(name)
    }

    /// Like [`Service::local_spec`], without waiting for the replica to catch up.
    pub fn applied_spec(&self, name: &ResourceName) -> Option<Arc<ResourceSpec>> {
        let member = self.node.member()?;
        let group = member.group_of(&member.locate(name)?.placement)?;
        Some(group.read(|state| state.resource(name).or_else(|| state.template_of(name)))?.spec)
    }

    /// Patches, pauses or resumes a resource, or sets its usage. `placement` is the one that the
    /// client expects.
    ///
    /// # Errors
    /// The resource does not exist, has another placement, or would become invalid.
    pub async fn change(
        &self,
        resource: &ResourceName,
        command: Command,
        placement: Option<&str>,
        context: &RequestContext,
    ) -> Result<Routed<Arc<ResourceView>>, ServiceError> {
        let router = Router::new(&self.node, context, RequestKind::Patch)?;
        let member = self.node.joined_member()?;
        let change = async |group: Group| {
            templates::authorize(&group, resource, &context.caller, Action::Resources).await?;
            if let Some(wanted) = placement.filter(|wanted| *wanted != group.name()) {
                return Err(placement_conflict(&group, resource, wanted).await);
            }
            if let Command::PatchResource(change) = &command
                && change.patch.regional_copies == Patch::Set(true)
                && let Err(refusal) = copies::check_placement(group.name())
                && is_defined_in(&group, resource)
            {
                return Err(ServiceError::refused(resource, refusal));
            }
            let changed =
                match (submit_change(member, &group, &command, &context.caller).await, &command) {
                    (Err(error), Command::PatchResource(patch)) if error.may_be_instance() => {
                        // The local replica must have the template that the leader has.
                        group.wait_applied(error.index.unwrap_or_default()).await?;
                        match self.patch_instance(&group, patch, context).await {
                            Some(patched) => patched,
                            None if error.is_not_found()
                                && !exists_in(&group, resource).await? =>
                            {
                                Err(error)
                            }
                            None => submit_change(member, &group, &command, &context.caller).await,
                        }
                    }
                    (changed, _) => changed,
                };
            let (view, index) = changed.map_err(|error| error.about(resource))?;
            await_holders(&group, resource, index).await;
            Ok((view, index))
        };
        self.keep_resource_in_region(resource, router.change_resource(resource, change).await)
    }

    /// Deletes a resource and frees its name. The operation completes even if the client
    /// disconnects.
    ///
    /// # Errors
    /// The resource does not exist or has another version.
    pub async fn delete(
        &self,
        delete: DeleteResource,
        context: &RequestContext,
    ) -> Result<Routed<()>, ServiceError> {
        let resource = &delete.resource;
        let router = Router::new(&self.node, context, RequestKind::Delete)?;
        let handle = async |group: Group| {
            templates::authorize(&group, resource, &context.caller, Action::Resources).await?;
            let (node, caller) = (Arc::clone(&self.node), context.caller.clone());
            let deleting = tokio::spawn(delete_at(node, group, delete.clone(), caller));
            let applied = deleting.await.unwrap_or(Err(SubmitError::UnknownOutcome))?;
            let (reply, index) = decided(applied).map_err(|refused| refused.about(resource))?;
            let Reply::Deleted = reply else { return Err(ServiceError::unexpected_reply()) };
            Ok(((), index))
        };
        let deleted = router.change_resource(resource, handle).await;
        match &deleted {
            Ok(Routed::Local(Decided { group, index, .. })) => {
                await_holders(group, resource, *index).await;
            }
            // This may be a retry of the delete.
            Err(error) if error.is_not_found() => {
                for group in self.node.joined_member()?.groups() {
                    await_holders(group, resource, None).await;
                }
            }
            Ok(Routed::Relayed(_)) | Err(_) => {}
        }
        deleted
    }
}

/// Returns false in a group that is only asked for the result of an earlier request.
fn is_defined_in(group: &Group, name: &ResourceName) -> bool {
    group.read(|state| state.has_resource(name) || state.template_of(name).is_some())
}

async fn submit_change(
    member: &Member,
    group: &Group,
    command: &Command,
    caller: &Caller,
) -> Handled<Arc<ResourceView>> {
    let applied = scoped::submit(member, group, command.clone(), caller).await?;
    let (Reply::Patched(view), index) = decided(applied)? else {
        return Err(ServiceError::unexpected_reply());
    };
    Ok((view, index))
}

/// Checks linearizably whether a resource exists in a local group.
///
/// # Errors
/// The group is unavailable.
pub async fn exists_in(group: &Group, resource: &ResourceName) -> Result<bool, SubmitError> {
    group.read_barrier().await?;
    Ok(group.read(|state| state.has_resource(resource)))
}

/// Builds the error for a patch that names a different placement.
async fn placement_conflict(group: &Group, resource: &ResourceName, wanted: &str) -> ServiceError {
    match exists_in(group, resource).await {
        Ok(true) => {
            let (here, wanted) = (group.name().to_owned(), wanted.to_owned());
            ServiceError::from(Cause::LivesElsewhere { here, wanted }).about(resource)
        }
        Ok(false) => ServiceError::resource_not_found(resource),
        Err(error) => error.into(),
    }
}

async fn delete_at(
    node: Arc<Node>,
    group: Group,
    delete: DeleteResource,
    caller: Caller,
) -> Result<Applied, SubmitError> {
    let resource = delete.resource.clone();
    let Some(member) = node.member() else { return Err(SubmitError::ShuttingDown) };
    let applied = scoped::submit(member, &group, Command::DeleteResource(delete), &caller).await?;
    if matches!(applied.outcome, Ok(Reply::Deleted) | Err(Refusal::ResourceNotFound)) {
        let freeing = tokio::spawn(async move {
            if let Some(member) = node.member() {
                member.try_release_name(&resource).await;
            }
        });
        // The resource is already deleted. Its name is freed at once unless the global group is
        // unavailable.
        let _ = tokio::time::timeout(FREE_NAME_WAIT, freeing).await;
    }
    Ok(applied)
}
