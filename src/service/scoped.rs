//! Submits a change of a definition with the scope of its API key, so that the limiter can reject
//! one that adds or removes a budget outside it. The waiters get copies of the budgets that it adds.

use ratequeue_limiter::{
    Action, Command, DeleteResource, LEVEL_BUDGETS, PatchResource, PutClaimed,
};
use ratequeue_raft::{Applied, Group, SubmitError};

use crate::auth::Caller;
use crate::node::Member;

/// Submits a command for a client. One that changes no definition is submitted as it is.
///
/// # Errors
/// As [`Group::submit`].
pub async fn submit(
    member: &Member,
    group: &Group,
    mut command: Command,
    caller: &Caller,
) -> Result<Applied, SubmitError> {
    let level = command.level();
    if let Command::PutClaimed(PutClaimed { scope, .. })
    | Command::PatchResource(PatchResource { scope, .. })
    | Command::DeleteResource(DeleteResource { scope, .. }) = &mut command
        && let Some(patterns) = caller.patterns(Action::Resources)
        && (level >= LEVEL_BUDGETS || may_have_budgets(group).await?)
    {
        *scope = Some(patterns);
    }
    if !member.keeps_copies(group) {
        return group.submit(command).await;
    }

    // A waiter whose budget has no copy at its turn would be rejected.
    let queues = || group.read(|state| state.queues_changed_by(&command));
    member.load_for_waiters(queues()).await?;
    let applied = group.submit(command.clone()).await?;
    // Others may have arrived meanwhile. The change has happened, whatever becomes of these.
    let _ = member.load_for_waiters(queues()).await;
    Ok(applied)
}

/// Returns false for a group that is not upgraded, which could not decode a scope either.
async fn may_have_budgets(group: &Group) -> Result<bool, SubmitError> {
    if group.level() < LEVEL_BUDGETS {
        group.read_barrier().await?;
    }
    Ok(group.level() >= LEVEL_BUDGETS)
}
