//! The Rust client, with retries and failover between nodes.
//!
//! Each request keeps one idempotency key across all its attempts. When a node is unreachable,
//! times out or returns a transient error, the client retries on the next node, so a request never
//! takes effect twice. Responses name the leader, and later requests for the same resource or Raft
//! group go there first.
//!
//! [`Client::request`] builds an acquire. Its lease is renewed in the background and released on
//! drop. Acquires and releases that start at the same time are sent as one batch.
//!
//! A release always waits for the log, even for a resource with fast grants. To keep it off the
//! caller's path, drop the lease or use [`Held::release_in_background`], and call [`Client::flush`]
//! before the program exits.
//!
//! # Errors
//! A request fails with [`ClientError::Problem`] when the server rejects it, and with
//! [`ClientError::Unavailable`] when no node completes it in time. The latter says whether the
//! request may have taken effect. An acquire fails that way only in an outage. If the nodes are
//! merely overloaded, it is rejected when its wait is over.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::RngExt;
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::feedback::ExtendRequest;
pub use crate::feedback::RequestOutcome as Outcome;
use crate::lease::Lease;
use crate::path;
use crate::secret::Secret;

mod acquire;
mod attempt;
mod background;
mod batch;
mod cleanup;
mod cluster;
mod credentials;
mod earmarks;
mod edit;
mod ending;
mod error;
mod events;
mod held;
mod keys;
mod nodes;
mod outage;
mod patience;
mod probes;
mod read;
mod report;
mod request;
mod resources;
mod retry;
mod stream;
mod target;
mod templates;
mod timer;
mod tls;
mod urls;
mod waiters;
mod warnings;

pub use acquire::Acquisition;
use attempt::{Request, TimeShare};
use background::Background;
use batch::Batcher;
use credentials::{ApiKey, Connector, reloadable};
pub use edit::EditOptions;
pub use error::{ClientError, Unavailable};
pub use events::{EventMessage, EventReader, EventsRequest};
pub use held::Held;
use nodes::Nodes;
pub use report::Report;
pub use request::LeaseRequest;
use retry::Retries;
pub use stream::ByteStream;
use tls::Trust;
use waiters::Waiters;
use warnings::Warnings;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Round trips for DNS, TCP and TLS.
const CONNECT_ROUND_TRIPS: u32 = 4;

/// A client for one cluster. Clones share connections.
#[derive(Debug, Clone)]
pub struct Client {
    connector: Arc<Connector>,
    nodes: Arc<Nodes>,
    /// The URLs as given. Those without a scheme get `https` once a CA is set.
    given_urls: Arc<str>,
    batcher: Arc<Batcher>,
    waiters: Arc<Waiters>,
    background: Arc<Background>,
    api_key: Arc<ApiKey>,
    warnings: Arc<Warnings>,
    /// Time limit for a request with all its retries, excluding time in the queue.
    timeout: Duration,
    failover_timeout: Option<Duration>,
    round_trip: Duration,
}

impl Client {
    /// Creates a client for a comma-separated list of node URLs. A request is retried for up to
    /// `timeout`, not counting time in the queue. A URL without a scheme uses `http`, or `https`
    /// after [`Client::with_ca`].
    ///
    /// # Errors
    /// [`ClientError::Configuration`] if a URL or the API key is invalid.
    pub fn new(
        urls: &str,
        api_key: Option<Secret>,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let (given_urls, urls) = (urls.into(), urls::parse(urls, "http")?);
        Ok(Self {
            connector: Arc::new(Connector::new(Trust::of_urls(&urls), None, CONNECT_TIMEOUT)?),
            nodes: Arc::new(Nodes::new(urls)),
            given_urls,
            batcher: Arc::default(),
            waiters: Arc::default(),
            background: Arc::default(),
            api_key: Arc::new(ApiKey::fixed(api_key)?),
            warnings: Arc::default(),
            timeout,
            failover_timeout: None,
            round_trip: Duration::ZERO,
        })
    }

    /// Trusts only the certificates in this PEM file, instead of the system store. The file is read
    /// again when a node's certificate fails verification. Warns about `http://` URLs, which do not
    /// use it.
    ///
    /// # Errors
    /// [`ClientError::Configuration`] if the file is unreadable or has no certificate.
    pub fn with_ca(self, ca: &Path) -> Result<Self, ClientError> {
        let file = reloadable(ca);
        let connector = Connector::new(Trust::read(ca)?, file, self.connector.connect_timeout)?;
        let nodes = Arc::new(Nodes::new(urls::parse(&self.given_urls, "https")?));
        for url in nodes.urls().iter().filter(|url| url.starts_with("http:")) {
            self.warnings.emit(&format!(
                "a CA is configured, but {url} is not an https:// URL: requests and the API key are sent in plain text"
            ));
        }
        // Clients with different credentials must not share batches.
        Ok(Self { connector: Arc::new(connector), nodes, batcher: Arc::default(), ..self })
    }

