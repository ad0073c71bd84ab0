//! Automatic batching of requests that start at the same time.
//!
//! Each request queues itself, yields to the runtime once, and flushes its queue. A lone request is
//! sent as it is, and several go out as one batch. No request waits for others, yet a thousand
//! concurrent tasks need only a few connections. The exception is the poll of a parked waiter, which
//! [lingers](LINGER) instead of yielding.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use reqwest::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

use super::attempt::{AttemptError, AttemptResult, Cause, Request, TimeShare};
use super::error::Unavailable;
use super::{Client, ClientError};
use crate::acquire::Cancel;
use crate::batch::Batch;
use crate::caps::{BATCH_ITEMS_MAX, BODY_BYTES_MAX};

/// Bytes of a batch body reserved for its envelope.
const ENVELOPE_BYTES: usize = 1_024;
/// Extra time for an item, so that the batch's own timeout error arrives first.
const TIMEOUT_GRACE: Duration = Duration::from_millis(100);
/// Time in which the polls of thousands of waiters join the same batches.
const LINGER: Duration = Duration::from_millis(50);

/// A request encoded as a batch item.
#[derive(Debug, Clone)]
pub(super) struct Item {
    /// The batch route.
    pub path: &'static str,
    pub body: Box<RawValue>,
}

impl Item {
    pub fn new(path: &'static str, body: &impl Serialize) -> Result<Self, ClientError> {
        let body = serde_json::value::to_raw_value(body);
        let body = body.map_err(|error| ClientError::Configuration(error.to_string()))?;
        Ok(Self { path, body })
    }
}

/// Requests with the same key are batched. They share a subject, and therefore a leader, so none
/// waits for a slower group.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct BatchKey {
    url: String,
    path: &'static str,
    subject: Option<String>,
    lingers: bool,
    cancel: Option<Cancel>,
}

#[derive(Debug)]
struct Queued {
    body: Box<RawValue>,
    timeout: Duration,
    deadline: Option<Duration>,
    /// Receives the result, or `None` if the request must be sent alone.
    reply: oneshot::Sender<Option<AttemptResult>>,
}

/// The requests of one key since its last flush.
#[derive(Debug)]
struct Queue {
    id: u64,
    requests: Vec<Queued>,
}

/// Batching state, shared by a client and its clones.
#[derive(Debug, Default)]
pub(super) struct Batcher(Mutex<Batches>);

#[derive(Debug, Default)]
struct Batches {
    queued: HashMap<BatchKey, Queue>,
    last_queue_id: u64,
    /// Items of unanswered batches, by URL and body. The channel closes when the batch completes.
    in_flight: HashMap<(String, String), watch::Receiver<()>>,
    /// Batch routes that a URL does not offer: an old node, or a gateway with a list of paths.
    unsupported: HashSet<(String, &'static str)>,
}

impl Batcher {
    fn lock(&self) -> MutexGuard<'_, Batches> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a request, and returns the id of its queue.
    fn push(&self, batch_key: BatchKey, request: Queued) -> u64 {
        let Batches { queued, last_queue_id, .. } = &mut *self.lock();
        let queue = queued.entry(batch_key).or_insert_with(|| {
            *last_queue_id += 1;
            Queue { id: *last_queue_id, requests: Vec::new() }
        });
        queue.requests.push(request);
        queue.id
    }

