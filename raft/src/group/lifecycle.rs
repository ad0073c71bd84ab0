//! A group's background tasks and its shutdown.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::async_runtime::WatchReceiver;
use ratequeue_storage::{Header, LogError};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinError;

use crate::caps;
use crate::checkpoint::slots::Slots;
use crate::consensus::state_machine::Raft;
use crate::group::handle::Group;
use crate::group::inner::Inner;
use crate::group::tick::{self, TaskSubmitter};
use crate::group::{disk_pressure, raise};
use crate::health::{Health, fail};
use crate::propose::proposal::Submitted;
use crate::propose::proposer::Proposer;
use crate::replica::Replica;
use crate::replica::checkpoint_trigger::CheckpointSkipped;
use crate::replica::role::Role;

/// An error during shutdown. The group is stopped regardless.
#[derive(Debug, thiserror::Error)]
pub enum ShutdownError {
    /// The group had already failed.
    #[error("{0}")]
    Failed(String),
    /// The final checkpoint failed, so a restart replays more of the log.
    #[error(transparent)]
    Checkpoint(CheckpointSkipped),
    /// Closing the log failed.
    #[error(transparent)]
    Log(LogError),
    /// The disk hangs. The threads that wait for it end only with the process.
    #[error("a sync of the log has not returned for {} s", .0.as_secs())]
    DiskHung(Duration),
    /// A task panicked.
    #[error(transparent)]
    Task(JoinError),
}

