//! Submits a change of a definition with the scope of its API key, so that the limiter can reject
//! one that adds or removes a budget outside it. The waiters get copies of the budgets that it adds.

use ratequeue_limiter::{
    Action, Command, DeleteResource, Outcome, PatchResource, PutClaimed, Refusal, Reply,
};
use ratequeue_raft::{Applied, Group, SubmitError};

use super::error::ServiceError;
use crate::auth::Caller;
use crate::node::Member;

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

/// Submits a change for a client. An [`Edit`](ratequeue_limiter::Edit) has its scope already.
///
/// # Errors
/// As [`Group::submit`].
pub async fn submit(
    member: &Member,
    group: &Group,
    mut command: Command,
    caller: &Caller,
) -> Result<Decision, SubmitError> {
    if let Command::PutClaimed(PutClaimed { scope, .. })
    | Command::PatchResource(PatchResource { scope, .. })
    | Command::DeleteResource(DeleteResource { scope, .. }) = &mut command
        && let Some(patterns) = caller.patterns(Action::Resources)
    {
        *scope = Some(patterns);
    }
    if !member.keeps_copies(group) {
        return group.submit(command).await.map(Into::into);
    }

    // A waiter whose budget has no copy at its turn would be rejected.
    let queues = || group.read(|state| state.queues_changed_by(&command));
    member.load_for_waiters(queues()).await?;
    let applied = group.submit(command.clone()).await?;
    // Others may have arrived meanwhile. The change has happened, whatever becomes of these.
    let _ = member.load_for_waiters(queues()).await;
    Ok(applied.into())
}
