//! Cleanups by key that wait for an overloaded or unavailable node.
//!
//! Such a cleanup repeats an acquire, and releases its lease. It costs the node as much as a call,
//! and a surge leaves thousands of them. None may be skipped, because a grant whose response was
//! lost keeps its slot and is billed. So one task sends them in small batches, and leaves most of
//! an overloaded node's time to other requests.
//!
//! The oldest go first, because the server evicts a key 60 s after its lease has ended. A later
//! cleanup is harmless: it creates a lease and releases it as unused.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, join, join_all};
use futures::{StreamExt, stream};
use tokio::sync::{oneshot, watch};

use super::warnings::Warnings;
use crate::caps::BATCH_ITEMS_MAX;

const DEFERRED_MAX: usize = 100_000;
const BATCH_MAX: usize = 32;
/// A cleanup may create a lease. With more full batches in flight, none might reach its releases
/// before the program ends.
const BATCHES_HURRIED: usize = 4;
/// The pause after a batch to an overloaded node, as a multiple of the time that the batch took.
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(1);
const RETRY_FOR: Duration = Duration::from_secs(600);

/// An acquire whose outcome is unknown.
pub(super) trait Cleanup: Debug + Send + Sync {
    /// Returns false if no node responded. Cleanups that start together share their requests.
    fn send(&self) -> BoxFuture<'_, bool>;
    fn is_node_overloaded(&self) -> bool;
}

#[derive(Debug)]
struct Entry {
    cleanup: Box<dyn Cleanup>,
    until: Instant,
    /// Closes when the cleanup has ended.
    _waiter: oneshot::Sender<()>,
}

/// The deferred cleanups of a client and its clones.
#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// The queue exists for as long as its [`Sender`] does.
    queue: Mutex<Option<VecDeque<Entry>>>,
    /// The number of live [`Hurry`] guards.
    hurried: watch::Sender<usize>,
}

/// Lifts the pacing until it is dropped, because the program is ending.
pub(super) struct Hurry<'a>(&'a Deferred);

/// The queue has no free space.
pub(super) struct Full;

/// The task that empties the queue. If it is dropped earlier, it reports the rest as lost.
pub(super) struct Sender {
    deferred: Arc<Deferred>,
    warnings: Arc<Warnings>,
    /// The number of cleanups that are being sent.
    in_flight: AtomicUsize,
    has_ended: bool,
}

impl Deferred {
    /// Queues a cleanup. Returns a sender, which the caller must run, if there is none yet.
    pub fn add(
        self: &Arc<Self>,
        cleanup: Box<dyn Cleanup>,
        waiter: oneshot::Sender<()>,
        warnings: &Arc<Warnings>,
    ) -> Result<Option<Sender>, Full> {
        let mut state = self.lock();
        let (is_new, queue) = (state.is_none(), state.get_or_insert_default());
        if queue.len() >= DEFERRED_MAX {
            return Err(Full);
        }
        queue.push_back(Entry { cleanup, until: Instant::now() + RETRY_FOR, _waiter: waiter });
        Ok(is_new.then(|| Sender {
            deferred: Arc::clone(self),
            warnings: Arc::clone(warnings),
            in_flight: AtomicUsize::new(0),
            has_ended: false,
        }))
    }

    pub fn hurry(&self) -> Hurry<'_> {
        self.hurried.send_modify(|count| *count += 1);
        Hurry(self)
    }

    fn is_hurried(&self) -> bool {
        *self.hurried.borrow() > 0
    }

    async fn until_hurried(&self) {
        let _ = self.hurried.subscribe().wait_for(|count| *count > 0).await;
    }

    /// Removes the oldest cleanups. If there are none, the queue ends.
    fn next_batch(&self) -> Option<Vec<Entry>> {
        let mut state = self.lock();
        state.take_if(|queue| queue.is_empty());
        state.as_mut().map(|queue| oldest(queue, BATCH_MAX))
    }

    fn lock(&self) -> MutexGuard<'_, Option<VecDeque<Entry>>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn oldest(queue: &mut VecDeque<Entry>, count: usize) -> Vec<Entry> {
    queue.drain(..count.min(queue.len())).collect()
}