impl Group {
    /// Shuts the group down gracefully: rejects new commands, drains the entries in flight, writes
    /// a checkpoint and syncs the log.
    ///
    /// # Errors
    /// The first error. The group is stopped regardless.
    pub async fn shutdown(&self) -> Result<(), ShutdownError> {
        let hung = async {
            while self.fsyncs().pending() < caps::SHUTDOWN_SYNC_TIMEOUT {
                tokio::time::sleep(caps::DISK_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            stopped = self.inner.shutdown() => stopped,
            () = hung => {
                // Dropping the last handle would wait for the disk.
                std::mem::forget(self.clone());
                Err(ShutdownError::DiskHung(self.fsyncs().pending()))
            }
        }
    }
}

impl Inner {
    /// Starts the tasks that live as long as the group.
    pub fn start_tasks(
        &self,
        commands: mpsc::Receiver<Submitted>,
        made: watch::Receiver<Option<Header>>,
    ) {
        let proposer = Proposer {
            raft: self.raft.clone(),
            replica: Arc::clone(&self.replica),
            queue: commands,
            gather: Arc::clone(&self.gather),
            stop: self.stop.subscribe(),
            health: self.health.subscribe(),
            space: Arc::clone(&self.space),
            transport: Arc::clone(&self.transport),
            timeout: self.timing.election_max * 2 + caps::SUBMIT_GRACE,
            lease: self.timing.election_max,
            entries_in_flight: self.timing.entries_in_flight(),
            in_flight: Arc::clone(&self.in_flight),
        };

        let own = TaskSubmitter { queue: self.queue.downgrade() };
        let mut tasks = self.tasks.lock();
        let drained = self.drained.clone();
        let proposing = guarded(self.health.clone(), "proposer", proposer.run());

        tasks.spawn(async move {
            proposing.await;
            drained.send_replace(true);
        });

        let role = watch_role(self.raft.clone(), Arc::clone(&self.replica), self.health.clone());
        tasks.spawn(guarded(self.health.clone(), "role", role));
        tasks.spawn(guarded(
            self.health.clone(),
            "purge",
            purge(self.raft.clone(), Arc::clone(&self.slots), made),
        ));

        let raising = raise::raise(
            self.raft.clone(),
            Arc::clone(&self.replica),
            Arc::clone(&self.transport),
            self.ceiling.clone(),
            own.clone(),
        );

        tasks.spawn(guarded(self.health.clone(), "level", raising));
        let shortening = disk_pressure::shorten_log(
            Arc::clone(&self.replica),
            Arc::clone(&self.space),
            self.log.clone(),
        );
        tasks.spawn(guarded(self.health.clone(), "room", shortening));
        let keeping = tick::renew_after_election(Arc::clone(&self.replica), own.clone());
        tasks.spawn(guarded(self.health.clone(), "places", keeping));
        let periods = super::periods::begin_periods(Arc::clone(&self.replica), own.clone());
        tasks.spawn(guarded(self.health.clone(), "periods", periods));
        let space = Arc::clone(&self.space);
        let ticking = tick::tick(Arc::clone(&self.replica), move || space.room(), own);
        tasks.spawn(guarded(self.health.clone(), "tick", ticking));
    }

    /// Starts the tasks that need a group handle.
    pub fn start_tasks_of(&self, group: &Group) {
        let mut tasks = self.tasks.lock();
        let keeping = tick::keep_alive(Arc::clone(&self.replica), group.downgrade());
        tasks.spawn(guarded(self.health.clone(), "keepalive", keeping));
        let making_room = disk_pressure::transfer_leadership(
            Arc::clone(&self.replica),
            Arc::clone(&self.space),
            group.downgrade(),
        );
        tasks.spawn(guarded(self.health.clone(), "leadership transfer", making_room));
    }

    /// Implements [`Group::probe_disk`].
    pub fn probe_disk(&self) {
        // The next write or the close reports a failure of the log.
        let _ = self.log.append(Vec::new(), Box::new(drop));
    }

    /// Implements [`Group::shutdown`].
    pub async fn shutdown(&self) -> Result<(), ShutdownError> {
        self.stop.send_replace(true);
        self.replica.attachments.stop();

        // Cannot fail, because `self` owns the sender.
        let _ = self.drained.subscribe().wait_for(|drained| *drained).await;
        let checkpoint = match &*self.health.borrow() {
            Health::Running => Ok(()),
            Health::Stopped => return Ok(()),
            Health::Failed(detail) | Health::Outdated(detail) => {
                Err(ShutdownError::Failed(detail.clone()))
            }
        };

        let stopped = self.raft.shutdown().await.map_err(ShutdownError::Task);
        // A sync of the log reveals a hung disk, which would otherwise block the checkpoint unseen.
        self.probe_disk();
        let empty = self.replica.machine.read().applied.is_none();
        let checkpoint = match checkpoint {
            Ok(()) if !empty => {
                self.replica.checkpoints.request_last().await.map_err(ShutdownError::Checkpoint)
            }
            other => other,
        };

        let checkpointer = self.checkpointer.lock().take();
        let log = self.log.clone();
        let closed = tokio::task::spawn_blocking(move || {
            drop(checkpointer);
            log.close().map_err(ShutdownError::Log)
        });

        let closed = closed.await.unwrap_or_else(|error| Err(ShutdownError::Task(error)));
        self.tasks.lock().abort_all();
        self.health.send_if_modified(|health| {
            let running = *health == Health::Running;
            if running {
                *health = Health::Stopped;
            }
            running
        });
        checkpoint.and(stopped).and(closed)
    }
}

/// Runs an essential task, and fails the group if it panics.
async fn guarded(
    health: watch::Sender<Health>,
    task: &'static str,
    run: impl Future<Output = ()> + Send,
) {
    if AssertUnwindSafe(run).catch_unwind().await.is_err() {
        fail(&health, format!("the task {task} panicked"));
    }
}

/// Tracks openraft's view of the leader, and fails the group if openraft's core dies.
async fn watch_role(raft: Raft, replica: Arc<Replica>, health: watch::Sender<Health>) {
    let mut server = raft.server_metrics();
    let metrics = raft.metrics();

    // The metrics channel closes when the core stops, which a handle held here would prevent.
    drop(raft);
    loop {
        let role = {
            let metrics = server.borrow_watched();
            let leading = (metrics.state.is_leader() && metrics.vote.committed)
                .then_some(metrics.vote.leader_id);
            Role { leading, leader: metrics.current_leader }
        };
        replica.set_role(role);
        if server.changed().await.is_err() {
            break;
        }
    }

    replica.set_role(Role::default());
    let ended = match &metrics.borrow_watched().running_state {
        Err(openraft::errors::Fatal::Stopped) => None,
        Err(fatal) => Some(fatal.to_string()),
        Ok(()) => Some("the consensus core has died".to_owned()),
    };

    if let Some(detail) = ended {
        tracing::error!(group = replica.group, detail, "the group has failed");
        fail(&health, detail);
    }
}

/// After each checkpoint, notifies openraft and purges the log up to the older checkpoint.
async fn purge(raft: Raft, slots: Arc<Slots>, mut made: watch::Receiver<Option<Header>>) {
    while made.changed().await.is_ok() {
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
        if let Some(upto) = slots.older().and_then(|older| older.applied)
            && raft.trigger().purge_log(upto.index).await.is_err()
        {
            return;
        }
    }
}
