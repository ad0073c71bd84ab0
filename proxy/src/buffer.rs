//! The accounting of `--max-buffered`, which keeps one backlog from excluding all other requests.
//!
//! Any request may use free space, so a single backlog can fill the buffer. A body that does not
//! fit is read into a spare of `--max-body` bytes, because only the body names its resource. It
//! then displaces waiters that are further back in their queues than it would be in its own.
//!
//! For example, a backlog for one model has filled the buffer. A request for another model has
//! nothing ahead of it, and displaces the backlog's last waiter. One more request of the backlog
//! would itself be last, and is rejected.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::CancellationToken;

use crate::rejection::Rejection;
use crate::resources::{Place, Resource};

/// Longest wait for the spare, which another request needs only while its body arrives.
const SPARE_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Buffer {
    capacity: usize,
    ledger: Mutex<Ledger>,
    /// One permit per byte.
    spare: Semaphore,
}

#[derive(Debug, Default)]
struct Ledger {
    used: usize,
    /// The requests that wait for a lease, in order of arrival.
    waiters: BTreeMap<u64, Waiter>,
    next_id: u64,
}

#[derive(Debug)]
struct Waiter {
    resource: Arc<Resource>,
    place: Place,
    bytes: usize,
    displaced: CancellationToken,
}

/// The space of one body, which is freed on drop.
#[derive(Debug)]
pub struct Space<'a> {
    buffer: &'a Buffer,
    bytes: usize,
    /// Present while the body is in the spare, and not counted in the ledger.
    spare: Option<SemaphorePermit<'a>>,
    /// The key of its waiter. If that has been displaced, the ledger no longer counts the body.
    waiter: Option<u64>,
}

impl Buffer {
    pub fn new(capacity: u32, spare: u32) -> Self {
        let spare = Semaphore::new(spare as usize);
        Self { capacity: capacity as usize, ledger: Mutex::default(), spare }
    }

    pub fn used(&self) -> usize {
        self.ledger.lock().used
    }

    pub fn space(&self) -> Space<'_> {
        Space { buffer: self, bytes: 0, spare: None, waiter: None }
    }
}

impl Space<'_> {
    /// Grows to `bytes`, for a body that will need at most `bytes_max`.
    pub async fn grow(&mut self, bytes: usize, bytes_max: usize) -> Result<(), Rejection> {
        if self.spare.is_none() && !self.take_free(bytes) {
            let permits = u32::try_from(bytes_max).map_err(|_| full())?;
            let spare = tokio::time::timeout(SPARE_WAIT, self.buffer.spare.acquire_many(permits));
            self.spare = Some(spare.await.ok().and_then(Result::ok).ok_or_else(full)?);
            self.buffer.ledger.lock().used -= self.bytes;
        }
        self.bytes = self.bytes.max(bytes);
        Ok(())
    }

    fn take_free(&self, bytes: usize) -> bool {
        let (more, mut ledger) = (bytes.saturating_sub(self.bytes), self.buffer.ledger.lock());
        let fits = more == 0 || ledger.used + more <= self.buffer.capacity;
        if fits {
            ledger.used += more;
        }
        fits
    }

    /// Runs the wait for a lease, unless the body does not fit or is displaced meanwhile.
    pub async fn wait<T>(
        &mut self,
        resource: &Arc<Resource>,
        place: &Place,
        admission: impl Future<Output = Result<T, Rejection>>,
    ) -> Result<T, Rejection> {
        if self.bytes == 0 {
            return admission.await;
        }
        let displaced = self.enter(Arc::clone(resource), place.clone())?;
        let admitted = displaced.run_until_cancelled(admission).await.ok_or_else(full)?;
        self.leave();
        admitted
    }

    /// Moves the body of a request without a lease out of the spare. It is ahead of every waiter.
    pub fn keep(&mut self) -> Result<(), Rejection> {
        if self.spare.is_some() {
            self.enter(Arc::default(), Place { priority: 0, lane: None })?;
            self.leave();
        }
        Ok(())
    }

    fn enter(
        &mut self,
        resource: Arc<Resource>,
        place: Place,
    ) -> Result<CancellationToken, Rejection> {
        let (mut ledger, displaced) = (self.buffer.ledger.lock(), CancellationToken::new());
        let id = ledger.next_id;
        ledger.next_id += 1;
        let waiter = Waiter { resource, place, bytes: self.bytes, displaced: displaced.clone() };
        ledger.waiters.insert(id, waiter);
        if self.spare.is_some() {
            let excess = (ledger.used + self.bytes).saturating_sub(self.buffer.capacity);
            let last = ledger.last_waiters(excess);
            if last.contains(&id) {
                ledger.waiters.remove(&id);
                return Err(full());
            }
            for id in last {
                if let Some(waiter) = ledger.waiters.remove(&id) {
                    ledger.used -= waiter.bytes;
                    waiter.displaced.cancel();
                }
            }
            ledger.used += self.bytes;
        }
        (self.spare, self.waiter) = (None, Some(id));
        Ok(displaced)
    }

    /// Ends the wait. A body that was displaced in the moment of its grant is counted again.
    fn leave(&mut self) {
        let mut ledger = self.buffer.ledger.lock();
        if self.waiter.take().is_some_and(|id| ledger.waiters.remove(&id).is_none()) {
            ledger.used += self.bytes;
        }
    }
}

impl Drop for Space<'_> {
    fn drop(&mut self) {
        let mut ledger = self.buffer.ledger.lock();
        let is_displaced = self.waiter.is_some_and(|id| ledger.waiters.remove(&id).is_none());
        if self.spare.is_none() && !is_displaced {
            ledger.used -= self.bytes;
        }
    }
}

impl Ledger {
    /// Returns the waiters with the most bytes ahead of them, until their bodies add up to `bytes`.
    ///
    /// A resource's queue is taken to be in order of priority, with lanes taking turns by bytes.
    fn last_waiters(&self, mut bytes: usize) -> Vec<u64> {
        fn advance(total: &mut usize, bytes: usize) -> usize {
            std::mem::replace(total, *total + bytes)
        }
        let (mut lanes, mut resources) = (HashMap::new(), HashMap::new());
        let mut order = Vec::with_capacity(self.waiters.len());
        for (id, waiter @ Waiter { resource, place, .. }) in &self.waiters {
            let lane = lanes.entry((&resource.name, place.priority, &place.lane)).or_default();
            order.push((advance(lane, waiter.bytes), *id, waiter));
        }
        order.sort_unstable_by_key(|(ahead, id, waiter)| (waiter.place.priority, *ahead, *id));
        for (ahead, _, waiter) in &mut order {
            *ahead = advance(resources.entry(&waiter.resource.name).or_default(), waiter.bytes);
        }
        order.sort_unstable_by_key(|(ahead, id, _)| (*ahead, *id));

        let mut last = Vec::new();
        while bytes > 0
            && let Some((_, id, waiter)) = order.pop()
        {
            bytes = bytes.saturating_sub(waiter.bytes);
            last.push(id);
        }
        last
    }
}

fn full() -> Rejection {
    let message = "the buffered request bodies exceed the proxy's --max-buffered";
    Rejection::new(StatusCode::SERVICE_UNAVAILABLE, "buffer-full", message).retryable()
}
