//! The probes of nodes, which no request waits for. An idle client sends none.
//!
//! `/readyz` decides whether the client returns to a node. `/healthz` decides whether a node is
//! reachable at all. The timeout of an acquire cannot show that, because the node may only be slow.

use std::pin::pin;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::time::timeout;

use super::Client;

const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// A node fails a health check after the first time, but a response until the second still counts.
const HEALTH_OVERDUE: Duration = Duration::from_secs(1);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
/// Round trips for DNS, TCP, TLS and the probe itself.
const ROUND_TRIPS: u32 = 5;

impl Client {
    /// Starts a health check of each node in the background, unless one is running or has ended in
    /// the last 250 ms. Read the result from [`Client::is_unreachable`]. Outside a Tokio runtime it
    /// does nothing.
    pub fn check_nodes(&self) {
        let Ok(runtime) = Handle::try_current() else { return };
        for url in self.urls() {
            if self.nodes.take_check(url, Instant::now(), self.with_distance(HEALTH_TIMEOUT)) {
                runtime.spawn(self.clone().check_health(url.clone()));
            }
        }
    }

    async fn check_health(self, url: String) {
        let (sent, mut probe) =
            (Instant::now(), pin!(self.passes(&url, "/healthz", HEALTH_TIMEOUT)));
        let has_passed = match timeout(self.with_distance(HEALTH_OVERDUE), &mut probe).await {
            Ok(has_passed) => has_passed,
            Err(_) => {
                self.nodes.record_check(&url, sent, false);
                probe.await
            }
        };
        self.nodes.record_check(&url, sent, has_passed);
        self.nodes.end_check(&url);
    }

    /// Returns true if every node has failed a [health check](Client::check_nodes) in the last 5 s,
    /// and none has responded since. A node without a quorum is still reachable.
    #[must_use]
    pub fn is_unreachable(&self) -> bool {
        self.nodes.are_all_unreachable()
    }

    /// Routes a subject to its leader. A suspect leader is probed instead.
    pub(super) fn follow_hint(&self, subject: &str, leader: &str) {
        self.nodes.prefer(subject, leader);
        if let Some(url) = self.nodes.take_suspect(leader, Instant::now()) {
            let client = self.clone();
            tokio::spawn(async move { client.check_ready(&url).await });
        }
    }

    /// Returns to the first node that is ready.
    pub(super) async fn fail_back(self) {
        for (at, url) in self.urls().iter().enumerate() {
            if self.check_ready(url).await {
                return self.nodes.fail_back(at);
            }
        }
    }

    async fn check_ready(&self, url: &str) -> bool {
        let sent = Instant::now();
        let is_ready = self.passes(url, "/readyz", READY_TIMEOUT).await;
        if is_ready {
            self.nodes.mark_up(url, sent);
        }
        is_ready
    }

    async fn passes(&self, url: &str, path: &str, timeout: Duration) -> bool {
        let timeout = self.with_distance(timeout);
        let probe = self.connector.get().1.get(format!("{url}{path}")).timeout(timeout);
        let Ok(status) = probe.send().await.map(|response| response.status()) else { return false };
        if status.is_success() {
            self.nodes.record_response(url);
        }
        // A gateway may hide the path.
        !status.is_server_error()
    }

    fn with_distance(&self, timeout: Duration) -> Duration {
        timeout + self.round_trip * ROUND_TRIPS
    }
}
