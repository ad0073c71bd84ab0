//! [`Group`], the handle of a Raft group.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::BoxStream;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use ratequeue_limiter::{Command, LogTime, State};
use ratequeue_storage::Fsyncs;
use tokio::sync::{mpsc, oneshot, watch};

use crate::caps;
use crate::consensus::receive;
use crate::consensus::state_machine::Raft;
use crate::error::SubmitError;
use crate::group::inner::Inner;
use crate::group::status::{CheckpointStatus, GroupMeasures, GroupStatus, NodeRole};
use crate::health::Health;
use crate::node::{Address, NodeId};
use crate::propose::proposal::{self, Applied, BatchResults, Responder, Submitted};
use crate::propose::proposer;
use crate::propose::space::{DiskPressure, DiskStatus};
use crate::replica::Replica;
use crate::replica::checkpoint_trigger::CheckpointSkipped;
use crate::replica::journal::EventReader;
use crate::replica::role::Role;
use crate::time_left;
use crate::timing::Timing;
use crate::transport::{Channel, Transport};

/// One Raft group on this node. Clones share the group. It stops gracefully with
/// [`Group::shutdown`], or abruptly when the last handle is dropped.
#[derive(Clone)]
pub struct Group {
    pub(super) inner: Arc<Inner>,
}

/// A handle that does not keep the group alive.
pub(crate) struct WeakGroup(Weak<Inner>);

impl WeakGroup {
    pub fn upgrade(&self) -> Option<Group> {
        self.0.upgrade().map(|inner| Group { inner })
    }
}

