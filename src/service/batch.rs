//! Submits commands to a group, one at a time or batched.
//!
//! Batching is only a faster way to the log: the commands of one request that belong to the same
//! group travel to its leader in one frame. Each item then continues as a single request does.

use ratequeue_limiter::Command;
use ratequeue_raft::{Applied, Group, SubmitError};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub type Decision = Result<Applied, SubmitError>;

/// Collects the commands of a request by group. Each comes with a `T` that receives its decision.
pub struct Batcher<T> {
    frames: Vec<Frame<T>>,
}

struct Frame<T> {
    group: Group,
    commands: Vec<Command>,
    receivers: Vec<T>,
}

impl<T: Send + 'static> Batcher<T> {
    pub fn new() -> Self {
        Self { frames: Vec::new() }
    }

    pub fn push(&mut self, group: &Group, command: Command, receiver: T) {
        match self.frames.iter_mut().find(|frame| frame.group.name() == group.name()) {
            Some(frame) => {
                frame.commands.push(command);
                frame.receivers.push(receiver);
            }
            None => {
                let (commands, receivers) = (vec![command], vec![receiver]);
                self.frames.push(Frame { group: group.clone(), commands, receivers });
            }
        }
    }

    /// Submits each frame in a separate task, which calls `on_decision` with each decision and
    /// the time of its arrival. The tasks continue if the request is dropped, and then drop their
    /// results.
    pub fn submit<U: Send + 'static>(
        self,
        on_decision: fn(T, Decision, Instant) -> U,
    ) -> Vec<JoinHandle<Vec<U>>> {
        let spawn = |Frame { group, commands, receivers }| {
            tokio::spawn(async move {
                let (decisions, as_of) = (group.submit_all(commands).await, Instant::now());
                let decided = receivers.into_iter().zip(decisions);
                decided.map(|(receiver, decision)| on_decision(receiver, decision, as_of)).collect()
            })
        };
        self.frames.into_iter().map(spawn).collect()
    }
}

/// A command for a group, which may already be in flight as part of a batch.
pub struct Submission {
    pub group: Group,
    command: Command,
    batched: Option<oneshot::Receiver<Decision>>,
}

impl Submission {
    pub fn new(group: &Group, command: Command) -> Self {
        Self { group: group.clone(), command, batched: None }
    }

    /// Starts these submissions as a batch.
    pub fn start_all<'a>(submissions: impl Iterator<Item = &'a mut Self>) {
        let mut batcher = Batcher::new();
        for Self { group, command, batched } in submissions {
            let (sender, receiver) = oneshot::channel();
            *batched = Some(receiver);
            batcher.push(group, command.clone(), sender);
        }
        // A receiver is gone only if nothing depends on its decision.
        batcher.submit(|sender, decision, _| drop(sender.send(decision)));
    }

    /// Waits for the decision.
    #[expect(clippy::manual_async_fn, reason = "an async fn would store the command twice")]
    pub fn decide(mut self) -> impl Future<Output = Decision> {
        async move {
            match self.batched.take() {
                Some(receiver) => receiver.await.unwrap_or(Err(SubmitError::UnknownOutcome)),
                None => self.group.submit_ref(&self.command).await,
            }
        }
    }
}