    /// Takes a queue, unless it has been flushed. Flushing its successor early would split that batch.
    fn take(&self, batch_key: &BatchKey, id: u64) -> Vec<Queued> {
        let mut batches = self.lock();
        if batches.queued.get(batch_key).is_none_or(|queue| queue.id != id) {
            return Vec::new();
        }
        let requests = batches.queued.remove(batch_key).into_iter().flat_map(|it| it.requests);
        drop(batches);
        // Skip requests whose caller has gone.
        requests.filter(|queued| !queued.reply.is_closed()).collect()
    }
}

/// Marks the items of a batch as in flight until dropped.
struct InFlight {
    batcher: Arc<Batcher>,
    items: Vec<(String, String)>,
    _until: watch::Sender<()>,
}

impl InFlight {
    fn new(batcher: &Arc<Batcher>, url: &str, part: &[Queued]) -> Self {
        let (until, done) = watch::channel(());
        let items: Vec<_> =
            part.iter().map(|item| (url.to_owned(), item.body.get().to_owned())).collect();
        batcher.lock().in_flight.extend(items.iter().map(|item| (item.clone(), done.clone())));
        Self { batcher: Arc::clone(batcher), items, _until: until }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut batches = self.batcher.lock();
        for call in &self.items {
            batches.in_flight.remove(call);
        }
    }
}

/// Flushes a request's queue on drop, also when the request that holds it is cancelled.
struct FlushGuard<'a> {
    client: &'a Client,
    batch_key: BatchKey,
    queue_id: u64,
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        let queued = self.client.batcher.take(&self.batch_key, self.queue_id);
        for part in parts(queued) {
            if part.len() == 1 {
                part.into_iter().for_each(|alone| drop(alone.reply.send(None)));
            } else if let Ok(runtime) = Handle::try_current() {
                let (client, batch_key) = (self.client.clone(), self.batch_key.clone());
                let in_flight = InFlight::new(&client.batcher, &batch_key.url, &part);
                runtime.spawn(async move {
                    client.send_batch(batch_key, part).await;
                    drop(in_flight);
                });
            }
        }
    }
}

/// Splits requests into batches that fit the server's limits.
fn parts(queued: Vec<Queued>) -> Vec<Vec<Queued>> {
    let (mut parts, mut bytes) = (Vec::<Vec<Queued>>::new(), 0);
    for call in queued {
        let more = call.body.get().len() + 1;
        match parts.last_mut() {
            Some(part)
                if part.len() < BATCH_ITEMS_MAX
                    && bytes + more <= BODY_BYTES_MAX - ENVELOPE_BYTES =>
            {
                part.push(call);
                bytes += more;
            }
            Some(_) | None => {
                parts.push(vec![call]);
                bytes = more;
            }
        }
    }
    parts
}

impl Client {
    /// Sends a request to one node, once, batched with others that start at the same time.
    pub(super) async fn exchange_batched(
        &self,
        call: &Request<'_>,
        item: &Item,
        url: &str,
        timeout: Duration,
        sent: Instant,
    ) -> AttemptResult {
        let same = (url.to_owned(), item.body.get().to_owned());
        let before = self.batcher.lock().in_flight.get(&same).cloned();
        if let Some(mut before) = before {
            // This request gives up a cancelled acquire whose batch is still in flight. If it
            // arrived first, it would find nothing to give up.
            let _ = tokio::time::timeout(timeout, before.changed()).await;
        }

        if self.batcher.lock().unsupported.contains(&(url.to_owned(), item.path)) {
            return self.exchange(call, url, timeout, sent).await;
        }

        let (subject, lingers, cancel) = (call.subject.clone(), call.lingers, call.cancel);
        let batch_key = BatchKey { url: url.to_owned(), path: item.path, subject, lingers, cancel };
        // Declared before `result`, so that it is dropped after it. A cancelled request is then not sent.
        let flush;
        let (reply, result) = oneshot::channel();
        let queued = Queued { body: item.body.clone(), timeout, deadline: call.deadline, reply };
        let queue_id = self.batcher.push(batch_key.clone(), queued);
        flush = FlushGuard { client: self, batch_key, queue_id };
        if lingers {
            tokio::time::sleep(LINGER).await;
        } else {
            tokio::task::yield_now().await;
        }
        drop(flush);

        // The batch may have a longer timeout than this request.
        match tokio::time::timeout(timeout + TIMEOUT_GRACE, result).await {
            Ok(Ok(Some(outcome))) => outcome,
            // If the sender is gone, the request may have been sent. Resending is safe.
            Ok(Ok(None) | Err(_)) => self.exchange(call, url, timeout, sent).await,
            Err(late) => {
                let why = Unavailable::silent(false, late.to_string(), url.to_owned());
                let error = ClientError::Unavailable(why);
                Err(AttemptError {
                    cause: Cause::TimedOut,
                    elapsed: sent.elapsed(),
                    error,
                    status: None,
                    ratelimit: None,
                })
            }
        }
    }

