//! Forwards commands and reads to the leader, which never forwards them again.
//!
//! Every command is safe to submit twice: it either carries a request id or is idempotent. After a
//! lost reply, the command is therefore resubmitted to the current leader until the retry budget
//! runs out, and only then is its outcome unknown.
//!
//! A long poll waits on this node's replica, not at the leader, so a leader change does not
//! interrupt it.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ratequeue_codec::{self as codec, schema};
use ratequeue_limiter::{Command, LEVEL_BATCH, LEVEL_CALLERS, LEVEL_FIRST, LeaseId};
use ratequeue_link::CallRefused;
use serde::{Deserialize, Serialize};

use crate::caps;
use crate::error::SubmitError;
use crate::group::handle::Group;
use crate::group::read::LeaseRead;
use crate::node::NodeId;
use crate::propose::proposal::Applied;
use crate::time_left;
use crate::transport::{Lane, Target, TransportError};

/// A request to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Question {
    /// Decide a command.
    Submit(Box<Command>),
    /// Return a log index that covers every acknowledged write.
    ReadIndex,
    /// Read a lease.
    Look(LeaseId),
    /// Report whether the disk has enough free space.
    DiskPressure,
    /// Decide several commands.
    SubmitAll(Vec<Command>),
}

impl Question {
    /// Returns the feature level that a node needs to decode this request.
    pub(super) fn level(&self) -> u32 {
        match self {
            Self::Submit(command) => command.level(),
            Self::ReadIndex => LEVEL_FIRST,
            Self::Look(_) | Self::DiskPressure => LEVEL_CALLERS,
            Self::SubmitAll(commands) => {
                commands.iter().map(Command::level).fold(LEVEL_BATCH, u32::max)
            }
        }
    }
}

/// The leader's reply.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Submitted(Box<Result<Applied, SubmitError>>),
    ReadIndex(Result<u64, SubmitError>),
    LeaseRead(Box<Result<LeaseRead, SubmitError>>),
    DiskPressure(bool),
    SubmittedAll(Vec<Result<Applied, SubmitError>>),
}

/// Decides how long a request is retried after each kind of error.
#[derive(Clone)]
pub(super) struct Patience {
    since: Instant,
    /// An attempt was lost and may have taken effect.
    unknown: bool,
    without_leader: Duration,
    without_quorum: Duration,
    without_answer: Duration,
}

impl Patience {
    /// Returns `Ok` if the request should be retried, or else the error to report.
    pub(super) fn after(&mut self, error: SubmitError) -> Result<(), SubmitError> {
        let limit = match error {
            SubmitError::UnknownOutcome => {
                self.unknown = true;
                self.without_answer
            }
            SubmitError::NotLeader { .. } | SubmitError::NoQuorum if self.unknown => {
                self.without_answer
            }
            // The leader has already waited for its quorum.
            SubmitError::NoQuorum => self.without_leader.min(self.without_quorum),
            SubmitError::NotLeader { .. } => self.without_leader,
            SubmitError::ShuttingDown
            | SubmitError::Overloaded
            | SubmitError::StorageFull
            | SubmitError::FeatureNotEnabled { .. } => Duration::ZERO,
        };

        if self.since.elapsed() < limit {
            return Ok(());
        }

        if self.unknown {
            return Err(SubmitError::UnknownOutcome);
        }

        let leaderless = matches!(error, SubmitError::NotLeader { .. });
        Err(if leaderless { SubmitError::NoQuorum } else { error })
    }
}

impl Group {
    /// As [`Group::submit_local`], but forwards to the leader and retries after a lost reply. This
    /// node may apply the command a moment after it returns.
    ///
    /// # Errors
    /// As [`Group::submit_local`], except that a missing leader is [`SubmitError::NoQuorum`].
    pub async fn submit(&self, command: Command) -> Result<Applied, SubmitError> {
        let patience = self.patience();
        let first = self.submit_once(&command).await;
        if first.is_ok() {
            return first;
        }
        // Boxed to keep the common future small.
        Box::pin(self.submit_again(command, patience, first)).await
    }

    /// Retries a command, given the result of its first attempt, until it is decided or the budget
    /// runs out.
    pub(super) async fn submit_again(
        &self,
        command: Command,
        mut patience: Patience,
        mut result: Result<Applied, SubmitError>,
    ) -> Result<Applied, SubmitError> {
        loop {
            match result {
                Ok(applied) => return Ok(applied),
                Err(error) => patience.after(error)?,
            }
            self.pause().await;
            result = self.submit_once(&command).await;
        }
    }

    pub(super) async fn submit_once(&self, command: &Command) -> Result<Applied, SubmitError> {
        match self.leader() {
            // An older leader could not even decode the command.
            Some(leader) if leader != self.node() && command.level() > self.level() => {
                Err(SubmitError::FeatureNotEnabled { behind: None })
            }
            Some(leader) if leader != self.node() => self.submit_to(leader, command).await,
            Some(_) | None => self.submit_local(command.clone()).await,
        }
    }

