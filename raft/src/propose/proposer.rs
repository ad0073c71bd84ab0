//! Batches waiting commands into one entry, and proposes it when few enough are in flight.
//!
//! ```text
//!  submit --> bounded queue --> waiting --[< N in flight]--> timestamp, encode, propose --> apply
//!                                  |                                |
//!                                  +-- timeout: NoQuorum            +-- timeout: UnknownOutcome
//! ```
//! There is no fixed batching delay: the commands that arrive while entries are in flight form the
//! next batch, together with those that a thread is [about to submit](super::gather).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ratequeue_limiter::{Call, Change, Command, State};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use crate::caps;
use crate::consensus::state_machine::Raft;
use crate::error::SubmitError;
use crate::format::batch;
use crate::format::types::{Data, LeaderId};
use crate::health::Health;
use crate::propose::gather::Gather;
use crate::propose::level;
use crate::propose::proposal::{self, EntryResponders, Submitted};
use crate::propose::space::{DiskPressure, Space};
use crate::replica::Replica;
use crate::transport::Transport;

/// The proposer's dependencies and settings. See [`Proposer::run`].
pub(crate) struct Proposer {
    pub raft: Raft,
    pub replica: Arc<Replica>,
    pub queue: mpsc::Receiver<Submitted>,
    pub gather: Arc<Gather>,
    pub stop: watch::Receiver<bool>,
    pub health: watch::Receiver<Health>,
    pub space: Arc<Space>,
    pub transport: Arc<dyn Transport>,
    /// The timeout of a command while no majority acknowledges heartbeats.
    pub timeout: Duration,
    /// A leader stops proposing when no majority has responded for this long.
    pub lease: Duration,
    /// The maximum number of entries proposed but not yet applied.
    pub entries_in_flight: usize,
    /// One permit for each of those entries. A leadership transfer takes them all.
    pub in_flight: Arc<Semaphore>,
}

struct Running {
    proposer: Proposer,
    /// Taken from the queue, not yet proposed.
    waiting: VecDeque<Submitted>,
    /// Proposed, oldest first.
    proposed: VecDeque<EntryResponders>,
    /// The number of commands in the last entry.
    last_len: usize,
}

impl Proposer {
    /// Runs until `stop` becomes true or all handles are dropped.
    pub async fn run(self) {
        let mut running = Running {
            proposer: self,
            waiting: VecDeque::new(),
            proposed: VecDeque::new(),
            last_len: 0,
        };
        running.run().await;
        running.finish().await;
    }
}

impl Running {
    async fn run(&mut self) {
        let mut alarm = std::pin::pin!(tokio::time::sleep(self.proposer.timeout));
        let mut fresh = Vec::new();

        loop {
            let room = caps::ENTRY_COMMANDS_MAX.saturating_sub(self.waiting.len());
            let permits =
                Arc::clone(&self.proposer.in_flight).acquire_many_owned(self.permits_needed());
            tokio::select! {
                biased;
                _ = self.proposer.stop.changed() => return,
                () = alarm.as_mut(), if self.oldest().is_some() => {
                    self.give_up();
                    alarm.as_mut().reset(self.next_check().into());
                }
                permits = permits, if !self.waiting.is_empty() => {
                    let Some(permit) = permits.ok().and_then(|mut all| all.split(1)) else { return };
                    self.proposer.gather.wait().await;
                    self.take_waiting();
                    self.propose(permit).await;
                }
                got = self.proposer.queue.recv_many(&mut fresh, room), if room > 0 => {
                    if got == 0 {
                        return;
                    }
                    let idle = self.oldest().is_none();
                    self.waiting.extend(fresh.drain(..));
                    self.reject_without_quorum();
                    if idle {
                        alarm.as_mut().reset(self.next_check().into());
                    }
                }
            }
        }
    }

    /// Returns the free permits that the next entry waits for. The last permit goes only to an entry
    /// that is as large as the previous one. Otherwise 64 clients form entries of 1 and 63 commands.
    fn permits_needed(&self) -> u32 {
        if self.waiting.len() < self.last_len { 2 } else { 1 }
    }

    /// Returns the start time of the oldest pending command or entry.
    fn oldest(&mut self) -> Option<Instant> {
        while self.proposed.front().is_some_and(EntryResponders::answered) {
            self.proposed.pop_front();
        }
        let proposed = self.proposed.front().map(|callers| callers.since);
        let waiting = self.waiting.front().map(|submitted| submitted.since);
        proposed.into_iter().chain(waiting).min()
    }

    /// Returns when to check for timeouts next, at the latest when the quorum may have been lost.
    fn next_check(&mut self) -> Instant {
        let now = Instant::now();
        let late = self.oldest().map_or(now, |oldest| oldest) + self.timeout();
        late.min(now + self.proposer.lease)
    }

