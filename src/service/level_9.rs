//! Carries out an edit while its group is below feature level 10, as during a rolling upgrade.
//!
//! Such a group stores only complete specs. So this node reviews the edit on its own replica, and
//! proposes the result with the older commands. The edit keeps what it does not mention, and discards
//! no usage unasked, but the stored definition does not follow its template afterwards.

use std::sync::Arc;

use ratequeue_limiter::{
    Change, Command, Condition, DeleteResource, Edit, Patch, PatchResource, PutClaimed,
    PutResource, Refusal, RequestId, ResourceSpec, ResourceView,
};
use ratequeue_raft::Group;

use super::Caller;
use super::edit::review;
use super::error::ServiceError;
use super::scoped::{self, Decision};
use crate::node::Node;
use crate::node::catalog::needs_reservation;

/// Returns false for an edit that concerns a plan, or that returns fields to a template.
pub fn can_store(edit: &Edit) -> bool {
    match &edit.change {
        Change::Put { pattern, plan, .. } => {
            pattern.is_some() == edit.resource.is_template() && plan.value().is_none()
        }
        Change::Patch { follow, plan, .. } => follow.is_empty() && !matches!(plan, Patch::Set(_)),
        Change::Delete { .. } => true,
    }
}

/// The edit with the meaning that it has in such a group.
pub fn lowered(edit: &Edit) -> Edit {
    let mut edit = edit.clone();
    edit.change.lower_budgets();
    edit
}

/// The result of a review, as such a group stores it.
pub fn stored(view: ResourceView) -> ResourceView {
    let spec = Arc::new(ResourceSpec { uncapped_waits: false, ..(*view.spec).clone() });
    ResourceView { spec, lineage: None, ..view }
}

/// The feature level that is needed to store the result of a review.
pub fn needed_level(edit: &Edit, view: &ResourceView) -> u32 {
    let Edit { request, resource, condition, .. } = edit.clone();
    let ResourceView { spec, pattern, .. } = stored(view.clone());
    let spec = Arc::unwrap_or_clone(spec);
    Command::PutResource(PutResource { request, resource, spec, condition, pattern }).level()
}

/// Decides an edit.
///
/// # Errors
/// The group is unavailable, or the edit needs level 10.
pub async fn decide(
    node: &Node,
    group: &Group,
    edit: &Edit,
    caller: &Caller,
) -> Result<Decision, ServiceError> {
    let submit = async |command| {
        Ok::<_, ServiceError>(scoped::submit(node.joined_member()?, group, command, caller).await?)
    };
    if !can_store(edit) {
        // The leader rejects it, and names the node that is behind.
        return submit(Command::Edit(edit.clone().into())).await;
    }
    let Edit { request, resource, condition, attempt, .. } = edit.clone();
    let (is_retry, before) = group.read(|state| {
        let before = state.resource(&resource).filter(|_| needs_reservation(state, &resource));
        (state.has_request(&request), before)
    });
    let is_unclaimed = before.is_none() && attempt.claim == 0;
    let outdated = Decision::refused(Refusal::ClaimOutdated { fence: 0 });
    if is_unclaimed && !is_retry && matches!(edit.change, Change::Put { .. }) {
        return Ok(outdated);
    }

    // A retry gets its first response, whatever has happened since.
    let retry = Edit { condition: Condition::Any, discard_usage: true, ..edit.clone() };
    let result = match review(node, group, if is_retry { &retry } else { edit }).await? {
        Ok(review) => review.result.map(|view| Arc::unwrap_or_clone(stored(view).spec)),
        Err(_) if is_retry => None,
        Err(refusal) => return Ok(Decision::refused(refusal)),
    };
    let put = |request, spec, condition, pattern| {
        let put = PutResource { request, resource: resource.clone(), spec, condition, pattern };
        let (claim, fencing_token) = (attempt.claim, attempt.fencing_token);
        Command::PutClaimed(PutClaimed { put, claim, fencing_token, scope: None })
    };
    match edit.change.clone() {
        Change::Delete { force } => {
            let delete = DeleteResource { request, resource, condition, force, scope: None };
            submit(Command::DeleteResource(delete)).await
        }
        Change::Put { pattern, .. } => {
            submit(put(request, result.unwrap_or_default(), condition, pattern)).await
        }
        Change::Patch { patch, .. } => {
            let plain = before.as_ref().and_then(|view| view.spec.patched(&patch).ok());
            let Some(spec) = result.filter(|spec| !is_retry && plain.as_ref() != Some(spec)) else {
                let patch = PatchResource { request, resource, patch, condition, scope: None };
                return submit(Command::PatchResource(patch)).await;
            };
            if is_unclaimed {
                return Ok(outdated);
            }
            // The client's key stays free, so that a retry patches the result, to the same effect.
            let key = RequestId::new(&format!("patch-{:032x}", rand::random::<u128>()));
            let seen =
                before.as_ref().map_or(Condition::Absent, |it| Condition::Version(it.version));
            let pattern = before.and_then(|view| view.pattern);
            let decision = submit(put(key.unwrap_or(request), spec, seen, pattern)).await?;
            let is_overtaken = matches!(decision.outcome, Err(Refusal::VersionConflict { .. }));
            Ok(if is_overtaken { Decision::refused(Refusal::Unreviewed) } else { decision })
        }
    }
}
