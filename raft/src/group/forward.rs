//! Forwards commands and reads to the leader, which never forwards them again.
//!
//! Every command is safe to submit twice: it either carries a request id or is idempotent. After a
//! lost reply, the command is therefore resubmitted to the current leader until the retry budget
//! runs out, and only then is its outcome unknown.
//!
//! A long poll waits on this node's replica, not at the leader, so a leader change does not
//! interrupt it.

use std::slice;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use ratequeue_codec::{self as codec, schema};
use ratequeue_limiter::{Command, Grant, LEVEL_SERVED_MIN, LeaseId, LeaseView, NO_CALL, Phase};
use ratequeue_link::CallRefused;
use serde::{Deserialize, Serialize};

use crate::caps;
use crate::error::SubmitError;
use crate::group::handle::Group;
use crate::group::path::Path;
use crate::node::NodeId;
use crate::propose::proposal::Applied;
use crate::propose::space::DiskPressure;
use crate::time_left;
use crate::transport::{Channel, Target, TransportError};

/// A request to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ForwardRequest {
    /// Decide a command.
    Submit(Box<Command>),
    /// Return a log index that covers every acknowledged write.
    ReadIndex,
    /// Read a lease.
    ReadLease(LeaseId),
    /// Report whether the disk has enough free space.
    DiskPressure,
    /// Decide several commands.
    SubmitAll(Vec<Command>),
}

/// The leader's reply.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ForwardReply {
    Submitted(Box<Result<Applied, SubmitError>>),
    ReadIndex(Result<u64, SubmitError>),
    LeaseRead(Box<Result<LeaseRead, SubmitError>>),
    DiskPressure(bool),
    SubmittedAll(Vec<Result<Applied, SubmitError>>),
}

impl ForwardReply {
    fn for_each_grant(&mut self, mut edit: impl FnMut(&mut Grant)) {
        let results = match self {
            Self::Submitted(result) => slice::from_mut(result.as_mut()),
            Self::SubmittedAll(results) => results.as_mut_slice(),
            Self::LeaseRead(result) => {
                let views = result.iter_mut().filter_map(|read| read.view.as_mut());
                return views.filter_map(time_left::grant).for_each(edit);
            }
            Self::ReadIndex(_) | Self::DiskPressure(_) => return,
        };
        results.iter_mut().flatten().filter_map(time_left::grant_of).for_each(&mut edit);
    }
}

/// Decides how long a request is retried after each kind of error.
#[derive(Clone)]
pub(super) struct RetryBudget {
    since: Instant,
    /// An attempt was lost and may have taken effect.
    unknown: bool,
    without_leader: Duration,
    without_quorum: Duration,
    without_reply: Duration,
}

