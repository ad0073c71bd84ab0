//! Submits a change of a definition with the scope of its API key, so that the limiter can reject
//! one that adds or removes a budget outside it.

use ratequeue_limiter::{
    Action, Command, DeleteResource, LEVEL_BUDGETS, PatchResource, PutClaimed,
};
use ratequeue_raft::{Applied, Group, SubmitError};

use crate::auth::Caller;

/// Submits a command for a client. One that changes no definition is submitted as it is.
///
/// # Errors
/// As [`Group::submit`].
pub async fn submit(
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
    group.submit(command).await
}

/// Returns false for a group that is not upgraded, which could not decode a scope either.
async fn may_have_budgets(group: &Group) -> Result<bool, SubmitError> {
    if group.level() < LEVEL_BUDGETS {
        group.read_barrier().await?;
    }
    Ok(group.level() >= LEVEL_BUDGETS)
}