    /// Returns how long a command may wait. While a majority acknowledges heartbeats, a late commit
    /// means a slow disk and is worth waiting for: a retry would only queue behind it.
    fn timeout(&self) -> Duration {
        let Proposer { raft, timeout, lease, .. } = &self.proposer;
        if time_since_quorum_ack(raft).is_some_and(|silence| silence <= *lease) {
            caps::SLOW_COMMIT_TIMEOUT.max(*timeout)
        } else {
            *timeout
        }
    }

    /// Fails the commands that have timed out or cannot get a quorum.
    fn give_up(&mut self) {
        self.reject_without_quorum();
        let now = Instant::now();
        let timeout = self.timeout();
        let late = |since: Instant| now.saturating_duration_since(since) >= timeout;
        for callers in self.proposed.iter().take_while(|callers| late(callers.since)) {
            callers.refuse(SubmitError::UnknownOutcome);
        }
        while self.waiting.front().is_some_and(|submitted| late(submitted.since)) {
            if let Some(submitted) = self.waiting.pop_front() {
                submitted.refuse(SubmitError::NoQuorum);
            }
        }
    }

    /// Fails the waiting commands immediately if this leader has lost its quorum.
    fn reject_without_quorum(&mut self) {
        let lost = |silence| silence > self.proposer.lease;
        if self.proposer.replica.roles.leading()
            && time_since_quorum_ack(&self.proposer.raft).is_some_and(lost)
        {
            self.reject_waiting(SubmitError::NoQuorum);
        }
    }

    /// Drains the queue, so that the next entry is as full as possible.
    fn take_waiting(&mut self) {
        while self.waiting.len() < caps::ENTRY_COMMANDS_MAX {
            let Ok(submitted) = self.proposer.queue.try_recv() else { return };
            self.waiting.push_back(submitted);
        }
        debug_assert!(
            self.waiting.len() <= caps::ENTRY_COMMANDS_MAX,
            "too many commands for one entry"
        );
    }

    async fn propose(&mut self, permit: OwnedSemaphorePermit) {
        let role = self.proposer.replica.roles.get();
        let Some(leadership) = role.leading else {
            let error = if *self.proposer.health.borrow() == Health::Running {
                let leader = role.leader.filter(|leader| *leader != self.proposer.replica.node);
                SubmitError::NotLeader { leader }
            } else {
                SubmitError::ShuttingDown
            };
            self.reject_waiting(error);
            return;
        };

        self.reject_for_disk_pressure(self.proposer.space.room());
        self.reject_above_level();
        if self.waiting.is_empty() {
            return;
        }

        if time_since_quorum_ack(&self.proposer.raft).is_none() {
            // A new leader waits for its first acknowledgements instead of rejecting its first
            // commands.
            tokio::time::sleep(caps::NEW_LEADER_POLL).await;
            return;
        }

        let Some((bytes, callers)) = self.encode() else { return };
        self.proposed.push_back(callers.clone());
        self.send(bytes, callers, permit, leadership).await;
    }

    /// Encodes as many waiting commands as fit into one entry.
    fn encode(&mut self) -> Option<(Bytes, EntryResponders)> {
        let mut commands: Vec<Command> = Vec::with_capacity(self.waiting.len());
        let mut rest = Vec::with_capacity(self.waiting.len());
        for submitted in self.waiting.drain(..) {
            commands.push(submitted.command);
            rest.push((submitted.answer, submitted.since));
        }

        let stamp = self.proposer.replica.clock.now();
        let mut count = commands.len();
        let encoded = loop {
            let encoded = batch::encode(stamp, commands.get(..count).unwrap_or_default());
            match &encoded {
                Ok(bytes) if bytes.len() <= caps::ENTRY_BYTES_MAX => break encoded,
                _ if count <= 1 => break encoded,
                _ => count /= 2,
            }
        };

        let left = commands.split_off(count).into_iter().zip(rest.split_off(count));
        self.waiting.extend(left.map(|(command, (answer, since))| Submitted {
            command,
            answer,
            since,
        }));

        let callers = EntryResponders::new(rest, Instant::now());
        match encoded {
            Ok(_) if count == 0 => None,
            Ok(bytes) => {
                let commands = u64::try_from(count).unwrap_or(u64::MAX);
                self.proposer.replica.measures.entry_commands.record(commands);
                self.proposer.gather.record(count + std::mem::replace(&mut self.last_len, count));
                Some((bytes, callers))
            }
            Err(error) => {
                tracing::error!(group = self.proposer.replica.group, %error, "cannot encode a command for the log");
                callers.refuse(SubmitError::Overloaded);
                None
            }
        }
    }

    async fn send(
        &self,
        bytes: Bytes,
        callers: EntryResponders,
        permit: OwnedSemaphorePermit,
        leadership: LeaderId,
    ) {
        let data = Data { bytes, own: true };
        let completion = proposal::completion(callers, permit, &self.proposer.replica);
        // The timestamp is valid only in this term, since a later one may use another clock base.
        let write = self.proposer.raft.write(data).responder(completion).with_leader(leadership);
        if let Err(error) = write.await {
            tracing::debug!(group = self.proposer.replica.group, %error, "the core has stopped");
        }
    }

