//! The probes of nodes, which no request waits for. An idle client sends none.
//!
//! `/readyz` decides whether the client returns to a node. `/healthz` decides whether a node is
//! reachable at all. The timeout of an acquire cannot show that, because a healthy node is silent
//! too while it waits for a lost region.

use std::time::{Duration, Instant};

use tokio::runtime::Handle;

use super::Client;

const READY_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// Round trips for DNS, TCP, TLS and the probe itself.
const ROUND_TRIPS: u32 = 5;

impl Client {
    /// Starts a health check of all nodes in the background, at most every 2 s. Call it when a
    /// request is overdue, and read the result from [`Client::is_unreachable`]. Outside a Tokio
    /// runtime it does nothing.
    pub fn check_nodes(&self) {
        if let Ok(runtime) = Handle::try_current()
            && self.nodes.take_check(Instant::now())
        {
            for url in self.urls() {
                let (client, url, sent) = (self.clone(), url.clone(), Instant::now());
                runtime.spawn(async move {
                    let has_passed = client.passes(&url, "/healthz", HEALTH_TIMEOUT).await;
                    client.nodes.record_check(&url, sent, has_passed);
                });
            }
        }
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
        let timeout = timeout + self.round_trip * ROUND_TRIPS;
        let probe = self.connector.get().1.get(format!("{url}{path}")).timeout(timeout);
        // A gateway may hide the path.
        probe.send().await.is_ok_and(|response| !response.status().is_server_error())
    }
}