impl RetryBudget {
    /// Returns `Ok` if the request should be retried, or else the error to report.
    pub(super) fn after(&mut self, error: SubmitError) -> Result<(), SubmitError> {
        let limit = match error {
            SubmitError::UnknownOutcome => {
                self.unknown = true;
                self.without_reply
            }
            SubmitError::NotLeader { .. } | SubmitError::NoQuorum if self.unknown => {
                self.without_reply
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
        self.submit_ref(&command).await
    }

    /// As [`Group::submit`], for a caller that keeps the command.
    ///
    /// # Errors
    /// As [`Group::submit`].
    pub async fn submit_ref(&self, command: &Command) -> Result<Applied, SubmitError> {
        let budget = self.retry_budget();
        let first = self.submit_once(command).await;
        if first.is_ok() {
            return first;
        }
        // Boxed to keep the common future small.
        Box::pin(self.resubmit(command, budget, first)).await
    }

    /// Retries a command, given the result of its first attempt, until it is decided or the budget
    /// runs out.
    pub(super) async fn resubmit(
        &self,
        command: &Command,
        mut budget: RetryBudget,
        mut result: Result<Applied, SubmitError>,
    ) -> Result<Applied, SubmitError> {
        loop {
            match result {
                Ok(applied) => return Ok(applied),
                Err(error) => budget.after(error)?,
            }
            self.pause().await;
            result = self.submit_once(command).await;
        }
    }

    /// Returns false if a leader of the previous release could not decode the command. This node's
    /// level may be lower than the group's, while it catches up.
    pub(super) fn leader_decodes(&self, command: &Command) -> bool {
        command.level() <= self.level().max(LEVEL_SERVED_MIN)
    }

    pub(super) async fn submit_once(&self, command: &Command) -> Result<Applied, SubmitError> {
        match self.leader() {
            Some(leader) if leader != self.node() && !self.leader_decodes(command) => {
                Err(SubmitError::FeatureNotEnabled { behind: None })
            }
            // Boxed to keep the leader's future small.
            Some(leader) if leader != self.node() => {
                Box::pin(self.submit_to(leader, command)).await
            }
            Some(_) | None => {
                self.wait_for_initial_level().await?;
                let mut result = self.propose(command.clone()).await;
                self.allow_for_command(&mut result, Path::Local);
                result
            }
        }
    }

    /// As [`Group::read_barrier_local`], on any node: waits until this node has applied every
    /// acknowledged write.
    ///
    /// # Errors
    /// As [`Group::read_barrier_local`], except that a missing leader is [`SubmitError::NoQuorum`].
    pub async fn read_barrier(&self) -> Result<(), SubmitError> {
        let mut budget = self.retry_budget();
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
                    budget.after(SubmitError::NotLeader { leader: None })?
                }
                Err(error) => budget.after(error)?,
            }
            self.pause().await;
        }
    }

    /// Asks the leader for a commit notice that it may be holding back, so that a local read sees the
    /// latest entries. Unlike a barrier it never fails, and waits no longer than the notice would.
    pub async fn refresh(&self) {
        let last_index = self.raft().metrics().borrow_watched().last_log_index;
        if let Some(leader) = self.leader().filter(|leader| *leader != self.node())
            && self.inner.may_delay_notices
            && last_index > self.applied_index()
        {
            let asking = async { self.wait_applied(self.read_index_of(leader).await?).await };
            let _ = Box::pin(tokio::time::timeout(caps::COMMIT_NOTICE_DELAY, asking)).await;
        }
    }

    /// Finds another responsive voter with enough disk space.
    pub(crate) async fn voter_with_room(&self) -> Option<NodeId> {
        let answering = self.responded_within(self.timing().election_max);
        for voter in self.status().voters.into_keys().filter(|voter| answering.contains(voter)) {
            if voter != self.node()
                && matches!(
                    self.call(voter, &ForwardRequest::DiskPressure).await,
                    Ok(ForwardReply::DiskPressure(true))
                )
            {
                return Some(voter);
            }
        }
        None
    }

    pub(super) fn retry_budget(&self) -> RetryBudget {
        let election = self.timing().election_max;
        // Wait for an election in progress, but fail fast if the group has long been leaderless.
        let leaderless =
            (election * caps::LEADERLESS_ELECTIONS).saturating_sub(self.leaderless_for());
        RetryBudget {
            since: Instant::now(),
            unknown: false,
            without_leader: leaderless.min(election * 2),
            without_quorum: election / 2,
            without_reply: caps::UNKNOWN_RETRY_TIME.max(election * caps::UNKNOWN_RETRY_ELECTIONS),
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
    fn forward_timeout(&self, request: &ForwardRequest) -> Duration {
        let timing = self.timing();
        let reply = timing.election_max * 2
            + caps::SUBMIT_GRACE
            + timing.round_trip * 2
            + caps::SUBMIT_GRACE;
        let writes = matches!(request, ForwardRequest::Submit(_) | ForwardRequest::SubmitAll(_));
        reply.max(if writes { caps::FORWARD_COMMAND_TIMEOUT } else { caps::FORWARD_TIMEOUT })
    }

    async fn submit_to(&self, leader: NodeId, command: &Command) -> Result<Applied, SubmitError> {
        match self.ask(leader, &ForwardRequest::Submit(Box::new(command.clone()))).await? {
            ForwardReply::Submitted(mut result) => {
                self.on_arrival(&mut result);
                *result
            }
            ForwardReply::ReadIndex(_)
            | ForwardReply::LeaseRead(_)
            | ForwardReply::DiskPressure(_)
            | ForwardReply::SubmittedAll(_) => Err(SubmitError::UnknownOutcome),
        }
    }

    /// Adapts the leader's result for the client of this node.
    pub(super) fn on_arrival(&self, result: &mut Result<Applied, SubmitError>) {
        self.allow_for_command(result, Path::Forwarded);
        // A stopping leader transfers leadership, so retry with the next one.
        if let Err(error @ SubmitError::ShuttingDown) = result {
            *error = SubmitError::NotLeader { leader: None };
        }
    }

    pub(super) async fn read_index_of(&self, leader: NodeId) -> Result<u64, SubmitError> {
        match self.ask(leader, &ForwardRequest::ReadIndex).await? {
            ForwardReply::ReadIndex(Err(SubmitError::ShuttingDown)) => {
                Err(SubmitError::NotLeader { leader: None })
            }
            ForwardReply::ReadIndex(result) => result,
            ForwardReply::Submitted(_)
            | ForwardReply::LeaseRead(_)
            | ForwardReply::DiskPressure(_)
            | ForwardReply::SubmittedAll(_) => Err(SubmitError::UnknownOutcome),
        }
    }

    pub(super) async fn ask(
        &self,
        leader: NodeId,
        request: &ForwardRequest,
    ) -> Result<ForwardReply, SubmitError> {
        let sent = Instant::now();
        let mut reply = self.call_leader(leader, request).await?;
        reply.for_each_grant(|grant| time_left::age(grant, sent.elapsed()));
        match &reply {
            ForwardReply::Submitted(result) => self.note_reply(result.as_ref().as_ref().err()),
            ForwardReply::ReadIndex(result) => self.note_reply(result.as_ref().err()),
            ForwardReply::LeaseRead(result) => self.note_reply(result.as_ref().as_ref().err()),
            ForwardReply::SubmittedAll(results) => {
                results.iter().for_each(|result| self.note_reply(result.as_ref().err()));
            }
            ForwardReply::DiskPressure(_) => {}
        }
        Ok(reply)
    }

    fn note_reply(&self, error: Option<&SubmitError>) {
        match error {
            None => self.record_quorum(true),
            Some(SubmitError::NoQuorum) => self.record_quorum(false),
            Some(_) => {}
        }
    }

    async fn call_leader(
        &self,
        leader: NodeId,
        request: &ForwardRequest,
    ) -> Result<ForwardReply, SubmitError> {
        let mut roles = self.roles();
        let deposed = roles.wait_for(|role| role.leader.is_some_and(|other| other != leader));
        tokio::select! {
            biased; // Prefer a reply that has already arrived.
            reply = self.call(leader, request) => reply,
            // Do not wait for a stalled or partitioned leader: its successor knows what it decided.
            _ = deposed => Err(SubmitError::UnknownOutcome),
        }
    }

    /// Sends a request to any member of the group.
    async fn call(
        &self,
        node: NodeId,
        request: &ForwardRequest,
    ) -> Result<ForwardReply, SubmitError> {
        let Some(address) = self.address_of(node) else {
            return Err(SubmitError::NotLeader { leader: Some(node) });
        };

        let frame = codec::encode(schema::FORWARD_QUESTION, request)
            .map_err(|_too_large| SubmitError::Overloaded)?;
        let to = Target { group: self.name().to_owned(), node, address };
        let call = self.transport().call(&to, Channel::Forward, frame.into());

        let reply = match tokio::time::timeout(self.forward_timeout(request), call).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(TransportError::Unreachable(_))) => {
                return Err(SubmitError::NotLeader { leader: Some(node) });
            }
            Ok(Err(TransportError::Overloaded)) => return Err(SubmitError::Overloaded),
            Ok(Err(TransportError::Broken(_))) | Err(_) => return Err(SubmitError::UnknownOutcome),
        };

        codec::decode(schema::FORWARD_ANSWER, &reply).map_err(|error| {
            tracing::warn!(group = self.name(), node, %error, "failed to decode a reply from a peer");
            SubmitError::UnknownOutcome
        })
    }

    /// Serves a request that another member forwarded. It is never forwarded again.
    ///
    /// # Errors
    /// The frame cannot be decoded, so it had no effect.
    pub async fn receive_forwarded(
        &self,
        from: NodeId,
        frame: Bytes,
    ) -> Result<Bytes, CallRefused> {
        let arrived = Instant::now();
        let request: ForwardRequest = codec::decode(schema::FORWARD_QUESTION, &frame)
            .map_err(|error| CallRefused(error.to_string()))?;
        let forwarders = &self.replica().forwarders;
        if !matches!(request, ForwardRequest::ReadIndex) {
            forwarders.record(from, caps::FORWARDER_TIME);
        }
        let mut reply = match request {
            ForwardRequest::Submit(command) => {
                ForwardReply::Submitted(Box::new(self.submit_local(*command).await))
            }
            ForwardRequest::ReadIndex => {
                let read = self.read_barrier_local().await;
                forwarders.record(from, caps::READER_TIME);
                ForwardReply::ReadIndex(read.map(|()| self.applied_index().unwrap_or_default()))
            }
            ForwardRequest::ReadLease(lease) => {
                ForwardReply::LeaseRead(Box::new(self.read_lease_local(lease).await))
            }
            ForwardRequest::DiskPressure => ForwardReply::DiskPressure(self.has_room()),
            ForwardRequest::SubmitAll(commands) => {
                ForwardReply::SubmittedAll(self.submit_all_local(commands).await)
            }
        };

        reply.for_each_grant(|grant| time_left::rewind(grant, arrived.elapsed()));

        // The command may have been decided, so an oversized reply must not look like a rejection.
        // The link would turn it into one.
        let encoded = match codec::encode(schema::FORWARD_ANSWER, &reply) {
            Ok(frame) if frame.len() <= caps::FORWARD_REPLY_BYTES_MAX => Ok(frame),
            Ok(_) | Err(_) => codec::encode(
                schema::FORWARD_ANSWER,
                &ForwardReply::Submitted(Box::new(Err(SubmitError::UnknownOutcome))),
            ),
        };
        encoded.map(Bytes::from).map_err(|error| CallRefused(error.to_string()))
    }
}