    fn reject_waiting(&mut self, error: SubmitError) {
        self.waiting.drain(..).for_each(|submitted| submitted.refuse(error));
    }

    /// Rejects the commands that the disk pressure does not admit.
    fn reject_for_disk_pressure(&mut self, room: DiskPressure) {
        if room == DiskPressure::Enough {
            return;
        }
        // Settles and closes pass like releases, but no block is opened.
        for submitted in &mut self.waiting {
            if let Command::SyncBlocks(sync) = &mut submitted.command {
                sync.opens.clear();
            }
        }
        let replica = Arc::clone(&self.proposer.replica);
        self.reject_if(SubmitError::StorageFull, |command| {
            room < required_space(command)
                && (room < DiskPressure::Low || !replica.read(|state| is_retry(command, state)))
        });
    }

    /// Rejects the commands that need a higher feature level.
    fn reject_above_level(&mut self) {
        let Proposer { raft, replica, transport, .. } = &self.proposer;
        let level = replica.level();
        if self.waiting.iter().all(|submitted| submitted.command.level() <= level) {
            return;
        }
        let behind =
            level::followed_by_all(raft, replica, &**transport).and_then(|(_, behind)| behind);
        self.reject_if(SubmitError::FeatureNotEnabled { behind }, |command| {
            command.level() > level
        });
    }

    /// Rejects the waiting commands that match a predicate.
    fn reject_if(&mut self, error: SubmitError, is_such: impl Fn(&Command) -> bool) {
        for submitted in std::mem::take(&mut self.waiting) {
            if is_such(&submitted.command) {
                submitted.refuse(error);
            } else {
                self.waiting.push_back(submitted);
            }
        }
    }

    /// Rejects the waiting commands, and waits briefly for the entries in flight.
    async fn finish(&mut self) {
        self.proposer.queue.close();
        while let Ok(submitted) = self.proposer.queue.try_recv() {
            submitted.refuse(SubmitError::ShuttingDown);
        }
        self.reject_waiting(SubmitError::ShuttingDown);
        let all = u32::try_from(self.proposer.entries_in_flight).unwrap_or(u32::MAX);
        // Entries that are still in flight get an unknown outcome when the core drops them.
        let _ =
            tokio::time::timeout(caps::SHUTDOWN_DRAIN, self.proposer.in_flight.acquire_many(all))
                .await;
    }
}

/// Returns true for an acquire whose lease already exists. It adds nothing to the state, and it is
/// how a waiter keeps its position and learns of its grant.
fn is_retry(command: &Command, state: &State) -> bool {
    let (Command::Acquire(acquire) | Command::Call(Call { acquire, .. })) = command else {
        return false;
    };
    state.has_lease_for(&acquire.request)
}

/// Returns the free space that a command needs. Commands that free something need the least.
fn required_space(command: &Command) -> DiskPressure {
    match command {
        Command::Edit(edit) if matches!(edit.change, Change::Delete { .. }) => DiskPressure::Low,
        Command::Edit(_)
        | Command::PutResource(_)
        | Command::PatchResource(_)
        | Command::Acquire(_)
        | Command::Call(_)
        | Command::Claim(_)
        | Command::PutClaimed(_) => DiskPressure::Enough,
        Command::Extend(extend) if extend.used.is_some() && extend.ttl_ms.is_none() => {
            DiskPressure::Scarce
        }
        Command::Extend(_)
        | Command::DeleteResource(_)
        | Command::Keepalive(_)
        | Command::Reattach(_)
        | Command::Recharge(_)
        | Command::Pause(_)
        | Command::Resume(_)
        | Command::IfPause(_)
        | Command::SetUsage(_)
        | Command::SyncBudgets(_)
        | Command::ChargeBudgets(_)
        | Command::DeleteUsage(_)
        | Command::BeginPeriod(_)
        | Command::ChangeKey(_)
        | Command::RaiseLevel(_) => DiskPressure::Low,
        Command::Release(_)
        | Command::SyncBlocks(_)
        | Command::Adopt(_)
        | Command::Detach(_)
        | Command::Cancel(_)
        | Command::Withdraw(_)
        | Command::Unclaim(_)
        | Command::Fence(_)
        | Command::RecordRemoval(_)
        | Command::RecordLostNode(_)
        | Command::RecordRestore(_)
        | Command::Tick => DiskPressure::Scarce,
    }
}

/// Returns the time since a majority last acknowledged this leader, or `None` if none has. openraft
/// rejects proposals without a quorum, but knows nothing of the commands that wait here.
pub(crate) fn time_since_quorum_ack(raft: &Raft) -> Option<Duration> {
    use openraft::async_runtime::{Instant as _, WatchReceiver};
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let mut voters = metrics.membership_config.membership().get_joint_config().iter().flatten();
    if voters.next() == Some(&metrics.id) && voters.next().is_none() {
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.as_ref().map(|acked| acked.elapsed())
}
