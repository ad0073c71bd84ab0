//! A proposed entry and its responders. Every command gets exactly one result.

use std::sync::Arc;
use std::time::Instant;

use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use ratequeue_limiter::{Command, Outcome};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::error::SubmitError;
use crate::format::types::{Completion, Types};
use crate::node::NodeId;
use crate::replica::Replica;
use crate::replica::measures::Measures;

/// The result of an applied command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The log index of its entry.
    pub index: u64,
    /// The command's outcome.
    pub outcome: Outcome,
}

/// The destination of a command's result.
pub(crate) enum Responder {
    Single(oneshot::Sender<Result<Applied, SubmitError>>),
    /// A position in a batch of results.
    Batch(Arc<BatchResults>, usize),
}

impl Responder {
    pub fn send(self, result: Result<Applied, SubmitError>) {
        match self {
            // The caller may be gone.
            Self::Single(caller) => drop(caller.send(result)),
            Self::Batch(batch, position) => {
                if let Some(slot) = batch.results.lock().get_mut(position) {
                    *slot = result;
                }
            }
        }
    }
}

/// Collects the results of a batch, and sends them when its last responder is used or dropped.
pub(crate) struct BatchResults {
    results: Mutex<Vec<Result<Applied, SubmitError>>>,
    caller: Option<oneshot::Sender<Vec<Result<Applied, SubmitError>>>>,
}

impl BatchResults {
    /// Returns `count` responders and the receiver of their results.
    pub fn answers(
        count: usize,
    ) -> (impl Iterator<Item = Responder>, oneshot::Receiver<Vec<Result<Applied, SubmitError>>>)
    {
        let (caller, results_rx) = oneshot::channel();
        // A responder that is dropped unused leaves its outcome unknown.
        let results = Mutex::new(vec![Err(SubmitError::UnknownOutcome); count]);
        let batch = Arc::new(Self { results, caller: Some(caller) });
        ((0..count).map(move |position| Responder::Batch(Arc::clone(&batch), position)), results_rx)
    }
}

impl Drop for BatchResults {
    fn drop(&mut self) {
        let results = std::mem::take(self.results.get_mut());
        // The caller may be gone.
        self.caller.take().map(|caller| caller.send(results));
    }
}

/// A command queued for the proposer.
pub(crate) struct Submitted {
    pub command: Command,
    pub answer: Responder,
    /// The time of submission.
    pub since: Instant,
}

impl Submitted {
    pub fn refuse(self, error: SubmitError) {
        self.answer.send(Err(error));
    }
}

/// A responder and the time of submission.
type TimedResponder = (Responder, Instant);

/// The responders of one entry, shared by the proposer's timeout and openraft's completion.
/// Whichever comes first uses them.
#[derive(Clone)]
pub(crate) struct EntryResponders {
    answers: Arc<Mutex<Option<Vec<TimedResponder>>>>,
    /// The time of the proposal.
    pub since: Instant,
}

impl EntryResponders {
    pub fn new(answers: Vec<TimedResponder>, since: Instant) -> Self {
        Self { answers: Arc::new(Mutex::new(Some(answers))), since }
    }

    /// Returns true once the results were sent.
    pub fn answered(&self) -> bool {
        self.answers.lock().is_none()
    }

    pub fn refuse(&self, error: SubmitError) {
        for (answer, _) in self.take() {
            answer.send(Err(error));
        }
    }

    fn accept(&self, index: u64, outcomes: Vec<Outcome>, measures: &Measures) {
        let now = Instant::now();
        let mut answers = self.take().into_iter();
        for (outcome, (answer, since)) in outcomes.into_iter().zip(answers.by_ref()) {
            measures.decisions.record_time(since, now);
            answer.send(Ok(Applied { index, outcome }));
        }

        // Unreachable unless the limiter returned fewer outcomes than commands.
        for (answer, _) in answers {
            answer.send(Err(SubmitError::UnknownOutcome));
        }
    }

    fn take(&self) -> Vec<TimedResponder> {
        self.answers.lock().take().unwrap_or_default()
    }
}

/// An entry in flight. Dropping it reports an unknown outcome and releases its permit.
struct Pending {
    callers: EntryResponders,
    _in_flight: OwnedSemaphorePermit,
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.callers.refuse(SubmitError::UnknownOutcome);
    }
}

/// Returns the callback that openraft invokes when the entry is applied or abandoned.
pub(crate) fn completion(
    callers: EntryResponders,
    in_flight: OwnedSemaphorePermit,
    replica: &Replica,
) -> Completion<ClientWriteResult<Types>> {
    let pending = Pending { callers, _in_flight: in_flight };
    let (node, measures) = (replica.node, Arc::clone(&replica.measures));
    Completion::new(move |result: ClientWriteResult<Types>| match result {
        Ok(response) => pending.callers.accept(response.log_id.index, response.data.0, &measures),
        Err(error) => pending.callers.refuse(submit_error(error, node)),
    })
}

fn submit_error(error: ClientWriteError<Types>, node: NodeId) -> SubmitError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => not_leader(&forward, node),
        // The entry was appended, so another node may still commit it.
        ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::ChangeMembershipError(_)
        | ClientWriteError::PreconditionFailed(_) => SubmitError::UnknownOutcome,
    }
}

pub(crate) fn not_leader(forward: &ForwardToLeader<Types>, node: NodeId) -> SubmitError {
    match forward.reason {
        ForwardReason::LeaseExpired => SubmitError::NoQuorum,
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
            SubmitError::NotLeader { leader: forward.leader_id.filter(|leader| *leader != node) }
        }
    }
}
