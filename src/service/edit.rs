//! Has a group of this node decide a put, patch or delete, or predicts that decision for a dry run.
//!
//! The limiter reviews each edit in its log entry. If an edit of a template reaches too many names for
//! that, this node reviews them on its own replica, and proposes the edit again.

use std::sync::Arc;

use ratequeue_limiter::{Action, Change, Command, Edit, Outcome, Refusal, Reply, Review, State};
use ratequeue_raft::{Applied, Group, SubmitError};

use super::Caller;
use super::error::ServiceError;
use crate::node::{Member, Node};

/// The names that a review examines under one lock of the state.
const PIECE: usize = 512;
/// Attempts before giving up against other edits of the same templates.
const ROUNDS_MAX: usize = 8;

/// The outcome of an edit.
#[derive(Debug)]
pub struct Decision {
    pub outcome: Outcome,
    /// The log index of the decision, unless the edit never entered the log.
    pub index: Option<u64>,
}

impl From<Applied> for Decision {
    fn from(Applied { outcome, index }: Applied) -> Self {
        Self { outcome, index: Some(index) }
    }
}

impl Decision {
    pub fn refused(refusal: Refusal) -> Self {
        Self { outcome: Err(refusal), index: None }
    }

    /// Unwraps the reply.
    ///
    /// # Errors
    /// The edit was refused.
    pub fn reply(self) -> Result<(Reply, Option<u64>), ServiceError> {
        let Self { outcome, index } = self;
        let reply = outcome.map_err(|refusal| ServiceError { index, ..refusal.into() })?;
        Ok((reply, index))
    }
}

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
        let decision = submit(member, group, &edit).await?;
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
    let outcome = review(node, group, &edit).await?.map(|Review { result, creates, .. }| {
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

/// Submits an edit, and gives the waiters copies of the budgets that it adds.
async fn submit(member: &Member, group: &Group, edit: &Edit) -> Result<Decision, SubmitError> {
    let command = Command::Edit(edit.clone().into());
    if !member.keeps_copies(group) {
        return group.submit(command).await.map(Into::into);
    }

    // A waiter whose budget has no copy at its turn would be rejected.
    let queues = || group.read(|state| state.queues_edited_by(edit));
    member.load_for_waiters(queues()).await?;
    let applied = group.submit(command).await?;
    // Others may have arrived meanwhile. The change has happened, whatever becomes of these.
    let _ = member.load_for_waiters(queues()).await;
    Ok(applied.into())
}

/// Reviews an edit and all the names that it reaches, linearizably.
///
/// # Errors
/// The group is unavailable, or too many reviews are queued.
async fn review(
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