impl Group {
    /// Returns the group's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.inner.replica.group
    }

    /// Returns this node's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.inner.replica.node
    }

    /// Returns true if this node knows of any members.
    pub async fn is_formed(&self) -> bool {
        self.inner.raft.is_initialized().await.unwrap_or(false)
    }

    /// Proposes a command on this node, and returns its outcome once it is committed and applied
    /// here. Gives up after about two election timeouts without a quorum, and waits longer for a
    /// slow disk.
    ///
    /// # Errors
    /// See [`SubmitError`] for whether the command may have taken effect.
    pub async fn submit_local(&self, command: Command) -> Result<Applied, SubmitError> {
        self.wait_for_initial_level().await?;
        self.propose(command).await
    }

    /// Queues a command at once, so that the future does not hold it.
    pub(super) fn propose(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Applied, SubmitError>> {
        let (answer, answered) = oneshot::channel();
        self.enqueue(Submitted {
            command,
            answer: Responder::Single(answer),
            since: Instant::now(),
        });
        async move {
            // The responder is dropped unused only if the proposer is gone.
            let mut applied = answered.await.unwrap_or(Err(SubmitError::UnknownOutcome))?;
            // Account for the time since the entry's timestamp.
            time_left::show(&mut applied, self.inner.replica.clock.now());
            Ok(applied)
        }
    }

    /// Like [`Group::submit_local`] for several commands, which usually share an entry. Each is
    /// decided separately, in order.
    pub(super) async fn submit_all_local(
        &self,
        commands: Vec<Command>,
    ) -> Vec<Result<Applied, SubmitError>> {
        if let Err(error) = self.wait_for_initial_level().await {
            return vec![Err(error); commands.len()];
        }
        let (count, since) = (commands.len(), Instant::now());
        let (answers, answered) = BatchResults::answers(count);
        for (command, answer) in commands.into_iter().zip(answers) {
            self.enqueue(Submitted { command, answer, since });
        }

        let unknown = |_lost| vec![Err(SubmitError::UnknownOutcome); count];
        let mut results = answered.await.unwrap_or_else(unknown);
        let now = self.inner.replica.clock.now();
        for applied in results.iter_mut().flatten() {
            time_left::show(applied, now);
        }
        results
    }

    fn enqueue(&self, submitted: Submitted) {
        self.inner.gather.begin();
        match self.inner.queue.try_send(submitted) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(submitted)) => {
                submitted.refuse(SubmitError::Overloaded);
            }
            Err(mpsc::error::TrySendError::Closed(submitted)) => {
                submitted.refuse(SubmitError::ShuttingDown);
            }
        }
    }

    /// Waits until [`Group::read`] reflects everything acknowledged before this call. Leader only.
    ///
    /// # Errors
    /// [`SubmitError::NotLeader`], [`SubmitError::NoQuorum`] or [`SubmitError::ShuttingDown`], and
    /// [`SubmitError::StorageFull`] if a new group cannot log its feature level.
    pub async fn read_barrier_local(&self) -> Result<(), SubmitError> {
        self.wait_for_initial_level().await?;

        if self.is_leader() && self.leaderless_for() > self.inner.timing.election_max {
            return Err(SubmitError::NoQuorum);
        }

        let option = LinearizerOption::new(Some(self.inner.timing.read_lease()), true)
            .with_wait_timeout(self.inner.timing.election_max);
        // openraft handles no request while it syncs a vote.
        let reading = self.inner.raft.ensure_linearizable(option);
        let reading = tokio::time::timeout(self.inner.timing.response_timeout(), reading);
        // Boxed to keep the callers' futures small.
        match Box::pin(reading).await.map_err(|_elapsed| SubmitError::NoQuorum)? {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(proposal::not_leader(&forward, self.node()))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                Err(SubmitError::NoQuorum)
            }
            Err(RaftError::Fatal(_)) => Err(SubmitError::ShuttingDown),
        }
    }

    /// Like [`Group::read_barrier_local`], for reads that promise how much time a lease has left.
    ///
    /// A restarted node's clock is behind the others'. Committing one timestamp sets the clock of
    /// every possible successor back to it, so that none expires a lease earlier than promised.
    pub(super) async fn lease_read_barrier(&self) -> Result<(), SubmitError> {
        self.read_barrier_local().await?;
        if self.inner.replica.has_unshared_clock() {
            Box::pin(self.submit_local(Command::Tick)).await?;
        }
        Ok(())
    }

    /// Reads this node's state, which may be stale. Keep `read` short, because it blocks apply.
    pub fn read<R>(&self, read: impl FnOnce(&State) -> R) -> R {
        self.inner.replica.read(read)
    }

    /// Like [`Group::read`], and also passes this node's estimate of the current log time.
    pub fn read_now<R>(&self, read: impl FnOnce(&State, LogTime) -> R) -> R {
        self.inner.replica.read_now(read)
    }

    /// Like [`Group::read_now`], and also passes the last log index that the state includes.
    pub fn read_applied<R>(&self, read: impl FnOnce(&State, LogTime, u64) -> R) -> R {
        self.inner.replica.read_applied(read)
    }

    /// Subscribes to the events that this node applies after a log index, or from now on. The
    /// journal retains the last [`caps::JOURNAL_EVENTS_MAX`] events.
    #[must_use]
    pub fn events(&self, after: Option<u64>) -> EventReader {
        let after = after.unwrap_or_else(|| self.applied_index().unwrap_or_default());
        EventReader::new(&self.inner.replica, after)
    }

    /// Returns this node's view of the group.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        let mut status = GroupStatus::of(self.name(), &self.inner.raft.metrics().borrow_watched());
        if status.role == NodeRole::Leader
            && let Some(successor) = self.last_leader().filter(|leader| *leader != self.node())
        {
            // openraft is still syncing the new vote.
            (status.role, status.leader) = (NodeRole::Follower, Some(successor));
            status.progress.clear();
        }
        status.checkpoint = self.inner.slots.newest_intact().map(|newest| CheckpointStatus {
            sequence: newest.header.sequence,
            applied: newest.header.applied.map(|id| id.index),
            records: newest.header.records,
            bytes: newest.bytes,
            age: Duration::from_micros(self.inner.replica.clock.now().since_us(newest.time)),
        });
        status.checkpoint_read_errors = self.inner.slots.read_errors();
        status.log_bytes = self.inner.log.disk_bytes();
        status.replay_bytes = self.inner.replica.checkpoints.bytes();
        status
    }

    /// Returns the measurements taken on this node since the group was opened.
    #[must_use]
    pub fn measures(&self) -> GroupMeasures {
        let measures = &self.inner.replica.measures;
        GroupMeasures {
            decisions_us: measures.decisions.counts(),
            entry_commands: measures.entry_commands.counts(),
            durable_us: measures.durable.counts(),
            fsyncs: self.inner.log.fsyncs(),
        }
    }

    /// Returns the fsyncs of this node's log, including one that has not returned.
    #[must_use]
    pub fn fsyncs(&self) -> Fsyncs {
        self.inner.log.fsyncs()
    }

    /// Starts writing the commit index to disk, which otherwise waits for the next entry.
    pub fn flush_commit(&self) {
        self.inner.log.flush();
    }

    /// Starts a sync of the log even if nothing has changed, so that [`Group::fsyncs`] measures it.
    pub fn probe_disk(&self) {
        self.inner.probe_disk();
    }

    /// Returns the disk status, or `None` if free space cannot be read. Blocks briefly.
    #[must_use]
    pub fn disk(&self) -> Option<DiskStatus> {
        self.inner.space.status()
    }

    /// Returns the last applied index (0 if none) and the state's digest, which is equal on all
    /// nodes at that index.
    pub async fn digest(&self) -> (u64, u64) {
        let mut machine = self.inner.replica.machine.write();
        (machine.applied.map_or(0, |id| id.index), machine.state.digest())
    }

    /// Enables elections on a node that was opened without them.
    pub fn may_lead(&self) {
        self.inner.raft.runtime_config().elect(true);
    }

    /// Watches the group's health. The process must exit after [`Health::Failed`].
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Health> {
        self.inner.health.subscribe()
    }

    /// Returns true if this node believes that it leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.inner.replica.roles.leading()
    }

    /// Handles a frame that another member sent with [`Transport::call`].
    pub async fn receive(&self, frame: Bytes) -> Bytes {
        let Inner { raft, replica, slots, campaigns, .. } = &*self.inner;
        receive::one(raft, replica, slots, campaigns, frame).await
    }

    /// Handles the frames that another member sends with [`Transport::stream`]. They must arrive in
    /// order. The returned stream must be polled, and dropping it ends the exchange.
    #[must_use]
    pub fn receive_stream(
        &self,
        channel: Channel,
        frames: BoxStream<'static, Bytes>,
    ) -> BoxStream<'static, Bytes> {
        match channel {
            Channel::Control | Channel::Log => {
                receive::appends(&self.inner.raft, Arc::clone(&self.inner.replica), frames)
            }
            Channel::Forward | Channel::Call => Box::pin(futures::stream::empty()),
            Channel::Bulk => {
                receive::snapshot(self.inner.raft.clone(), Arc::clone(&self.inner.slots), frames)
            }
        }
    }

    /// Writes a checkpoint now and returns its last log index.
    ///
    /// # Errors
    /// If the checkpoint was deferred or failed.
    pub async fn checkpoint(&self) -> Result<Option<u64>, CheckpointSkipped> {
        let header = self.inner.replica.checkpoints.request().await?;
        Ok(header.applied.map(|id| id.index))
    }

    #[cfg(test)]
    pub(crate) fn close_log(&self) {
        // Only writing the mark can fail, and the files are closed regardless.
        let _ = self.inner.log.close();
    }
}