impl Sender {
    pub async fn run(mut self) {
        while let Some(batch) = self.deferred.next_batch() {
            let mut sending = pin!(self.send(batch));
            let pause = tokio::select! {
                biased;
                () = self.deferred.until_hurried() => {
                    let (first, second) = join(sending, self.send_rest()).await;
                    first.max(second)
                }
                pause = &mut sending => pause,
            };
            // In a hurry, only a failure causes a pause.
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = self.deferred.until_hurried(), if !self.deferred.is_hurried() => {}
            }
        }
        self.has_ended = true;
    }

    /// Sends the waiting cleanups in full batches, and returns the pause after them.
    async fn send_rest(&self) -> Duration {
        let count = self.deferred.lock().as_ref().map_or(0, VecDeque::len);
        let batches = stream::iter((0..count).step_by(BATCH_ITEMS_MAX)).map(|done| {
            let size = BATCH_ITEMS_MAX.min(count - done);
            self.send(oldest(self.deferred.lock().get_or_insert_default(), size))
        });
        let pauses: Vec<_> = batches.buffer_unordered(BATCHES_HURRIED).collect().await;
        pauses.into_iter().max().unwrap_or_default()
    }

    /// Sends one batch, and returns the pause before the next.
    async fn send(&self, batch: Vec<Entry>) -> Duration {
        let began = Instant::now();
        self.in_flight.fetch_add(batch.len(), Relaxed);
        let results = join_all(batch.iter().map(|entry| entry.cleanup.send())).await;
        self.in_flight.fetch_sub(batch.len(), Relaxed);
        let pause = if results.contains(&false) {
            PAUSE_MAX
        } else if !self.deferred.is_hurried()
            && batch.iter().any(|entry| entry.cleanup.is_node_overloaded())
        {
            (began.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)
        } else {
            Duration::ZERO
        };

        let failed = batch.into_iter().zip(results).filter(|(_, is_done)| !is_done);
        let (retried, overdue): (Vec<_>, Vec<_>) =
            failed.map(|(entry, _)| entry).partition(|entry| Instant::now() < entry.until);
        // They move to the end, so that those of a lost region block no others.
        self.deferred.lock().get_or_insert_default().extend(retried);
        self.report_lost(overdue.len(), "no node responded for ten minutes");
        pause
    }

    fn report_lost(&self, count: usize, cause: &str) {
        if count > 0 {
            self.warnings.emit(&format!(
                "{count} failed acquires were not cleaned up ({cause}); any lease of theirs will expire"
            ));
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if !self.has_ended {
            let queue = self.deferred.lock().take().unwrap_or_default();
            self.report_lost(self.in_flight.load(Relaxed) + queue.len(), "the client has stopped");
        }
    }
}

impl Drop for Hurry<'_> {
    fn drop(&mut self) {
        self.0.hurried.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default)]
    struct Counts {
        begun: AtomicUsize,
        ended: AtomicUsize,
        in_flight_max: AtomicUsize,
    }

    impl Cleanup for Arc<Counts> {
        fn send(&self) -> BoxFuture<'_, bool> {
            Box::pin(async {
                let begun = self.begun.fetch_add(1, Relaxed) + 1;
                self.in_flight_max.fetch_max(begun - self.ended.load(Relaxed), Relaxed);
                tokio::time::sleep(Duration::from_millis(50)).await;
                self.ended.fetch_add(1, Relaxed);
                true
            })
        }

        fn is_node_overloaded(&self) -> bool {
            true
        }
    }

    #[tokio::test]
    async fn a_hurry_sends_every_cleanup_in_a_few_batches_at_a_time() {
        let (deferred, counts) = (Arc::<Deferred>::default(), Arc::<Counts>::default());
        let warnings = Arc::new(Warnings::new(|warning| panic!("{warning}")));
        let add = |_| deferred.add(Box::new(Arc::clone(&counts)), oneshot::channel().0, &warnings);
        let senders: Vec<_> = (0..3_000).flat_map(add).flatten().collect();
        let _hurry = deferred.hurry();
        join_all(senders.into_iter().map(Sender::run)).await;
        assert_eq!(counts.ended.load(Relaxed), 3_000);
        let in_flight_max = counts.in_flight_max.load(Relaxed);
        let bounds = BATCH_ITEMS_MAX..=BATCH_MAX + BATCHES_HURRIED * BATCH_ITEMS_MAX;
        assert!(bounds.contains(&in_flight_max), "{in_flight_max}");
    }
}