    /// As [`Group::read_barrier_local`], on any node: waits until this node has applied every
    /// acknowledged write.
    ///
    /// # Errors
    /// As [`Group::read_barrier_local`], except that a missing leader is [`SubmitError::NoQuorum`].
    pub async fn read_barrier(&self) -> Result<(), SubmitError> {
        let mut patience = self.patience();
        loop {
            let result = match self.leader() {
                Some(leader) if leader != self.node() => match self.read_index_of(leader).await {
                    Ok(index) => self.wait_applied(index).await,
                    Err(error) => Err(error),
                },
                Some(_) | None => self.read_barrier_local().await,
            };
            match result {
                Ok(()) => return Ok(()),
                // A lost read has no effect.
                Err(SubmitError::UnknownOutcome) => {
                    patience.after(SubmitError::NotLeader { leader: None })?
                }
                Err(error) => patience.after(error)?,
            }
            self.pause().await;
        }
    }

    /// Finds another responsive voter with enough disk space.
    pub(crate) async fn voter_with_room(&self) -> Option<NodeId> {
        if self.level() < Question::DiskPressure.level() {
            return None;
        }
        let answering = self.answered_within(self.timing().election_max);
        for voter in self.status().voters.into_keys().filter(|voter| answering.contains(voter)) {
            if voter != self.node()
                && matches!(
                    self.call(voter, &Question::DiskPressure).await,
                    Ok(Answer::DiskPressure(true))
                )
            {
                return Some(voter);
            }
        }
        None
    }

    pub(super) fn patience(&self) -> Patience {
        let election = self.timing().election_max;
        // Wait for an election in progress, but fail fast if the group has long been leaderless.
        let leaderless =
            (election * caps::LEADERLESS_ELECTIONS).saturating_sub(self.leaderless_for());
        Patience {
            since: Instant::now(),
            unknown: false,
            without_leader: leaderless.min(election * 2),
            without_quorum: election / 2,
            without_answer: caps::UNKNOWN_PATIENCE.max(election * caps::UNKNOWN_PATIENCE_ELECTIONS),
        }
    }

    /// Sleeps briefly, or until the leader changes.
    pub(super) async fn pause(&self) {
        let mut roles = self.roles();
        tokio::select! {
            _ = roles.changed() => {}
            () = tokio::time::sleep(caps::RETRY_PAUSE) => {}
        }
    }

    /// Longer than the leader may take to answer, and the way there and back: what it says for
    /// certain is not to be taken for lost.
    fn forward_timeout(&self, question: &Question) -> Duration {
        let timing = self.timing();
        let answer = timing.election_max * 2
            + caps::SUBMIT_GRACE
            + timing.round_trip * 2
            + caps::SUBMIT_GRACE;
        let writes = matches!(question, Question::Submit(_) | Question::SubmitAll(_));
        answer.max(if writes { caps::FORWARD_COMMAND_TIMEOUT } else { caps::FORWARD_TIMEOUT })
    }

    async fn submit_to(&self, leader: NodeId, command: &Command) -> Result<Applied, SubmitError> {
        let asked = Instant::now();
        match self.ask(leader, &Question::Submit(Box::new(command.clone()))).await? {
            Answer::Submitted(mut result) => {
                arrived(&mut result, asked.elapsed());
                *result
            }
            Answer::ReadIndex(_)
            | Answer::LeaseRead(_)
            | Answer::DiskPressure(_)
            | Answer::SubmittedAll(_) => Err(SubmitError::UnknownOutcome),
        }
    }

    pub(super) async fn read_index_of(&self, leader: NodeId) -> Result<u64, SubmitError> {
        match self.ask(leader, &Question::ReadIndex).await? {
            Answer::ReadIndex(Err(SubmitError::ShuttingDown)) => {
                Err(SubmitError::NotLeader { leader: None })
            }
            Answer::ReadIndex(result) => result,
            Answer::Submitted(_)
            | Answer::LeaseRead(_)
            | Answer::DiskPressure(_)
            | Answer::SubmittedAll(_) => Err(SubmitError::UnknownOutcome),
        }
    }

    pub(super) async fn ask(
        &self,
        leader: NodeId,
        question: &Question,
    ) -> Result<Answer, SubmitError> {
        let answer = self.call_leader(leader, question).await?;
        match &answer {
            Answer::Submitted(result) => self.note_answer(result.as_ref().as_ref().err()),
            Answer::ReadIndex(result) => self.note_answer(result.as_ref().err()),
            Answer::LeaseRead(result) => self.note_answer(result.as_ref().as_ref().err()),
            Answer::SubmittedAll(results) => {
                results.iter().for_each(|result| self.note_answer(result.as_ref().err()));
            }
            Answer::DiskPressure(_) => {}
        }
        Ok(answer)
    }

    fn note_answer(&self, error: Option<&SubmitError>) {
        match error {
            None => self.record_quorum(true),
            Some(SubmitError::NoQuorum) => self.record_quorum(false),
            Some(_) => {}
        }
    }

