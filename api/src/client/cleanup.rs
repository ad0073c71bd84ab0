//! Giving up whatever an acquire may have created.
//!
//! A lease with a known id is released. Otherwise the acquire is repeated with `RateQueue-Cancel`,
//! which ends the lease of its idempotency key. No such cleanup may be skipped, because a grant whose
//! response was lost keeps its slot and is billed.
//!
//! A surge can leave thousands of cleanups, so those of one resource queue up, and are sent one batch
//! at a time. The oldest go first, because the server evicts a key 60 s after its lease has ended.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout;

use super::attempt::{Request, Response};
use super::ending::Ending;
use super::error::Unavailable;
use super::retry::{Backoff, Retries, TRY_MAX};
use super::target::Target;
use super::{Client, ClientError};
use crate::acquire::Cancel;
use crate::caps::BATCH_ITEMS_MAX;
use crate::lease::Lease;

const QUEUED_MAX: usize = 100_000;
const RETRY_FOR: Duration = Duration::from_secs(600);
/// The longest time for which a caller waits for its cleanup.
const GIVE_UP_MAX: Duration = Duration::from_secs(5);

type Outcome = Result<(), ClientError>;

/// State that an acquire may have created on the server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Pending {
    #[default]
    Nothing,
    /// A request was sent and its outcome is unknown. The idempotency key can find the lease.
    Unknown,
    /// A queued, held or expired lease.
    Lease(Box<Lease>),
}

/// The queued cleanups of a client and its clones.
#[derive(Debug)]
pub(super) struct Cleanups {
    /// A resource has a queue for as long as it has a [`Sender`].
    queues: Mutex<HashMap<Vec<String>, VecDeque<Entry>>>,
    places: Arc<Semaphore>,
}

#[derive(Debug)]
struct Entry {
    target: Target,
    until: Instant,
    done: oneshot::Sender<Outcome>,
    _place: OwnedSemaphorePermit,
}

/// The task that empties one queue. If it is dropped earlier, it reports the rest as lost.
struct Sender {
    client: Client,
    resources: Vec<String>,
    batch: Vec<Entry>,
    has_ended: bool,
}

impl Default for Cleanups {
    fn default() -> Self {
        Self { queues: Mutex::default(), places: Semaphore::new(QUEUED_MAX).into() }
    }
}

impl Cleanups {
    fn lock(&self) -> MutexGuard<'_, HashMap<Vec<String>, VecDeque<Entry>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Target {
    /// Cleans up, and waits for the result for at most [`GIVE_UP_MAX`].
    pub async fn give_up(&self, pending: &Pending) -> Outcome {
        match pending {
            Pending::Nothing => Ok(()),
            Pending::Lease(lease) => self.release(lease).await,
            Pending::Unknown => {
                timeout(GIVE_UP_MAX, self.cancel()).await.ok().flatten().unwrap_or_else(|| {
                    let why = format!("no response in {} s", GIVE_UP_MAX.as_secs());
                    let nodes = self.client.nodes.all();
                    Err(ClientError::Unavailable(Unavailable::silent(false, why, nodes)))
                })
            }
        }
    }

    /// Logs a cleanup that has failed for good, as with a revoked API key.
    pub fn warn_if_rejected(&self, outcome: &Outcome) {
        if let Err(error) = outcome
            && !matches!(error, ClientError::Unavailable(_))
        {
            self.client.warnings.emit(&format!(
                "a failed acquire was not cleaned up ({error}); any lease of it will expire"
            ));
        }
    }

    /// Cleans up by key. Returns `None` if the cleanup was queued, and then lost.
    async fn cancel(&self) -> Option<Outcome> {
        if let Some(done) = self.enqueue() {
            return done.await.ok();
        }
        let retries = Retries::new(Instant::now() + GIVE_UP_MAX);
        let result = async { self.client.retry(&self.cancellation()?, retries).await };
        Some(self.release_found(result.await).await)
    }

    /// Queues a cleanup, unless there is no space, or the caller chose the key, which may be in use
    /// again by its turn.
    fn enqueue(&self) -> Option<oneshot::Receiver<Outcome>> {
        let background = &self.client.background;
        let place = Arc::clone(&background.cleanups.places).try_acquire_owned().ok();
        let place = place.filter(|_| !self.unused.is_shared)?;
        let ((done, receiver), until) = (oneshot::channel(), Instant::now() + RETRY_FOR);
        let entry = Entry { target: self.clone(), until, done, _place: place };

        let mut queues = background.cleanups.lock();
        let has_sender = queues.contains_key(&self.resources);
        queues.entry(self.resources.clone()).or_default().push_back(entry);
        drop(queues);
        if !has_sender {
            let (client, resources) = (self.client.clone(), self.resources.clone());
            let sender = Sender { client, resources, batch: Vec::new(), has_ended: false };
            background.spawn(sender.run());
        }
        Some(receiver)
    }