/// A lease as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRead {
    /// `None` if the lease does not exist or was evicted. Its times count from now.
    pub view: Option<LeaseView>,
    /// The number of the last request that attached to the lease, if known.
    pub call: u64,
    /// False while the lease is held but unclaimed.
    pub claimed: bool,
}

impl Group {
    /// Reads a lease from the leader, regardless of what this node has applied.
    ///
    /// # Errors
    /// As [`Group::read_barrier`].
    pub async fn read_lease(&self, lease: LeaseId) -> Result<LeaseRead, SubmitError> {
        let mut budget = self.retry_budget();
        loop {
            let (result, path) = match self.leader() {
                Some(leader) if leader != self.node() => {
                    (self.read_lease_at(leader, lease).await, Path::Forwarded)
                }
                Some(_) | None => (self.read_lease_local(lease).await, Path::Local),
            };
            match result {
                Ok(mut lease_read) => {
                    self.allow_for_read(&mut lease_read, path);
                    return Ok(lease_read);
                }
                // A lost read has no effect.
                Err(SubmitError::UnknownOutcome) => {
                    budget.after(SubmitError::NotLeader { leader: None })?
                }
                Err(error) => budget.after(error)?,
            }
            self.pause().await;
        }
    }

    /// Reads a lease on the leader.
    pub(super) async fn read_lease_local(&self, lease: LeaseId) -> Result<LeaseRead, SubmitError> {
        self.lease_read_barrier().await?;
        let read = self.lease_read(lease);
        // The client would wait forever for an expiry that cannot be written.
        let phase = read.view.as_ref().map(|view| &view.phase);
        if matches!(phase, Some(Phase::Held(grant)) if grant.expires_in_ms == 0)
            && self.disk().is_some_and(|disk| disk.room == DiskPressure::Gone)
        {
            return Err(SubmitError::StorageFull);
        }
        Ok(read)
    }

