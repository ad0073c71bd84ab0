//! The checkpoint thread. It is separate so that writing records never delays a decision.
//!
//! ```text
//!  apply --> CheckpointTrigger --> thread: freeze, drain, write, commit --> purge the log
//! ```

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Instant;

use ratequeue_storage::{Header, LogError, LogStore};
use tokio::sync::watch;

use crate::caps;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::slots::Slots;
use crate::health::{Health, fail};
use crate::replica::Replica;
use crate::replica::checkpoint_trigger::{
    CheckpointRequest, CheckpointRequests, CheckpointSkipped,
};
use crate::sync::AtomicBool;

/// The checkpoint thread. Dropping it stops the thread and aborts a running checkpoint.
pub(crate) struct Checkpointer {
    stop: Arc<AtomicBool>,
    replica: Arc<Replica>,
    thread: Option<JoinHandle<()>>,
}

impl Checkpointer {
    pub fn start(
        replica: Arc<Replica>,
        requests: CheckpointRequests,
        slots: Arc<Slots>,
        log: LogStore,
        done: watch::Sender<Option<Header>>,
        health: watch::Sender<Health>,
    ) -> std::io::Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let worker = Worker {
            replica: Arc::clone(&replica),
            slots,
            log,
            stop: Arc::clone(&stop),
            done,
            health,
        };
        let name = format!("checkpoint-{}", replica.group);
        let thread = std::thread::Builder::new()
            .name(name)
            .spawn(move || worker.run_guarded(&requests.0))?;
        Ok(Self { stop, replica, thread: Some(thread) })
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.replica.checkpoints.stop();
        if let Some(thread) = self.thread.take() {
            // The thread checks `stop` between batches. A panic has already failed the group.
            let _ = thread.join();
        }
    }
}

struct Worker {
    replica: Arc<Replica>,
    slots: Arc<Slots>,
    log: LogStore,
    stop: Arc<AtomicBool>,
    done: watch::Sender<Option<Header>>,
    health: watch::Sender<Health>,
}

impl Worker {
    /// Fails the group if the thread panics, because the log would grow forever.
    fn run_guarded(self, requests: &Receiver<CheckpointRequest>) {
        let (health, group) = (self.health.clone(), self.replica.group.clone());
        if catch_unwind(AssertUnwindSafe(|| self.run(requests))).is_err() {
            tracing::error!(group, "the group has failed: the checkpoint thread panicked");
            fail(&health, "the checkpoint thread panicked".to_owned());
        }
    }

    fn run(self, requests: &Receiver<CheckpointRequest>) {
        self.slots.verify_older(&self.stop);
        let mut at = self.needs_rewrite().then(Instant::now);
        let mut under_pressure = false;

        while !self.stop.load(Ordering::SeqCst) {
            // Wake up periodically too: a slot may need a repair or a migration.
            let wait = at
                .map_or(caps::CHECKPOINT_RETRY, |at| at.saturating_duration_since(Instant::now()));
            let wake = requests.recv_timeout(wait.min(caps::CHECKPOINT_RETRY));
            let is_due = at.is_some_and(|at| at <= Instant::now()) || self.needs_rewrite();

            let asked = match wake {
                Ok(CheckpointRequest::Dirty) => {
                    at = at.or(Some(Instant::now() + self.replica.checkpoints.policy.interval));
                    continue;
                }
                Ok(CheckpointRequest::DiskPressure) => {
                    let soon = Instant::now() + caps::CHECKPOINT_RETRY;
                    at = Some(at.map_or(soon, |at| at.min(soon)));
                    under_pressure = true;
                    continue;
                }
                Err(RecvTimeoutError::Timeout) if !is_due => continue,
                Ok(CheckpointRequest::Grown) | Err(RecvTimeoutError::Timeout) => None,
                Ok(CheckpointRequest::Now(answer)) => Some(answer),
                Ok(CheckpointRequest::Stop) | Err(RecvTimeoutError::Disconnected) => return,
            };

            at = None;
            let result = self.checkpoint(std::mem::take(&mut under_pressure));
            let deferred = result.as_ref().is_err_and(CheckpointError::is_deferred);
            if deferred {
                at = Some(Instant::now() + caps::CHECKPOINT_RETRY);
            } else if result.is_ok() && self.needs_rewrite() {
                at = Some(Instant::now());
            }
            if let Some(answer) = asked {
                // A deferred rewrite of an unchanged state is no failure for the requester.
                let result =
                    result.or_else(|error| self.current().filter(|_| deferred).ok_or(error));
                // The requester may be gone.
                let skipped = |error: CheckpointError| {
                    let is_disk_full = error.is_disk_full();
                    CheckpointSkipped { deferred, is_disk_full, why: error.to_string() }
                };
                let _ = answer.send(result.map_err(skipped));
            }
        }
    }

    fn needs_rewrite(&self) -> bool {
        self.slots.needs_rewrite(&self.replica, &self.log)
    }

    /// Returns the newest checkpoint if it is readable and holds the current state.
    fn current(&self) -> Option<Header> {
        let newest = self.slots.newest_intact().filter(|newest| !newest.is_unreadable)?;
        let machine = self.replica.machine.read();
        (newest.header.applied == machine.applied).then(|| {
            self.replica.checkpoints.reset();
            newest.header
        })
    }

    /// Writes one checkpoint. Errors fail the group unless deferred or caused by shutdown. An
    /// unchanged state is written again only if a slot needs it, or `under_pressure` if that lets
    /// more log be purged or shrinks the reserve.
    fn checkpoint(&self, under_pressure: bool) -> Result<Header, CheckpointError> {
        let group = &self.replica.group;
        let is_forced = self.needs_rewrite() || (under_pressure && self.slots.is_spare_behind());
        if !is_forced && let Some(current) = self.current() {
            return Ok(current);
        }

        let begun = Instant::now();
        let records_max = ratequeue_limiter::caps::DRAIN_RECORDS_MAX;
        let made = self.slots.checkpoint(&self.replica, &self.log, records_max, &self.stop);
        match &made {
            Ok(header) => {
                tracing::info!(
                    group, sequence = header.sequence, applied = ?header.applied, records = header.records,
                    ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX), "checkpoint"
                );
                match self.log.write_mark() {
                    Ok(()) => {}
                    // The old mark is weaker but still true. The next checkpoint retries.
                    Err(error @ LogError::Io { .. }) => {
                        tracing::warn!(group, "writing the log's mark is deferred: {error}")
                    }
                    Err(error) => self.fail(&format!("the log's mark: {error}")),
                }
                self.done.send_replace(Some(header.clone()));
            }
            Err(CheckpointError::Stopped) => {}
            Err(error) if error.is_expected() => {
                tracing::warn!(group, "checkpoint deferred: {error}");
                // The ticker may be able to shrink the state.
                self.replica.due.nudge();
            }
            Err(error) if error.is_deferred() => {
                tracing::error!(
                    group,
                    "checkpoint given up, the next one is written in full: {error}"
                );
            }
            Err(error) => self.fail(&format!("checkpoint: {error}")),
        }
        made
    }

    fn fail(&self, detail: &str) {
        tracing::error!(group = self.replica.group, detail, "the group has failed");
        fail(&self.health, detail.to_owned());
    }
}