impl Group {
    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    #[cfg(test)]
    pub(crate) fn log(&self) -> &ratequeue_storage::LogStore {
        &self.inner.log
    }

    pub(crate) fn replica(&self) -> &Arc<Replica> {
        &self.inner.replica
    }

    pub(crate) fn transport(&self) -> &Arc<dyn Transport> {
        &self.inner.transport
    }

    pub(crate) fn timing(&self) -> Timing {
        self.inner.timing
    }

    pub(crate) fn downgrade(&self) -> WeakGroup {
        WeakGroup(Arc::downgrade(&self.inner))
    }

    /// Returns the feature level that this node has applied.
    #[must_use]
    pub fn level(&self) -> u32 {
        self.inner.replica.level()
    }

    pub(crate) fn has_room(&self) -> bool {
        self.inner.space.room() == DiskPressure::Enough
    }

    /// Returns the last log index that this node has applied.
    #[must_use]
    pub fn applied_index(&self) -> Option<u64> {
        self.inner.replica.machine.read().applied.map(|id| id.index)
    }

    /// Returns the time at which this node last applied an entry.
    #[must_use]
    pub fn applied_at(&self) -> Option<Instant> {
        *self.inner.replica.applied_at.lock()
    }

    /// Returns the voters and learners as of the last applied entry. Base decisions on these,
    /// because [`Group::addresses`] may include uncommitted changes.
    #[must_use]
    pub fn members_applied(&self) -> BTreeMap<NodeId, Address> {
        let machine = self.inner.replica.machine.read();
        machine
            .membership
            .membership()
            .nodes()
            .map(|(id, address)| (*id, address.clone()))
            .collect()
    }