    fn cancellation(&self) -> Result<Request<'_>, ClientError> {
        let cancel = if self.unused.is_shared { Cancel::Shared } else { Cancel::Unused };
        Ok(Request { cancel: Some(cancel), ..self.call(Duration::ZERO)? })
    }

    /// Makes one attempt. Returns its outcome, or the least delay before the next attempt.
    async fn try_cancel(&self) -> Result<Outcome, Duration> {
        let call = match self.cancellation() {
            Ok(call) => call,
            Err(error) => return Ok(Err(error)),
        };
        let url = self.url();
        let result = match self.client.attempt(&call, &url, TRY_MAX).await {
            Ok(response) => Ok(response),
            Err(failure) => {
                match Retries::new(Instant::now()).record(&self.client, &call, &url, failure) {
                    Ok(pause) => return Err(pause.required),
                    Err(error) => Err(error),
                }
            }
        };
        Ok(self.release_found(result).await)
    }

    /// Releases the lease in the response to a cleanup: an expired one, or any from a node that
    /// retains too many cancelled keys, and so treats a cleanup as an ordinary retry.
    async fn release_found(&self, result: Result<Response, ClientError>) -> Outcome {
        let lease = match result {
            Ok(response) => Some(response.read()?),
            Err(error) if error.is_end_of_acquire() => self.expired(&error),
            Err(error) => return Err(error),
        };
        let Some(lease) = lease else { return Ok(()) };
        self.prefer_group_of(&lease);
        self.release(&lease).await
    }

    async fn release(&self, lease: &Lease) -> Outcome {
        match Ending::new(&self.client, lease, self.unused.report(), GIVE_UP_MAX).send().await {
            Err(error) if !error.is_end_of_lease() => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

impl Sender {
    async fn run(mut self) {
        let mut backoff = Backoff::default();
        while self.fill_batch() {
            match self.send_batch().await {
                Some(delay) => tokio::time::sleep(delay.min(RETRY_FOR) + backoff.pause()).await,
                None => backoff = Backoff::default(),
            }
        }
    }

    /// Adds the oldest cleanups to the batch. If it stays empty, the queue ends.
    fn fill_batch(&mut self) -> bool {
        let mut queues = self.client.background.cleanups.lock();
        if let Some(queue) = queues.get_mut(&self.resources) {
            self.batch.extend(queue.drain(..queue.len().min(BATCH_ITEMS_MAX - self.batch.len())));
        }
        self.has_ended = self.batch.is_empty();
        if self.has_ended {
            queues.remove(&self.resources);
        }
        !self.has_ended
    }

    /// Sends the batch, and keeps the cleanups that need a retry. Returns the least delay before it.
    async fn send_batch(&mut self) -> Option<Duration> {
        let results = join_all(self.batch.iter().map(|entry| entry.target.try_cancel())).await;
        let (mut delay, mut lost) = (None, 0);
        for (entry, result) in std::mem::take(&mut self.batch).into_iter().zip(results) {
            match result {
                Ok(outcome) => {
                    if let Err(unread) = entry.done.send(outcome) {
                        entry.target.warn_if_rejected(&unread);
                    }
                }
                Err(_) if entry.until <= Instant::now() => lost += 1,
                Err(required) => {
                    delay = delay.max(Some(required));
                    self.batch.push(entry);
                }
            }
        }
        self.report_lost(lost, "no node responded for ten minutes");
        delay
    }

    fn report_lost(&self, count: usize, cause: &str) {
        if count > 0 {
            let resources = self.resources.join(" or ");
            self.client.warnings.emit(&format!(
                "{count} failed acquires were not cleaned up ({cause}); any lease of theirs on {resources} will expire"
            ));
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        if !self.has_ended {
            let queue = self.client.background.cleanups.lock().remove(&self.resources);
            let count = self.batch.len() + queue.map_or(0, |queue| queue.len());
            self.report_lost(count, "the client has stopped");
        }
    }
}