    /// Sends one batch and delivers each result.
    async fn send_batch(&self, batch_key: BatchKey, part: Vec<Queued>) {
        let BatchKey { url, path, subject, cancel, .. } = batch_key;
        let timeout = part.iter().map(|queued| queued.timeout).max().unwrap_or_default();
        let deadline = part.iter().filter_map(|queued| queued.deadline).min();
        let (items, reply): (Vec<_>, Vec<_>) =
            part.into_iter().map(|queued| (queued.body, queued.reply)).unzip();

        let (key, sent) = (Self::new_key(), Instant::now());
        let outcome =
            match Request::new(Method::POST, path, &key, Some(&Batch { items }), TimeShare::Half) {
                Ok(call) => {
                    let call = Request { subject, deadline, cancel, ..call };
                    self.exchange(&call, &url, timeout, sent).await
                }
                Err(error) => Err(error.into()),
            };
        if let Err(failure) = &outcome
            && let Some(status) = failure.status
        {
            let is_unsupported = [404, 405, 501].contains(&status.as_u16())
                || (status == StatusCode::FORBIDDEN && failure.error.code().is_none());
            if is_unsupported {
                self.batcher.lock().unsupported.insert((url, path));
            }
            // One malformed item fails the whole batch, and must not take the others with it.
            if is_unsupported || status == StatusCode::BAD_REQUEST {
                reply.into_iter().for_each(|reply| drop(reply.send(None)));
                return;
            }
        }
        let outcomes = split(outcome, reply.len());
        for (reply, outcome) in reply.into_iter().zip(outcomes) {
            // The caller may have gone.
            let _ = reply.send(Some(outcome));
        }
    }
}

/// Splits the result of a batch. Anything other than a batch response applies to every item.
fn split(outcome: AttemptResult, count: usize) -> Vec<AttemptResult> {
    /// Like [`Batch`], but ignores unknown fields.
    #[derive(Deserialize)]
    struct Parts {
        items: Vec<Box<RawValue>>,
    }
    if let Ok(response) = &outcome
        && let Ok(Parts { items }) = response.read()
        && items.len() == count
    {
        return items.iter().map(|item| response.part(item)).collect();
    }
    vec![outcome; count]
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use futures::FutureExt;
    use futures::future::LocalBoxFuture;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns a node that never responds, its URL and a client.
    fn silent_node() -> (TcpListener, String, Client) {
        let node = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", node.local_addr().unwrap());
        let client = Client::new(&url, None, TIMEOUT).unwrap();
        (node, url, client)
    }

    /// Starts a lingering request. It continues only when the test polls it.
    fn queue<'a>(client: &'a Client, url: &'a str, body: u8) -> LocalBoxFuture<'a, AttemptResult> {
        let mut request = Box::pin(async move {
            let call = Request::new(Method::POST, "/poll", "key", Some(&body), TimeShare::Half);
            let call = Request { lingers: true, ..call.unwrap() };
            let item = Item::new("/batch", &body).unwrap();
            client.exchange_batched(&call, &item, url, TIMEOUT, Instant::now()).await
        });
        assert!((&mut request).now_or_never().is_none());
        request
    }

    /// This order can occur if queuing a backlog's polls takes longer than [`LINGER`].
    #[tokio::test]
    async fn a_request_whose_batch_was_sent_does_not_flush_the_next() {
        let (_node, url, client) = silent_node();
        let [mut first, mut second] = [1, 2].map(|body| queue(&client, &url, body));
        tokio::time::sleep(2 * LINGER).await;
        assert!((&mut first).now_or_never().is_none());
        assert!(client.batcher.lock().queued.is_empty());

        let mut late = queue(&client, &url, 3);
        assert!((&mut second).now_or_never().is_none());
        assert_eq!(client.batcher.lock().queued.len(), 1);
        tokio::time::sleep(2 * LINGER).await;
        assert!((&mut late).now_or_never().is_none());
        assert!(client.batcher.lock().queued.is_empty());
    }

    #[tokio::test]
    async fn a_cancelled_request_flushes_only_the_others() {
        let (_node, url, client) = silent_node();
        let [_first, cancelled, _third] = [1, 2, 3].map(|body| queue(&client, &url, body));
        drop(cancelled);

        let sent: HashSet<_> = client.batcher.lock().in_flight.keys().cloned().collect();
        assert_eq!(sent, ["1", "3"].map(|body| (url.clone(), body.to_owned())).into());
    }
}
