//! Durability callbacks.

use std::io;

/// Called exactly once, when a record is durable or has failed. It runs on the flush thread, or on
/// the caller's if the request is rejected. It must not block, call the [`crate::LogStore`], or own
/// the store's last handle, because closing waits for the flush thread.
pub type OnDurable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The callback that raft-log invokes after an fsync. A dying flush thread drops queued callbacks
/// silently, so being dropped counts as a failure.
pub(super) struct Ack(Option<OnDurable>);

impl Ack {
    pub(super) fn new(on_durable: impl FnOnce(io::Result<()>) + Send + 'static) -> Self {
        Self(Some(Box::new(on_durable)))
    }
}

impl raft_log::Callback for Ack {
    fn send(mut self, result: io::Result<()>) {
        if let Some(on_durable) = self.0.take() {
            on_durable(result);
        }
    }
}

impl Drop for Ack {
    fn drop(&mut self) {
        if let Some(on_durable) = self.0.take() {
            let detail = "the log's flush thread has stopped";
            on_durable(Err(io::Error::new(io::ErrorKind::BrokenPipe, detail)));
        }
    }
}
