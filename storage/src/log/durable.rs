//! Durability callbacks, and the log's permanent failure state.

use std::io;
use std::sync::{Arc, OnceLock};

use super::LogError;

/// Called exactly once, when a record is durable or has failed. It runs on the flush thread, or on
/// the caller's if the request is rejected. It must not block, call the [`crate::LogStore`], or own
/// the store's last handle, because closing waits for the flush thread.
pub type OnDurable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The log's first failure, if any. It is never cleared.
#[derive(Debug, Default)]
pub(super) struct Health {
    failure: OnceLock<(io::ErrorKind, String)>,
}

impl Health {
    pub(super) fn fail(&self, kind: io::ErrorKind, detail: &str) {
        if self.failure.set((kind, detail.to_string())).is_ok() {
            tracing::error!(error = detail, "writing the log failed; the process must exit");
        }
    }

    pub(super) fn check(&self) -> Result<(), LogError> {
        match self.failure.get() {
            None => Ok(()),
            Some((kind, detail)) => Err(LogError::Failed { kind: *kind, detail: detail.clone() }),
        }
    }
}

/// The callback that raft-log invokes after an fsync. A dying flush thread drops queued callbacks
/// silently, so being dropped counts as a failure.
pub(super) struct Ack {
    health: Arc<Health>,
    /// `None` if no caller waits. A failure is recorded regardless.
    on_durable: Option<OnDurable>,
    answered: bool,
}

impl Ack {
    pub(super) fn new(health: &Arc<Health>, on_durable: Option<OnDurable>) -> Self {
        Self { health: Arc::clone(health), on_durable, answered: false }
    }

    /// Reports a rejected request, without failing the log.
    pub(super) fn refuse(mut self, error: &LogError) {
        self.answered = true;
        self.notify(Err(error.clone().into()));
    }

    /// Discards the callback of a change that is not flushed.
    pub(super) fn unneeded(mut self) {
        self.answered = true;
    }

    fn notify(&mut self, result: io::Result<()>) {
        if let Some(on_durable) = self.on_durable.take() {
            on_durable(result);
        }
    }
}

impl raft_log::Callback for Ack {
    fn send(mut self, result: io::Result<()>) {
        self.answered = true;
        // Record the failure first, so that a notified caller finds the log unwritable.
        if let Err(error) = &result {
            self.health.fail(error.kind(), &error.to_string());
        }
        self.notify(result);
    }
}

impl Drop for Ack {
    fn drop(&mut self) {
        if !self.answered {
            self.health.fail(io::ErrorKind::BrokenPipe, "the log's flush thread has stopped");
            self.notify(Err(io::Error::other("the log's flush thread has stopped")));
        }
    }
}
