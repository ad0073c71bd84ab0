//! The queue of responses to write.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::caps;
use super::frame::Kind;

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) call: u64,
    pub(crate) kind: Kind,
    pub(crate) body: Bytes,
}

/// Connects the handling loop to the writing loop. They share a task, so the lock is uncontended.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// Signals a new response.
    pub(crate) wake: Notify,
    /// Signals that responses were taken.
    pub(crate) freed: Notify,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    answers: VecDeque<Response>,
    bytes: usize,
}

impl Outbox {
    pub(crate) fn push(&self, answer: Response) {
        let mut waiting = self.waiting.lock();
        waiting.bytes += answer.body.len();
        waiting.answers.push_back(answer);
        drop(waiting);
        self.wake.notify_one();
    }

    /// Moves one write's worth of responses to `taken`.
    pub(crate) fn take(&self, taken: &mut Vec<Response>) {
        let mut waiting = self.waiting.lock();
        let mut bytes = 0;
        while bytes < caps::WRITE_BATCH_BYTES {
            let Some(answer) = waiting.answers.pop_front() else { break };
            bytes += answer.body.len();
            taken.push(answer);
        }
        debug_assert!(waiting.bytes >= bytes, "the outbox's byte count is too low");
        waiting.bytes = waiting.bytes.saturating_sub(bytes);
        debug_assert!(
            !waiting.answers.is_empty() || waiting.bytes == 0,
            "an empty outbox has bytes"
        );
        drop(waiting);
        if !taken.is_empty() {
            self.freed.notify_one();
        }
    }

    /// Returns true if another request may start while `running` are being handled.
    pub(crate) fn has_capacity(&self, running: usize, concurrency: usize) -> bool {
        let waiting = self.waiting.lock();
        running + waiting.answers.len() < concurrency && waiting.bytes < caps::ANSWER_BYTES_MAX
    }
}
