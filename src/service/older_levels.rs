//! Translates commands for a group whose feature level has not been raised yet.

use std::sync::Arc;

use ratequeue_limiter::{
    Basis, Call, Command, Extend, LEVEL_BUDGETS, LEVEL_COUNTED_WINDOW, LEVEL_ENDINGS, LEVEL_PACE,
    LimitName, Load, Release, WorkOutcome,
};
use ratequeue_raft::Group;

/// Replaces the parts of a report that the group does not know.
pub fn adapt(command: &mut Command, group: &Group) {
    if let Command::Release(release) = command
        && release.basis != Basis::Unstated
        && group.level() < LEVEL_ENDINGS
    {
        remove_basis(release, group);
    }
    // These details only refine an observation, so a group that is not upgraded does without.
    if let Command::Release(Release { feedback, .. }) | Command::Extend(Extend { feedback, .. }) =
        command
        && !feedback.quotas.is_empty()
        && group.level() < LEVEL_PACE
    {
        feedback.quotas.clear();
    }
    // An older group takes one number for all limits. `used` keeps the long windows right.
    if let Command::Release(Release { counted, counted_window_ms, .. }) = command
        && counted_window_ms.is_some()
        && group.level() < LEVEL_COUNTED_WINDOW
    {
        (*counted, *counted_window_ms) = (None, None);
    }
    // On a release these matter only for the bill, which no lease has in such a group.
    if let Command::Release(Release { used, feedback, billed, counted, .. }) = command
        && (billed.is_some() || counted.is_some() || feedback.outcome == Some(WorkOutcome::Ok))
        && group.level() < LEVEL_BUDGETS
    {
        feedback.outcome.take_if(|outcome| *outcome == WorkOutcome::Ok);
        (*used, *billed) = (counted.take().or(used.take()), None);
    }
}

/// Turns a release into what a client of 0.3.0 would have sent.
fn remove_basis(release: &mut Release, group: &Group) {
    if std::mem::take(&mut release.basis).is_unused() {
        let lease = group.read_now(|state, now| state.lease(release.lease, now));
        let mut zero = lease.map_or(Load::Scalar(0), |lease| lease.load);
        match &mut zero {
            Load::Scalar(units) => *units = 0,
            Load::Map(map) => Arc::make_mut(map).values_mut().for_each(|units| *units = 0),
        }
        release.used = Some(zero);
    }
    if let Some(Load::Map(billed)) = &mut release.billed
        && let Ok(name) = LimitName::new("cache_write")
        && let Some(units) = Arc::make_mut(billed).remove("cache_write_1h")
    {
        let sum = Arc::make_mut(billed).entry(name).or_default();
        *sum = sum.saturating_add(units);
    }
}

/// Strips the parts of a command that need a newer feature level, where the rest must not fail
/// because of them: during a rolling upgrade a lease must still be acquired, renewed and released.
pub fn older_form(command: Command) -> Option<Command> {
    if let Command::Call(Call { acquire, .. }) = command {
        Some(Command::Acquire(acquire))
    } else if let Command::Release(Release { lease, used, .. }) = command {
        Some(Command::Release(Release::new(lease, used)))
    } else if let Command::Extend(Extend { lease, ttl_ms: Some(ttl_ms), .. }) = command {
        Some(Command::Extend(Extend::new(lease, Some(ttl_ms))))
    } else {
        None
    }
}