    async fn read_lease_at(
        &self,
        leader: NodeId,
        lease: LeaseId,
    ) -> Result<LeaseRead, SubmitError> {
        match self.ask(leader, &ForwardRequest::ReadLease(lease)).await? {
            ForwardReply::LeaseRead(result) => match *result {
                Err(SubmitError::ShuttingDown) => Err(SubmitError::NotLeader { leader: None }),
                result => result,
            },
            ForwardReply::Submitted(_)
            | ForwardReply::ReadIndex(_)
            | ForwardReply::DiskPressure(_)
            | ForwardReply::SubmittedAll(_) => Err(SubmitError::UnknownOutcome),
        }
    }

    fn lease_read(&self, lease: LeaseId) -> LeaseRead {
        self.read_now(|state, now| {
            let (call, claimed) = state.caller(lease).unwrap_or((NO_CALL, true));
            LeaseRead { view: state.lease(lease, now), call, claimed }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn retry_budget() -> RetryBudget {
        RetryBudget {
            since: Instant::now(),
            unknown: false,
            without_leader: Duration::ZERO,
            without_quorum: Duration::ZERO,
            without_reply: Duration::from_secs(4),
        }
    }

    #[test]
    fn an_outcome_stays_unknown_after_a_lost_attempt() {
        let mut budget = retry_budget();
        assert_eq!(budget.after(SubmitError::UnknownOutcome), Ok(()));
        assert_eq!(budget.after(SubmitError::NoQuorum), Ok(()));
        assert_eq!(budget.after(SubmitError::Overloaded), Err(SubmitError::UnknownOutcome));
    }

    #[test]
    fn no_leader_means_no_quorum() {
        let error = retry_budget().after(SubmitError::NotLeader { leader: None });
        assert_eq!(error, Err(SubmitError::NoQuorum));
        assert_eq!(retry_budget().after(SubmitError::StorageFull), Err(SubmitError::StorageFull));
    }

    /// Change these bytes only together with a new schema ordinal.
    #[test]
    fn has_its_golden_bytes() {
        let hex =
            |bytes: Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let request = codec::encode(
            schema::FORWARD_QUESTION,
            &ForwardRequest::Submit(Box::new(Command::Tick)),
        )
        .unwrap();
        let reply = codec::encode(
            schema::FORWARD_ANSWER,
            &ForwardReply::ReadIndex(Err(SubmitError::NoQuorum)),
        )
        .unwrap();
        assert_eq!(hex(request), "5251010a02000000887381480007");
        assert_eq!(hex(reply), "5251010b030000003623abb7010100");
    }
}
