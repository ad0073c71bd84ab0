//! Workers that acquire, hold and release as fast as the limits allow, and record their history.
//!
//! All times come from the clients' clock. A lease counts as held from when its response arrives
//! until its release is sent, so a wrong view on the servers cannot hide an exceeded limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::RngExt;
use ratequeue_api::AcquireRequest;
use ratequeue_api::client::{Client, Report};
use ratequeue_api::lease::LeaseState;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::cluster::CLIENT_TIMEOUT;
use crate::harness::eventually;

/// The longest time that a worker waits in the queue.
const WAIT_MS: u64 = 60_000;
/// The interval between checks of the number of grants.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of workers that share one client, like the threads of one process.
const WORKERS_PER_CLIENT: usize = 8;

/// The limits of the resource under load.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub slots: u64,
    pub rate: u64,
    pub window: Duration,
}

impl Limits {
    pub fn json(&self) -> Value {
        let window_ms = u64::try_from(self.window.as_millis()).unwrap();
        json!({
            "slots": {"kind": "concurrency", "quota": self.slots},
            "rate": {"kind": "rate", "quota": self.rate, "window_ms": window_ms, "cost": "one"},
        })
    }
}

/// One lease that was granted.
#[derive(Debug, Clone)]
pub struct Grant {
    pub lease: String,
    pub token: u64,
    pub log_index: u64,
    /// The lease was granted between sending the request (`sent`) and receiving the response
    /// (`received`).
    pub sent: Instant,
    pub received: Instant,
}

/// The results that the workers share while they run.
#[derive(Debug, Default)]
struct Recorder {
    grants: Mutex<Vec<Grant>>,
    failures: Mutex<Vec<String>>,
    held: AtomicU64,
    held_max: AtomicU64,
}

/// A set of running workers.
#[derive(Debug, Default)]
pub struct Load {
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    workers: JoinSet<()>,
}

/// The clients' history, in response order.
#[derive(Debug)]
pub struct History {
    pub grants: Vec<Grant>,
    pub failures: Vec<String>,
    pub held_max: u64,
}

impl Load {
    /// Starts `workers` workers on a resource, with clients that use `urls`.
    pub fn start(urls: &str, resource: &str, workers: usize) -> Self {
        let mut load = Self::default();
        load.add_workers(urls, resource, workers);
        load
    }

    /// Starts workers that share a client, such as one with an API key or a CA certificate.
    pub fn with_client(client: Client, resource: &str, workers: usize) -> Self {
        let mut load = Self::default();
        load.spawn_workers(client, resource, workers);
        load
    }

    /// Adds workers, which may use other URLs.
    pub fn add_workers(&mut self, urls: &str, resource: &str, workers: usize) {
        self.add_workers_with_timeout(CLIENT_TIMEOUT, urls, resource, workers);
    }

    /// Adds workers whose requests time out after `timeout`.
    pub fn add_workers_with_timeout(
        &mut self,
        timeout: Duration,
        urls: &str,
        resource: &str,
        workers: usize,
    ) {
        for nth in 0..workers.div_ceil(WORKERS_PER_CLIENT) {
            let count = WORKERS_PER_CLIENT.min(workers - nth * WORKERS_PER_CLIENT);
            self.spawn_workers(Client::new(urls, None, timeout).unwrap(), resource, count);
        }
    }

    fn spawn_workers(&mut self, client: Client, resource: &str, workers: usize) {
        let client = Arc::new(client);
        for _ in 0..workers {
            let (recorder, stop) = (Arc::clone(&self.recorder), Arc::clone(&self.stop));
            self.workers.spawn(run_worker(
                Arc::clone(&client),
                resource.to_owned(),
                recorder,
                stop,
            ));
        }
    }

    /// Waits until `count` requests that were sent after this call have been granted.
    pub async fn wait_for_grants(&self, count: usize) {
        let since = Instant::now();
        eventually("acquires are granted", || async {
            let grants = self.recorder.grants.lock();
            let fresh = grants.iter().rev().take_while(|grant| grant.received > since);
            (fresh.filter(|grant| grant.sent > since).count() >= count).then_some(())
        })
        .await;
    }

