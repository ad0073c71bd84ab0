//! Submits commands to a group, one at a time or batched.
//!
//! Batching is only a faster way to the log: the commands of one request that belong to the same
//! group travel to its leader in one frame. Each item then takes the same path as a single request
//! and finds its command already submitted.

use ratequeue_limiter::{Call, Command, Extend, LEVEL_PACE, Release};
use ratequeue_raft::{Applied, Group, SubmitError};
use tokio::sync::oneshot;

pub type Decision = Result<Applied, SubmitError>;

/// A command for a group, which may already be in flight as part of a batch.
pub struct Submission {
    pub group: Group,
    command: Command,
    batched: Option<oneshot::Receiver<Decision>>,
}

impl Submission {
    pub fn new(group: &Group, mut command: Command) -> Self {
        // These details only refine an observation, so a group that is not upgraded does without.
        if let Command::Release(Release { feedback, .. }) | Command::Extend(Extend { feedback, .. }) =
            &mut command
            && !feedback.quotas.is_empty()
            && group.level() < LEVEL_PACE
        {
            feedback.quotas.clear();
        }
        Self { group: group.clone(), command, batched: None }
    }

    /// Starts these submissions with one batch per group. The groups decide concurrently, and
    /// continue if the request is dropped.
    pub fn start_all<'a>(submissions: impl Iterator<Item = &'a mut Self>) {
        let mut batches: Vec<(Group, Vec<Command>, Vec<_>)> = Vec::new();
        for Self { group, command, batched } in submissions {
            let (sender, receiver) = oneshot::channel();
            *batched = Some(receiver);
            match batches.iter_mut().find(|(other, ..)| other.name() == group.name()) {
                Some((_, commands, senders)) => {
                    commands.push(command.clone());
                    senders.push(sender);
                }
                None => batches.push((group.clone(), vec![command.clone()], vec![sender])),
            }
        }

        for (group, commands, senders) in batches {
            tokio::spawn(async move {
                for (sender, decision) in senders.into_iter().zip(group.submit_all(commands).await)
                {
                    // The receiver is gone only if nothing depends on the decision.
                    let _ = sender.send(decision);
                }
            });
        }
    }

    /// Waits for the decision. If the group's feature level is too low for the command, submits
    /// its older form instead; the flag reports that.
    pub async fn decide(self) -> (Decision, bool) {
        let Self { group, command, batched } = self;
        let decision = match batched {
            Some(receiver) => receiver.await.unwrap_or(Err(SubmitError::UnknownOutcome)),
            None => group.submit(command.clone()).await,
        };
        if matches!(decision, Err(SubmitError::FeatureNotEnabled { .. }))
            && let Some(older) = older_form(command)
        {
            // Boxed to keep the common future small.
            return (Box::pin(group.submit(older)).await, true);
        }
        (decision, false)
    }
}

/// Strips the parts of a command that need a newer feature level, where the rest must not fail
/// because of them: during a rolling upgrade a lease must still be acquired, renewed and released.
fn older_form(command: Command) -> Option<Command> {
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
