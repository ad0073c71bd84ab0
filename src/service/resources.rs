//! Reads, changes and deletes resources and templates.

use std::sync::Arc;
use std::time::Duration;

use ratequeue_limiter::{
    Action, Command, Edit, Refusal, Reply, ResourceName, ResourceSpec, ResourceView,
};
use ratequeue_raft::{Group, SubmitError};

use super::edit::{self, Decision};
use super::error::{Cause, ServiceError};
use super::fast::await_holders;
use super::router::{Attempt, Handled, RequestKind, Router};
use super::{Caller, Decided, RequestContext, Routed, Service, copies, templates};
use crate::node::Node;

/// Longest time that a delete waits for its name to be freed in the catalog.
const FREE_NAME_WAIT: Duration = Duration::from_secs(1);

impl Service {
    /// Reads a resource linearizably. With `or_template`, that may be an instance which an acquire
    /// has yet to create.
    ///
    /// # Errors
    /// The resource does not exist.
    pub async fn get(
        &self,
        name: &ResourceName,
        or_template: bool,
        context: &RequestContext,
    ) -> Result<Routed<ResourceView>, ServiceError> {
        let router = Router::new(&self.node, context, RequestKind::Read)?;
        let instance_of = |template: ResourceView| ResourceView {
            name: name.clone(),
            template: Some(template.name),
            lineage: None,
            ..template
        };
        let read = async |group: Group| {
            group.read_barrier().await?;
            let view = group.read_now(|state, now| {
                let future = || state.template_of(name).filter(|_| or_template).map(instance_of);
                state.resource_at(name, now).or_else(future)
            });
            let view = view.ok_or_else(|| ServiceError::resource_not_found(name))?;
            if name.is_template() {
                context.caller.check_all(Action::Read, &view.reach())?;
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

    /// Pauses or resumes a resource, or sets its usage.
    ///
    /// # Errors
    /// The resource does not exist.
    pub async fn change(
        &self,
        resource: &ResourceName,
        command: Command,
        context: &RequestContext,
    ) -> Attempt<Arc<ResourceView>> {
        let change = async |group: Group| changed(group.submit(command.clone()).await?.into());
        self.change_with(resource, context, change).await
    }

    /// Patches a resource or a template. `placement` is the one that the client expects.
    ///
    /// # Errors
    /// The resource does not exist, has another placement, or would become invalid.
    pub async fn patch(
        &self,
        patch: Edit,
        placement: Option<&str>,
        dry_run: bool,
        context: &RequestContext,
    ) -> Attempt<Arc<ResourceView>> {
        let (resource, caller) = (&patch.resource, &context.caller);
        let change = async |group: Group| {
            templates::authorize(&group, resource, caller, Action::Resources).await?;
            if let Some(wanted) = placement.filter(|wanted| *wanted != group.name()) {
                return Err(placement_conflict(&group, resource, wanted).await);
            }
            if is_defined_in(&group, resource) {
                copies::check_change(&patch.change, group.name())?;
            }
            if dry_run {
                return changed(edit::predict(&self.node, &group, patch.clone(), caller).await?);
            }
            let decision = edit::decide(&self.node, &group, patch.clone(), caller).await?;
            if !matches!(decision.outcome, Err(Refusal::ClaimOutdated { .. })) {
                return changed(decision);
            }
            // An instance becomes an override. This node reserves its name, also for a relayed patch.
            let context = RequestContext { can_retry: false, is_relayed: false, ..context.clone() };
            match self.put(patch.clone(), Some(group.name()), false, &context).await? {
                Routed::Local(put) => Ok((put.value.resource, put.index)),
                Routed::Relayed(_) => Err(ServiceError::unexpected_reply()),
            }
        };
        self.change_with(resource, context, change).await
    }

    /// Routes a change, and delays its response until it binds all fast grants.
    async fn change_with<F: Future<Output = Handled<Arc<ResourceView>>>>(
        &self,
        resource: &ResourceName,
        context: &RequestContext,
        change: impl Fn(Group) -> F,
    ) -> Attempt<Arc<ResourceView>> {
        let router = Router::new(&self.node, context, RequestKind::Patch)?;
        let changed = router.change_resource(resource, change).await;
        if let Ok(Routed::Local(Decided { group, index: index @ Some(_), .. })) = &changed {
            await_holders(group, resource, *index).await;
        }
        self.keep_resource_in_region(resource, changed.map_err(|error| error.about(resource)))
    }

    /// Deletes a resource and frees its name. The operation completes even if the client
    /// disconnects.
    ///
    /// # Errors
    /// The resource does not exist or has another version.
    pub async fn delete(
        &self,
        delete: Edit,
        dry_run: bool,
        context: &RequestContext,
    ) -> Result<Routed<()>, ServiceError> {
        let resource = &delete.resource;
        let router = Router::new(&self.node, context, RequestKind::Delete)?;
        let handle = async |group: Group| {
            templates::authorize(&group, resource, &context.caller, Action::Resources).await?;
            let (node, caller) = (Arc::clone(&self.node), context.caller.clone());
            let decision = if dry_run {
                edit::predict(&node, &group, delete.clone(), &caller).await?
            } else {
                let deleting = tokio::spawn(delete_at(node, group, delete.clone(), caller));
                deleting.await.unwrap_or_else(|_| Err(SubmitError::UnknownOutcome.into()))?
            };
            let (reply, index) = decision.reply().map_err(|refused| refused.about(resource))?;
            let Reply::Deleted = reply else { return Err(ServiceError::unexpected_reply()) };
            Ok(((), index))
        };
        let deleted = router.change_resource(resource, handle).await;
        match &deleted {
            _ if dry_run => {}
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

fn changed(decision: Decision) -> Handled<Arc<ResourceView>> {
    let (Reply::Patched(resource) | Reply::Put { resource, .. }, index) = decision.reply()? else {
        return Err(ServiceError::unexpected_reply());
    };
    Ok((resource, index))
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
    match group.read_barrier().await.map(|()| is_defined_in(group, resource)) {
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
    delete: Edit,
    caller: Caller,
) -> Result<Decision, ServiceError> {
    let resource = delete.resource.clone();
    let decision = edit::decide(&node, &group, delete, &caller).await?;
    if matches!(decision.outcome, Ok(Reply::Deleted) | Err(Refusal::ResourceNotFound)) {
        let freeing = tokio::spawn(async move {
            if let Some(member) = node.member() {
                member.try_release_name(&resource).await;
            }
        });
        // The resource is already deleted. Its name is freed at once unless the global group is
        // unavailable.
        let _ = tokio::time::timeout(FREE_NAME_WAIT, freeing).await;
    }
    Ok(decision)
}
