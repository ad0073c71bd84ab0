//! The rules that apply only to templates and their instances. Otherwise a template is put, patched
//! and deleted like a resource, under a reserved name.

use std::sync::Arc;
use std::time::Duration;

use ratequeue_limiter::{
    Action, Condition, PatchResource, PutResource, Refusal, RequestId, ResourceName, ResourceView,
    State,
};
use ratequeue_raft::Group;

use super::error::ServiceError;
use super::router::Handled;
use super::{Caller, RequestContext, Routed, Service, warnings};
use crate::node::peer_calls::TemplateView;

/// The longest time by which a warning delays a change.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Adds the current number of instances to the view of a template.
pub fn template_view(state: &State, view: ResourceView) -> TemplateView {
    let instances = view.pattern.as_ref().map_or(0, |pattern| state.instances(pattern));
    TemplateView { view, instances }
}

/// If `name` is that of a template, checks that `action` is allowed on every name that it matches.
///
/// # Errors
/// The action is not allowed, the template does not exist, or the group is unavailable.
pub async fn authorize(
    group: &Group,
    name: &ResourceName,
    caller: &Caller,
    action: Action,
) -> Result<(), ServiceError> {
    if !name.is_template() || caller.allows_everywhere(action) {
        return Ok(());
    }
    group.read_barrier().await?;
    // Without this error, the request could reach a template that is created a moment later.
    let pattern = group.read(|state| state.resource(name)?.pattern);
    let pattern = pattern.ok_or_else(|| ServiceError::resource_not_found(name))?;
    Ok(caller.check_all(action, &pattern)?)
}

impl Service {
    /// Returns the warning for a change that would create the instance `name`, if a group of this
    /// node decides it. Call it before the change.
    pub async fn new_instance_warning(&self, name: &ResourceName) -> Option<String> {
        let member = self.node.member()?;
        let group = member.group_of(&member.locate(name)?.placement)?;
        let template =
            || group.read(|state| state.template_of(name).filter(|_| !state.has_resource(name)));
        template()?;
        // This replica may not have the instance yet.
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, group.read_barrier()).await;
        // A tenant's first charges reach the global group only with its region's next report.
        let has_copy = member.region.read(|state| state.copy_of(name).is_some());
        template().filter(|_| !has_copy).map(|it| warnings::new_instance(name, &it.name))
    }

    /// Patches a name that a template covers, by creating an override with the patched definition.
    /// Returns `None` if no template covers the name, or if it has an override by now.
    pub(super) async fn patch_instance(
        &self,
        group: &Group,
        patch: &PatchResource,
        context: &RequestContext,
    ) -> Option<Handled<Arc<ResourceView>>> {
        let name = &patch.resource;
        let base = group.read(|state| match state.resource(name) {
            Some(view) => view.template.is_some().then_some(view),
            None => state.template_of(name),
        })?;
        let holds = match patch.condition {
            Condition::Any | Condition::Present => true,
            Condition::Absent => false,
            Condition::Version(version) => version == base.version,
        };
        if !holds {
            return Some(Err(Refusal::VersionConflict { version: Some(base.version) }.into()));
        }
        let spec = match base.spec.patched(&patch.patch) {
            Ok(spec) => spec,
            Err(invalid) => return Some(Err(Refusal::InvalidResource(invalid).into())),
        };

        // The client's key stays free, so that a retry patches the override, to the same effect.
        let request = RequestId::new(&format!("override-{:032x}", rand::random::<u128>())).ok()?;
        let (resource, condition) = (name.clone(), Condition::Absent);
        let put = PutResource { request, resource, spec, condition, pattern: None };
        // This node reserves the name, also when the patch was relayed to it.
        let context = RequestContext { can_retry: false, is_relayed: false, ..context.clone() };
        match self.put(put, Some(group.name()), &context).await {
            Ok(Routed::Local(put)) => Some(Ok((put.value.resource, put.index))),
            Ok(Routed::Relayed(_)) => Some(Err(ServiceError::unexpected_reply())),
            Err(error) if error.is_conflict() => None,
            Err(error) => Some(Err(error)),
        }
    }
}
