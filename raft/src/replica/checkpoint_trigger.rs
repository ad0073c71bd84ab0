//! Tracks the log applied since the last checkpoint, and signals the checkpoint thread.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

use ratequeue_storage::Header;
use tokio::sync::oneshot;

use crate::caps;

/// The checkpoint schedule. Either condition triggers one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// Bytes of log entries applied since the last checkpoint.
    pub log_bytes: u64,
    /// Time since the first entry after the last checkpoint.
    pub interval: Duration,
}

impl Default for CheckpointPolicy {
    /// 128 MiB or five minutes. Ended leases are retained for a minute, so with a long interval
    /// most never reach a checkpoint.
    fn default() -> Self {
        Self { log_bytes: 128 * 1024 * 1024, interval: Duration::from_secs(300) }
    }
}

impl CheckpointPolicy {
    /// Shortens both conditions by a random part of up to a fifth. Replicas apply the same entries, so
    /// with one schedule they would all be slow at the same moment.
    #[must_use]
    pub fn staggered(self) -> Self {
        let permille: u32 = rand::random_range(800..=1000);
        Self {
            log_bytes: self.log_bytes / 1000 * u64::from(permille),
            interval: self.interval / 1000 * permille,
        }
    }
}

/// A message to the checkpoint thread.
pub(crate) enum CheckpointRequest {
    /// The first entry since the last checkpoint was applied.
    Dirty,
    /// The log has reached the policy's size.
    Grown,
    /// The disk is nearly full, and a checkpoint would let the log be purged.
    DiskPressure,
    /// Write a checkpoint now, and report the result.
    Now(oneshot::Sender<Result<Header, CheckpointSkipped>>),
    Stop,
}

/// The reason why a requested checkpoint was not written.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub struct CheckpointSkipped {
    /// The request can be retried.
    pub deferred: bool,
    /// The disk is too full.
    pub is_disk_full: bool,
    /// The error message.
    pub why: String,
}

impl CheckpointSkipped {
    pub(crate) fn gone() -> Self {
        Self {
            deferred: false,
            is_disk_full: false,
            why: "the checkpoint thread has stopped".to_owned(),
        }
    }

    pub(crate) fn unreadable() -> Self {
        let why = "the checkpoint cannot be read and is being rewritten".to_owned();
        Self { deferred: true, is_disk_full: false, why }
    }

    fn too_many() -> Self {
        Self { deferred: true, is_disk_full: false, why: "too many checkpoint requests".to_owned() }
    }
}

/// Counts the bytes applied since the last checkpoint, and signals the thread.
pub(crate) struct CheckpointTrigger {
    pub policy: CheckpointPolicy,
    bytes: AtomicU64,
    dirty: AtomicBool,
    grown: AtomicBool,
    wake: SyncSender<CheckpointRequest>,
}

/// The receiving end of a [`CheckpointTrigger`].
pub(crate) struct CheckpointRequests(pub Receiver<CheckpointRequest>);

impl CheckpointTrigger {
    pub fn new(policy: CheckpointPolicy) -> (Self, CheckpointRequests) {
        let (wake, requests) = sync_channel(caps::CHECKPOINT_REQUESTS_MAX);
        let trigger = Self {
            policy,
            bytes: AtomicU64::new(0),
            dirty: AtomicBool::new(false),
            grown: AtomicBool::new(false),
            wake,
        };
        (trigger, CheckpointRequests(requests))
    }

    /// Records an applied entry of this size.
    pub fn record(&self, bytes: usize) {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let total = self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        if !self.dirty.load(Ordering::Relaxed) && !self.dirty.swap(true, Ordering::SeqCst) {
            // If the channel is full, the thread is about to wake anyway.
            let _ = self.wake.try_send(CheckpointRequest::Dirty);
        }
        if total >= self.policy.log_bytes
            && !self.grown.load(Ordering::Relaxed)
            && !self.grown.swap(true, Ordering::SeqCst)
        {
            let _ = self.wake.try_send(CheckpointRequest::Grown);
        }
    }

    /// Returns the bytes of entries that a restart would replay.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Resets the count when a checkpoint is cut or unnecessary. Call it with the state locked.
    pub fn reset(&self) {
        self.bytes.store(0, Ordering::Relaxed);
        self.grown.store(false, Ordering::SeqCst);
        self.dirty.store(false, Ordering::SeqCst);
    }

    /// Stops the thread.
    pub fn stop(&self) {
        // If the channel is full, the thread is about to check its stop flag.
        let _ = self.wake.try_send(CheckpointRequest::Stop);
    }

    /// Requests an early checkpoint because of disk pressure.
    pub fn hurry(&self) {
        // If the channel is full, the thread is about to wake anyway.
        let _ = self.wake.try_send(CheckpointRequest::DiskPressure);
    }

    /// Requests a checkpoint and waits for it.
    pub async fn request(&self) -> Result<Header, CheckpointSkipped> {
        let (tx, rx) = oneshot::channel();
        self.wake.try_send(CheckpointRequest::Now(tx)).map_err(|error| match error {
            TrySendError::Full(_) => CheckpointSkipped::too_many(),
            TrySendError::Disconnected(_) => CheckpointSkipped::gone(),
        })?;
        rx.await.unwrap_or_else(|_gone| Err(CheckpointSkipped::gone()))
    }

    /// Like [`Self::request`], with a few retries if the checkpoint is deferred.
    pub async fn request_with_retries(&self) -> Result<Header, CheckpointSkipped> {
        let mut attempts = 1;
        loop {
            match self.request().await {
                Err(CheckpointSkipped { deferred: true, is_disk_full: false, .. })
                    if attempts < caps::CHECKPOINT_ATTEMPTS =>
                {
                    attempts += 1;
                    tokio::time::sleep(caps::CHECKPOINT_ATTEMPT_PAUSE).await;
                }
                other => return other,
            }
        }
    }

    /// Requests the final checkpoint at shutdown. A full disk is not an error, because a restart
    /// only has to replay more of the log.
    pub async fn request_last(&self) -> Result<(), CheckpointSkipped> {
        match self.request_with_retries().await {
            Err(CheckpointSkipped { is_disk_full: true, .. }) => Ok(()),
            other => other.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn staggered_schedules_differ_and_are_never_later() {
        let policy = CheckpointPolicy::default();
        let all: Vec<_> = (0..100).map(|_| policy.staggered()).collect();
        for CheckpointPolicy { log_bytes, interval } in &all {
            assert!((240..=300).contains(&interval.as_secs()), "{interval:?}");
            assert!((102 << 20..=policy.log_bytes).contains(log_bytes), "{log_bytes}");
        }
        assert!(all.iter().map(|it| it.interval).collect::<BTreeSet<_>>().len() > 10);
    }
}