    async fn call_leader(
        &self,
        leader: NodeId,
        question: &Question,
    ) -> Result<Answer, SubmitError> {
        let mut roles = self.roles();
        let deposed = roles.wait_for(|role| role.leader.is_some_and(|other| other != leader));
        tokio::select! {
            biased; // Prefer a reply that has already arrived.
            answer = self.call(leader, question) => answer,
            // Do not wait for a stalled or partitioned leader: its successor knows what it decided.
            _ = deposed => Err(SubmitError::UnknownOutcome),
        }
    }

    /// Sends a request to any member of the group.
    async fn call(&self, node: NodeId, question: &Question) -> Result<Answer, SubmitError> {
        let Some(address) = self.address_of(node) else {
            return Err(SubmitError::NotLeader { leader: Some(node) });
        };

        let frame = codec::encode(schema::FORWARD_QUESTION, question)
            .map_err(|_too_large| SubmitError::Overloaded)?;
        let to = Target { group: self.name().to_owned(), node, address };
        let call = self.transport().call(&to, Lane::Forward, frame.into());

        let answer = match tokio::time::timeout(self.forward_timeout(question), call).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(TransportError::Unreachable(_))) => {
                return Err(SubmitError::NotLeader { leader: Some(node) });
            }
            Ok(Err(TransportError::Overloaded)) => return Err(SubmitError::Overloaded),
            Ok(Err(TransportError::Broken(_))) | Err(_) => return Err(SubmitError::UnknownOutcome),
        };

        codec::decode(schema::FORWARD_ANSWER, &answer).map_err(|error| {
            tracing::warn!(group = self.name(), node, %error, "the answer of a node cannot be read");
            SubmitError::UnknownOutcome
        })
    }

    /// Serves a request that another member forwarded. It is never forwarded again.
    ///
    /// # Errors
    /// The frame cannot be decoded, so it had no effect.
    pub async fn receive_forwarded(&self, frame: Bytes) -> Result<Bytes, CallRefused> {
        let question = codec::decode(schema::FORWARD_QUESTION, &frame)
            .map_err(|error| CallRefused(error.to_string()))?;
        let answer = match question {
            Question::Submit(command) => {
                Answer::Submitted(Box::new(self.submit_local(*command).await))
            }
            Question::ReadIndex => Answer::ReadIndex(
                self.read_barrier_local().await.map(|()| self.applied_index().unwrap_or_default()),
            ),
            Question::Look(lease) => Answer::LeaseRead(Box::new(self.look_here(lease).await)),
            Question::DiskPressure => Answer::DiskPressure(self.has_room()),
            Question::SubmitAll(commands) => {
                Answer::SubmittedAll(self.submit_all_local(commands).await)
            }
        };

        // The command may have been decided, so an oversized reply must not look like a rejection.
        let encoded = codec::encode(schema::FORWARD_ANSWER, &answer).or_else(|_too_large| {
            codec::encode(
                schema::FORWARD_ANSWER,
                &Answer::Submitted(Box::new(Err(SubmitError::UnknownOutcome))),
            )
        });
        encoded.map(Bytes::from).map_err(|error| CallRefused(error.to_string()))
    }
}

/// Adjusts the leader's result for its time in transit.
pub(super) fn arrived(result: &mut Result<Applied, SubmitError>, way: Duration) {
    match result {
        Ok(applied) => time_left::take_off(&mut applied.outcome, way),
        // A stopping leader transfers leadership, so retry with the next one.
        Err(error @ SubmitError::ShuttingDown) => *error = SubmitError::NotLeader { leader: None },
        Err(_) => {}
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn patience() -> Patience {
        Patience {
            since: Instant::now(),
            unknown: false,
            without_leader: Duration::ZERO,
            without_quorum: Duration::ZERO,
            without_answer: Duration::from_secs(4),
        }
    }

    #[test]
    fn what_was_lost_once_stays_unknown() {
        let mut patience = patience();
        assert_eq!(patience.after(SubmitError::UnknownOutcome), Ok(()));
        assert_eq!(patience.after(SubmitError::NoQuorum), Ok(()));
        assert_eq!(patience.after(SubmitError::Overloaded), Err(SubmitError::UnknownOutcome));
    }

    #[test]
    fn no_leader_means_no_quorum() {
        let error = patience().after(SubmitError::NotLeader { leader: None });
        assert_eq!(error, Err(SubmitError::NoQuorum));
        assert_eq!(patience().after(SubmitError::StorageFull), Err(SubmitError::StorageFull));
    }

    /// Change these bytes only together with a new schema ordinal.
    #[test]
    fn has_its_golden_bytes() {
        let hex =
            |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let question =
            codec::encode(schema::FORWARD_QUESTION, &Question::Submit(Box::new(Command::Tick)))
                .unwrap();
        let answer =
            codec::encode(schema::FORWARD_ANSWER, &Answer::ReadIndex(Err(SubmitError::NoQuorum)))
                .unwrap();
        assert_eq!(hex(question), "5251010a02000000887381480007");
        assert_eq!(hex(answer), "5251010b030000003623abb7010100");
    }
}
