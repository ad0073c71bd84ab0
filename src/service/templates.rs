//! The rules that apply only to templates and their instances. Otherwise a template is put, patched
//! and deleted like a resource, under a reserved name.

use ratequeue_limiter::{Action, ResourceName, ResourceView, State};
use ratequeue_raft::Group;

use super::Caller;
use super::error::ServiceError;
use crate::node::peer_calls::TemplateView;

/// Adds the current number of instances and members to the view of a template.
pub fn template_view(state: &State, view: ResourceView) -> TemplateView {
    let instances = view.pattern.as_ref().map_or(0, |pattern| state.instances(pattern));
    TemplateView { instances: instances + state.members(&view.name), view }
}

/// If `name` is that of a template, checks that `action` is allowed on every name that it matches.
/// For a plan, that is every name.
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
    let pattern = group.read(|state| Some(state.resource(name)?.reach()));
    let pattern = pattern.ok_or_else(|| ServiceError::resource_not_found(name))?;
    Ok(caller.check_all(action, &pattern)?)
}