    /// Waits until `count` grants have arrived after `since`. It has no overall deadline, and fails
    /// only if the grants stop.
    pub async fn wait_for_grants_since(&self, since: Instant, count: usize) {
        let granted = || {
            self.recorder
                .grants
                .lock()
                .iter()
                .rev()
                .take_while(|grant| grant.received > since)
                .count()
        };
        let mut before = 0;
        while before < count {
            before = eventually("acquires are granted", || async {
                Some(granted()).filter(|now| *now > before)
            })
            .await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the workers once their requests in flight have finished, and returns the history.
    pub async fn stop(mut self) -> History {
        self.stop.store(true, Ordering::SeqCst);
        while let Some(result) = self.workers.join_next().await {
            result.unwrap();
        }
        History {
            grants: std::mem::take(&mut self.recorder.grants.lock()),
            failures: std::mem::take(&mut self.recorder.failures.lock()),
            held_max: self.recorder.held_max.load(Ordering::SeqCst),
        }
    }
}

/// Acquires, holds for 1 to 5 ms and releases in a loop, until `stop` is set.
async fn run_worker(
    client: Arc<Client>,
    resource: String,
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
) {
    let mut request = AcquireRequest::default();
    request.wait_ms = WAIT_MS;
    while !stop.load(Ordering::SeqCst) {
        let sent = Instant::now();
        let lease = match client.request(&resource).options(request.clone()).acquire().await {
            Ok(lease) if lease.state == LeaseState::Held => lease,
            Ok(lease) => {
                recorder.record_failure(format!("acquire returned {lease:?}"));
                continue;
            }
            Err(error) => {
                recorder
                    .record_failure(format!("acquire, begun {:?} ago: {error}", sent.elapsed()));
                continue;
            }
        };
        let grant = Grant {
            lease: lease.id.clone(),
            token: lease.fencing_token.unwrap(),
            log_index: lease.log_index.unwrap(),
            sent,
            received: Instant::now(),
        };
        recorder.record_grant(grant);
        let hold = Duration::from_micros(rand::rng().random_range(1_000..5_000));
        tokio::time::sleep(hold).await;
        recorder.record_release();
        if let Err(error) = client.release_with(&lease.id, &Report::default()).await {
            recorder.record_failure(format!(
                "release of {}, begun {:?} after its acquire: {error}",
                lease.id,
                sent.elapsed()
            ));
        }
    }
}

impl Recorder {
    fn record_grant(&self, grant: Grant) {
        let held = self.held.fetch_add(1, Ordering::SeqCst) + 1;
        self.held_max.fetch_max(held, Ordering::SeqCst);
        self.grants.lock().push(grant);
    }

    fn record_release(&self) {
        self.held.fetch_sub(1, Ordering::SeqCst);
    }

    fn record_failure(&self, what: String) {
        self.failures.lock().push(what);
    }
}

impl History {
    /// Asserts that no request failed.
    pub fn assert_no_failures(&self) {
        let (examples, total) =
            (self.failures.iter().take(5).collect::<Vec<_>>(), self.failures.len());
        assert!(
            self.failures.is_empty(),
            "{total} requests failed, {} were granted: {examples:#?}",
            self.grants.len()
        );
    }

    /// Merges the grants of two histories of one resource. Their combined peak concurrency is
    /// unknown, so the higher of the two peaks is kept.
    pub fn merge(mut self, other: Self) -> Self {
        self.grants.extend(other.grants);
        self.held_max = self.held_max.max(other.held_max);
        self
    }

    /// Asserts that no limit was exceeded by the clients' clock, and that fencing tokens rise. That
    /// clock reveals only a large excess: [`Cluster::verify`](crate::cluster::Cluster::verify) is
    /// the exact check.
    pub fn assert_within_limits(&self, limits: Limits) {
        assert!(self.held_max <= limits.slots, "{} leases were held at once", self.held_max);
        let peak = self.peak_grants_within(limits.window);
        assert!(
            peak <= usize::try_from(limits.rate).unwrap(),
            "{peak} leases were granted in {:?}",
            limits.window
        );
        self.assert_tokens_rise();
    }

    /// Asserts that fencing tokens rise in log order.
    pub fn assert_tokens_rise(&self) {
        let mut order: Vec<_> =
            self.grants.iter().map(|grant| (grant.log_index, grant.token)).collect();
        order.sort_unstable();
        for pair in order.windows(2) {
            assert!(pair[0].1 < pair[1].1, "fencing tokens do not rise: (index, token) {pair:?}");
        }
    }

    /// Returns the most leases that were certainly granted within any window of this length, which
    /// means that both the request and the response fall inside it.
    fn peak_grants_within(&self, window: Duration) -> usize {
        let mut by_sent: Vec<_> =
            self.grants.iter().map(|grant| (grant.sent, grant.received)).collect();
        by_sent.sort_unstable();
        let count_from = |(nth, (begin, _)): (usize, &(Instant, Instant))| {
            let sent = by_sent[nth..].iter().take_while(|(sent, _)| *sent <= *begin + window);
            sent.filter(|(_, received)| *received <= *begin + window).count()
        };
        by_sent.iter().enumerate().map(count_from).max().unwrap_or_default()
    }

    /// Returns the longest gap between two grants that overlaps this interval.
    pub fn longest_gap(&self, from: Instant, to: Instant) -> Duration {
        let pairs = self.grants.windows(2).map(|pair| (pair[0].received, pair[1].received));
        let overlapping = pairs.filter(|(begin, end)| *end > from && *begin < to);
        overlapping.map(|(begin, end)| end - begin).max().unwrap_or_default()
    }
}

/// Returns the median duration.
pub fn median(durations: &[Duration]) -> Duration {
    let mut sorted = durations.to_vec();
    sorted.sort_unstable();
    sorted[sorted.len() / 2]
}
