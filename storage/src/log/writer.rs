//! Group commit: one sync is in flight, and the next covers everything that was queued meanwhile.
//!
//! For example, with syncs of 100 ms and an append every millisecond, the first append starts a sync
//! at once. The following 100 share the second sync, so no append waits longer than two syncs.
//! raft-log can batch requests too, but only by delaying each of them.
//!
//! A sync is started by the thread that finds the log idle, or by the flush thread when the previous
//! sync ends. Neither may wait for the disk, so the rare batch that could block gets its own thread.

use std::io;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard, RwLock};

use super::LogError;
use super::chunk::Chunks;
use super::durable::{Ack, OnDurable};
use super::memory::{Change, Memory};

pub(super) struct Writer {
    /// Locked exclusively to add a batch, and shared by readers of old entries. `None` once closed.
    pub chunks: RwLock<Option<Chunks>>,
    /// Never locked across I/O, or while waiting for `chunks`.
    pub memory: Mutex<Memory>,
}

impl Writer {
    /// Starts a sync if a callback waits for one and none is in flight. Does not block.
    pub fn start_sync(self: &Arc<Self>, mut memory: MutexGuard<'_, Memory>) {
        if memory.is_syncing || memory.waiting.is_empty() {
            return;
        }
        memory.is_syncing = true;
        memory.fsyncs.pending_since = Some(Instant::now());

        // A reader may be waiting for the disk, and starting a chunk syncs the directory.
        if let Some(mut chunks) = self.chunks.try_write()
            && chunks.as_mut().is_some_and(|chunks| chunks.can_hold(&memory.queued))
        {
            return self.write_batch(&mut chunks, memory);
        }
        drop(memory);
        let writer = Arc::clone(self);
        let thread = std::thread::Builder::new().name("log-writer".to_owned());
        if thread.spawn(move || writer.write_blocking()).is_err() {
            self.write_blocking();
        }
    }

    fn write_blocking(self: &Arc<Self>) {
        let mut chunks = self.chunks.write();
        self.write_batch(&mut chunks, self.memory.lock());
    }

    /// Passes the queued changes to raft-log, whose flush thread writes and syncs them.
    fn write_batch(
        self: &Arc<Self>,
        chunks: &mut Option<Chunks>,
        mut memory: MutexGuard<'_, Memory>,
    ) {
        let (changes, callbacks) = (take(&mut memory.queued), take(&mut memory.waiting));
        drop(memory);
        let Some(chunks) = chunks else {
            return self.finish_sync(callbacks, Err(LogError::Closed.into()));
        };

        let entries = changes.iter().filter(|change| matches!(change, Change::Append(_))).count();
        let adding = || changes.into_iter().try_for_each(|change| chunks.add(change));
        if let Err(error) = without_panic(adding) {
            return self.finish_sync(callbacks, Err(error));
        }
        let mut memory = self.memory.lock();
        memory.tail.unpin(entries);
        memory.disk_bytes = chunks.log.on_disk_size();
        drop(memory);

        let writer = Arc::clone(self);
        let ack = Ack::new(move |result| writer.finish_sync(callbacks, result));
        if let Err(error) = without_panic(|| chunks.sync(ack)) {
            self.fail(&error);
        }
    }

    /// Runs the callbacks of a sync, and starts the next one.
    fn finish_sync(self: &Arc<Self>, mut callbacks: Vec<OnDurable>, result: io::Result<()>) {
        if let Err(error) = result {
            // Record the failure first, so that a notified caller finds the log unwritable.
            let error = self.fail(&error);
            callbacks.append(&mut self.memory.lock().waiting);
            return callbacks.into_iter().for_each(|callback| callback(Err(error.clone().into())));
        }
        self.memory.lock().fsyncs.record_completion();
        callbacks.into_iter().for_each(|callback| callback(Ok(())));

        let mut memory = self.memory.lock();
        memory.is_syncing = false;
        self.start_sync(memory);
    }

    /// Fails the log permanently, unless it has ended already. Returns the error that ended it.
    pub fn fail(&self, error: &io::Error) -> LogError {
        let mut memory = self.memory.lock();
        let ended = memory.ended.get_or_insert_with(|| {
            tracing::error!(%error, "writing the log failed; the process must exit");
            LogError::Failed { kind: error.kind(), detail: error.to_string() }
        });
        ended.clone()
    }

    /// Closes the files. A failed log is leaked until the process exits, because closing it would
    /// flush again and could wait forever for a dead flush thread.
    pub fn close(&self) {
        let ended = self.memory.lock().ended.get_or_insert(LogError::Closed).clone();
        // Dropped outside the lock, because that waits for the flush thread and its callbacks.
        let chunks = self.chunks.write().take();
        if ended.is_fatal() {
            std::mem::forget(chunks);
        }
    }
}

fn without_panic(call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    catch_unwind(AssertUnwindSafe(call))
        .unwrap_or_else(|_panic| Err(io::Error::other("the log library panicked")))
}