    /// Returns the voters and learners as of the last entry in the log, committed or not. Use these
    /// for communication.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<NodeId, Address> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics
            .membership_config
            .membership()
            .nodes()
            .map(|(id, address)| (*id, address.clone()))
            .collect()
    }

    /// Returns a member's address.
    #[must_use]
    pub fn address_of(&self, node: NodeId) -> Option<Address> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_node(&node).cloned()
    }

    /// Waits until this node has applied a log index.
    ///
    /// # Errors
    /// [`SubmitError::NoQuorum`] on timeout, as when the node is partitioned from the leader.
    pub async fn wait_applied(&self, index: u64) -> Result<(), SubmitError> {
        if self.applied_index().is_some_and(|applied| applied >= index) {
            return Ok(());
        }
        let applied = self.wait_until(|_, applied| applied >= Some(index));
        // Boxed to keep the callers' futures small.
        Box::pin(tokio::time::timeout(caps::FORWARD_TIMEOUT, applied))
            .await
            .map_err(|_too_late| SubmitError::NoQuorum)
    }

    /// Waits until this node's state and its last applied index satisfy `is_done`, which is called
    /// after every entry and must be quick. The caller must set a timeout.
    pub async fn wait_until(&self, is_done: impl Fn(&State, Option<u64>) -> bool) {
        let replica = &self.inner.replica;
        let check = || {
            let machine = replica.machine.read();
            is_done(&machine.state, machine.applied.map(|id| id.index))
        };
        loop {
            let advanced = replica.advanced.notified();
            if check() {
                return;
            }
            advanced.await;
        }
    }

    pub(crate) fn roles(&self) -> watch::Receiver<Role> {
        self.inner.replica.roles.subscribe()
    }

    /// Records whether a leader's response showed that it has a quorum.
    pub(crate) fn record_quorum(&self, has_one: bool) {
        self.inner.replica.leader_contact.record_quorum(has_one);
    }

    /// Returns how long this node has been without a working leader.
    #[must_use]
    pub fn leaderless_for(&self) -> Duration {
        if self.is_leader() {
            // A leader can be partitioned between its election and its first acknowledgement.
            let since_election = || self.inner.replica.roles.age();
            return proposer::time_since_quorum_ack(&self.inner.raft)
                .unwrap_or_else(since_election);
        }
        let contact = &self.inner.replica.leader_contact;
        contact.silence().max(contact.without_quorum())
    }

    /// Returns the leader of the current term, even if it has fallen silent.
    #[must_use]
    pub fn last_leader(&self) -> Option<NodeId> {
        self.inner.replica.roles.get().leader
    }

    /// Returns the leader if it was heard from within an election timeout. This node counts as the
    /// leader only if it has heard from a majority in that time.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let (replica, limit) = (&self.inner.replica, self.inner.timing.election_max);
        let is_near = |leader: &NodeId| {
            if *leader == self.node() {
                self.leaderless_for() <= limit
            } else {
                replica.leader_contact.within(limit)
            }
        };
        replica.roles.get().leader.filter(is_near)
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("name", &self.name())
            .field("node", &self.node())
            .finish_non_exhaustive()
    }
}