    /// Reads the API key from a file. The file is read again when the server rejects the key, so
    /// the key can be rotated without a restart.
    ///
    /// # Errors
    /// [`ClientError::Configuration`] if the file is unreadable.
    pub fn with_api_key_file(self, file: &Path) -> Result<Self, ClientError> {
        Ok(Self { api_key: Arc::new(ApiKey::from_file(file)?), batcher: Arc::default(), ..self })
    }

    /// Limits the time spent on a dead node, for interactive use: after `timeout` the client tries
    /// the next node, or fails if it could connect to none. Held and queued leases are not given up
    /// any sooner.
    pub fn with_failover_timeout(self, timeout: Duration) -> Result<Self, ClientError> {
        let client = Self { failover_timeout: Some(timeout), ..self };
        client.with_connect_timeout(timeout.min(CONNECT_TIMEOUT))
    }

    /// Limits the time for the DNS lookup and the TCP and TLS handshakes of a connection. The
    /// default is 2 s. Call this after [`Client::with_failover_timeout`], which also sets it.
    pub fn with_connect_timeout(self, timeout: Duration) -> Result<Self, ClientError> {
        let (trust, file) = (self.connector.get().0, self.connector.ca_file.clone());
        Ok(Self { connector: Arc::new(Connector::new(trust, file, timeout)?), ..self })
    }

    /// Gives each attempt more time, for nodes that are up to `round_trip` from the client and from
    /// each other. Refused connections fail no later, and a request's own time limit stays. Call this
    /// after [`Client::with_failover_timeout`].
    pub fn with_round_trip(self, round_trip: Duration) -> Result<Self, ClientError> {
        let round_trip = round_trip.min(self.timeout);
        let timeout = self.connector.connect_timeout.max(round_trip * CONNECT_ROUND_TRIPS);
        Self { round_trip, ..self }.with_connect_timeout(timeout)
    }

    /// Passes each distinct warning to `handler` instead of logging it with `tracing`. The server
    /// warns, for example, about a usage report that no limit counts.
    #[must_use]
    pub fn with_warning_handler(self, handler: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self { warnings: Arc::new(Warnings::new(handler)), ..self }
    }

    /// Returns the node URLs.
    #[must_use]
    pub fn urls(&self) -> &[String] {
        self.nodes.urls()
    }

    /// Returns a random idempotency key.
    #[must_use]
    pub fn new_key() -> String {
        format!("{:032x}", rand::rng().random::<u128>())
    }

    /// Extends a held lease, reports its usage so far, or both.
    pub async fn extend(&self, lease: &str, request: &ExtendRequest) -> Result<Lease, ClientError> {
        self.extend_within(self.timeout, lease, request).await.map(|(lease, _)| lease)
    }

    /// Extends a lease, and also returns when the successful attempt was sent.
    async fn extend_within(
        &self,
        timeout: Duration,
        lease: &str,
        body: &impl Serialize,
    ) -> Result<(Lease, Instant), ClientError> {
        let (path, key) = (format!("/v1/leases/{}/extend", path::segment(lease)), Self::new_key());
        let request = Request::new(Method::POST, &path, &key, Some(body), TimeShare::Third)?;
        let response = self.retry(&request, Retries::new(Instant::now() + timeout)).await?;
        Ok((response.read()?, response.sent))
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.call::<(), T>(Method::GET, path, None).await
    }

    async fn call<B: Serialize, T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&B>,
    ) -> Result<T, ClientError> {
        self.call_with(TimeShare::Half, Duration::ZERO, method, path, body).await
    }

    /// Sends a request that the server may keep open for up to `hold`.
    async fn call_with<B: Serialize, T: DeserializeOwned>(
        &self,
        share: TimeShare,
        hold: Duration,
        method: Method,
        path: &str,
        body: Option<&B>,
    ) -> Result<T, ClientError> {
        let key = Self::new_key();
        let request = Request { hold, ..Request::new(method, path, &key, body, share)? };
        self.retry(&request, self.new_retries(Duration::ZERO)).await?.read()
    }

    /// Returns the retry state for a new request, which may `wait` for a node to come back.
    fn new_retries(&self, wait: Duration) -> Retries {
        let now = Instant::now();
        let retries = Retries::new(now + self.timeout).with_round_trip(self.round_trip);
        match self.failover_timeout {
            Some(failover) => {
                let deadline = now + failover.max(wait.min(self.timeout));
                retries.with_failover(failover, deadline, self.nodes.len())
            }
            None => retries,
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats an optional query parameter as `&name=value`.
fn param(name: &str, value: Option<&str>) -> String {
    value.map(|value| format!("&{name}={}", path::segment(value))).unwrap_or_default()
}
