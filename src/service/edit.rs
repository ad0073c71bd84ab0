//! Has a group of this node decide a put, patch or delete, or predicts that decision for a dry run.
//!
//! The limiter reviews each edit in its log entry. If an edit of a template reaches too many names for
//! that, this node reviews them on its own replica, and proposes the edit again.

use std::sync::Arc;

use ratequeue_limiter::{
    Action, Change, Command, Edit, LEVEL_EDITS, Refusal, Reply, Review, State,
};
use ratequeue_raft::{Group, SubmitError};

use super::error::ServiceError;
use super::scoped::{self, Decision};
use super::{Caller, level_9};
use crate::node::Node;

/// The names that a review examines under one lock of the state.
const PIECE: usize = 512;
/// Attempts before giving up against other edits of the same templates.
const ROUNDS_MAX: usize = 8;

/// Decides an edit in a local group.
///
/// # Errors
/// The group is unavailable.
pub async fn decide(
    node: &Node,
    group: &Group,
    mut edit: Edit,
    caller: &Caller,
) -> Result<Decision, ServiceError> {
    let member = node.joined_member()?;
    edit.attempt.scope = caller.patterns(Action::Resources);
    for _ in 0..ROUNDS_MAX {
        let decision = if level(group).await? < LEVEL_EDITS {
            level_9::decide(node, group, &level_9::lowered(&edit), caller).await?
        } else {
            scoped::submit(member, group, Command::Edit(edit.clone().into()), caller).await?
        };
        if decision.outcome != Err(Refusal::Unreviewed) {
            return Ok(decision);
        }
        match review(node, group, &edit).await? {
            Ok(review) => edit.attempt.reviewed = Some(review.edits),
            Err(refusal) => return Ok(Decision::refused(refusal)),
        }
    }
    Ok(Decision::refused(Refusal::Unreviewed))
}

/// Returns the outcome that an edit would have in a local group, given a reservation of its name.
///
/// # Errors
/// The group is unavailable.
pub async fn predict(
    node: &Node,
    group: &Group,
    mut edit: Edit,
    caller: &Caller,
) -> Result<Decision, ServiceError> {
    edit.attempt.scope = caller.patterns(Action::Resources);
    let is_early = level(group).await? < LEVEL_EDITS;
    let edit = if is_early { level_9::lowered(&edit) } else { edit };
    if is_early && !level_9::can_store(&edit) {
        return Err(SubmitError::FeatureNotEnabled { behind: None }.into());
    }
    let reviewed = review(node, group, &edit).await?;
    if let Ok(Review { result: Some(view), .. }) = &reviewed
        && is_early
        && level_9::needed_level(&edit, view) > group.level()
    {
        return Err(SubmitError::FeatureNotEnabled { behind: None }.into());
    }
    let outcome = reviewed.map(|Review { result, creates, .. }| {
        let result = result.map(|view| if is_early { level_9::stored(view) } else { view });
        match (result.map(Arc::new), &edit.change) {
            (None, _) => Reply::Deleted,
            (Some(resource), Change::Put { .. }) => Reply::Put { created: creates, resource },
            (Some(resource), Change::Patch { .. } | Change::Delete { .. }) => {
                Reply::Patched(resource)
            }
        }
    });
    Ok(Decision { outcome, index: None })
}

/// The feature level of a group. A replica that is catching up may show a lower one.
async fn level(group: &Group) -> Result<u32, SubmitError> {
    if group.level() < LEVEL_EDITS {
        group.read_barrier().await?;
    }
    Ok(group.level())
}

/// Reviews an edit and all the names that it reaches, linearizably.
///
/// # Errors
/// The group is unavailable, or too many reviews are queued.
pub async fn review(
    node: &Node,
    group: &Group,
    edit: &Edit,
) -> Result<Result<Review, Refusal>, ServiceError> {
    group.read_barrier().await?;
    let start = |state: &State| {
        let mut review = state.review(edit)?;
        Ok((state.continue_review(&mut review, PIECE)?, review))
    };
    let mut review = match group.read(start) {
        Ok((false, review)) => review,
        done => return Ok(done.map(|(_, review)| review)),
    };
    let group = group.clone();
    let rest = move || {
        while !group.read(|state| state.continue_review(&mut review, PIECE))? {}
        Ok(review)
    };
    Ok(node.reviews.run(rest).await?)
}
