//! Runs slow reads one at a time on the blocking pool.
//!
//! A read locks the state for one chunk of [`PIECE`] items at a time, so it never delays a log
//! entry for long. Each read is followed by a pause [`PAUSE_FACTOR`] times as long, which limits all
//! readers together to a quarter of one core.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of resources or leases that are read under one lock of the state.
pub const PIECE: usize = 64;
/// Maximum number of queued and running reads.
pub const READS_MAX: usize = 64;
/// Length of the pause after a read, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 3;

/// A bounded FIFO queue of slow reads.
#[derive(Debug)]
pub struct SlowReadQueue {
    places: Semaphore,
    running: Arc<Semaphore>,
    min_pause: Duration,
}

/// The reason why a read did not complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotRead {
    #[error("too many reads are queued")]
    Busy,
    /// The read panicked.
    #[error("the read failed")]
    Died,
}

impl SlowReadQueue {
    /// Creates a queue that pauses at least `min_pause` after each read, because sending a result
    /// can cost more than reading it.
    pub fn new(min_pause: Duration) -> Self {
        Self { places: Semaphore::new(READS_MAX), running: Arc::new(Semaphore::new(1)), min_pause }
    }

    /// Runs a read. Dropping the future cancels a queued read; one that has started runs to
    /// completion.
    pub async fn run<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotRead> {
        let _place = self.places.try_acquire().map_err(|_full| NotRead::Busy)?;
        // The semaphore is never closed.
        let permit =
            Arc::clone(&self.running).acquire_owned().await.map_err(|_closed| NotRead::Died)?;
        let min_pause = self.min_pause;
        let reading = tokio::task::spawn_blocking(move || {
            let _guard = PauseGuard { permit: Some(permit), since: Instant::now(), min_pause };
            read()
        });
        reading.await.map_err(|_panicked| NotRead::Died)
    }
}

/// Lets the next read start after the pause, even if this one panicked.
struct PauseGuard {
    permit: Option<OwnedSemaphorePermit>,
    since: Instant,
    min_pause: Duration,
}

impl Drop for PauseGuard {
    fn drop(&mut self) {
        let pause = (self.since.elapsed() * PAUSE_FACTOR).max(self.min_pause);
        let permit = self.permit.take();
        Handle::current().spawn(async move {
            tokio::time::sleep(pause).await;
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc;

    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn reads_run_one_at_a_time_from_a_bounded_queue() {
        let aside = Arc::new(SlowReadQueue::new(Duration::ZERO));
        let (begun, begins) = mpsc::channel();
        let (let_go, held) = mpsc::channel::<()>();
        let first = {
            let aside = Arc::clone(&aside);
            tokio::spawn(async move {
                aside.run(move || (begun.send(()).unwrap(), held.recv().unwrap())).await
            })
        };
        tokio::task::spawn_blocking(move || begins.recv().unwrap()).await.unwrap();

        // All other reads wait in the queue. A read that is dropped frees its place.
        let mut others: Vec<_> = (1..READS_MAX).map(|n| Box::pin(aside.run(move || n))).collect();
        for other in &mut others {
            assert!(futures::poll!(other).is_pending());
        }
        assert_eq!(aside.run(|| ()).await, Err(NotRead::Busy));
        drop(others.pop());
        let mut last = Box::pin(aside.run(|| 0));
        assert!(futures::poll!(&mut last).is_pending());

        let_go.send(()).unwrap();
        assert!(first.await.unwrap().is_ok());
        assert_eq!(join_all(others).await, (1..READS_MAX - 1).map(Ok).collect::<Vec<_>>());
        assert_eq!(last.await, Ok(0));
    }

    #[tokio::test]
    async fn a_read_that_panics_does_not_stop_the_queue() {
        let aside = SlowReadQueue::new(Duration::ZERO);
        assert_eq!(aside.run(|| panic!("it dies")).await, Err::<(), _>(NotRead::Died));
        assert_eq!(aside.run(|| 1).await, Ok(1));
    }

    #[tokio::test]
    async fn the_queue_pauses_after_each_read() {
        let read = Duration::from_millis(30);
        let aside = SlowReadQueue::new(Duration::ZERO);
        let ended = aside.run(move || (std::thread::sleep(read), Instant::now()).1).await.unwrap();
        let begun = aside.run(Instant::now).await.unwrap();
        assert!(begun.duration_since(ended) >= read * PAUSE_FACTOR);

        let short = SlowReadQueue::new(read);
        let ended = short.run(Instant::now).await.unwrap();
        let begun = short.run(Instant::now).await.unwrap();
        assert!(begun.duration_since(ended) >= read);
    }
}
