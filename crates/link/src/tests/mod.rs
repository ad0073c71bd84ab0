//! Tests between two links, and between a link and a raw peer that misbehaves. They use real
//! loopback sockets.
//!
//! A `Link` is one node's endpoint for requests to other nodes. It has a separate connection for
//! each peer and `Channel` (a class of traffic). A request fails as `NotSent` if it never left the
//! node, and as `Lost` if the peer may have handled it.
//!
//! - `calls`: ordering, concurrency, cancellation and size of requests.
//! - `damage`: corrupt, replayed and invalid frames.
//! - `ends`: peers that restart, fail or move, and shutdown.
//! - `limits`: bounds on frames, queues, connections and handshake time.
//! - `names`: host names, IPv6, and peers with several addresses.
//! - `raw`: a helper, the peer that writes and reads frames by hand.
//! - `refusals`: rejected handshakes.
//! - `secured`: mutual TLS.

mod calls;
mod damage;
mod ends;
mod limits;
mod names;
mod raw;
mod refusals;
mod secured;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::{
    CallError, CallRefused, ChannelState, Link, LinkOptions, ListenAddress, NodeId, NotSent,
    Service,
};

pub(super) use super::Channel;

/// The timeout of every wait in these tests.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);
/// The name of the Raft group that every request addresses.
pub(super) const GROUP: &str = "eu-west-1";

pub(super) struct ReceivedCall {
    pub(super) from: NodeId,
    pub(super) channel: Channel,
    pub(super) group: String,
    pub(super) request: Bytes,
}

pub(super) type Reply = BoxFuture<'static, Result<Bytes, CallRefused>>;

struct FnService<F>(F);

impl<F: Fn(ReceivedCall) -> Reply + Send + Sync + 'static> Service for FnService<F> {
    fn handle(&self, from: NodeId, channel: Channel, group: &str, request: Bytes) -> Reply {
        self.0(ReceivedCall { from, channel, group: group.to_owned(), request })
    }
}

/// Wraps a closure as the service that handles incoming requests.
pub(super) fn service(
    handle: impl Fn(ReceivedCall) -> Reply + Send + Sync + 'static,
) -> Arc<dyn Service> {
    Arc::new(FnService(handle))
}

/// Returns a service that responds with the request.
pub(super) fn echo() -> Arc<dyn Service> {
    service(|received| async move { Ok(received.request) }.boxed())
}

/// Returns a service that never responds, and two channels. The first reports each request when it
/// arrives, and the second when its handler is dropped.
pub(super) fn silent()
-> (Arc<dyn Service>, mpsc::UnboundedReceiver<Bytes>, mpsc::UnboundedReceiver<Bytes>) {
    let (arrived_sender, arrivals) = mpsc::unbounded_channel();
    let (cancelled_sender, cancellations) = mpsc::unbounded_channel();
    let silent = service(move |received| {
        arrived_sender.send(received.request.clone()).unwrap();
        let notifier = DropNotifier(cancelled_sender.clone(), received.request);
        async move {
            let _notifier = notifier;
            std::future::pending().await
        }
        .boxed()
    });
    (silent, arrivals, cancellations)
}

/// Sends a request's payload to a channel when its handler is dropped.
struct DropNotifier(mpsc::UnboundedSender<Bytes>, Bytes);

impl Drop for DropNotifier {
    fn drop(&mut self) {
        let _ = self.0.send(self.1.clone());
    }
}

pub(super) fn local(port: u16) -> ListenAddress {
    ListenAddress::At((Ipv4Addr::LOCALHOST, port).into())
}

pub(super) fn options(node: NodeId) -> LinkOptions {
    LinkOptions {
        cluster_id: "c-1".to_owned(),
        node,
        incarnation: 1,
        feature_level: 3,
        peer_level_min: 0,
        listen: local(0),
        tls: None,
    }
}

pub(super) async fn start(node: NodeId, service: Arc<dyn Service>) -> Link {
    Link::start(options(node), service).await.unwrap()
}

/// Starts nodes 1 and 2. Node 1 has the address of node 2, which runs `service`.
pub(super) async fn start_pair(service: Arc<dyn Service>) -> (Link, Link) {
    let (node1, node2) = (start(1, echo()).await, start(2, service).await);
    node1.set_peer(2, node2.address().to_string());
    (node1, node2)
}

/// Awaits a future. Panics after [`DEADLINE`].
pub(super) async fn within_deadline<T>(future: impl Future<Output = T>) -> T {
    timeout(DEADLINE, future).await.expect("the deadline passed")
}

/// Polls until `condition` returns true. Panics after [`DEADLINE`].
pub(super) async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < DEADLINE, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Sends `text` to node 2, and waits for the response.
pub(super) async fn call(
    link: &Link,
    channel: Channel,
    text: &'static str,
) -> Result<Bytes, CallError> {
    within_deadline(link.call(2, channel, GROUP, Bytes::from_static(text.as_bytes()), DEADLINE))
        .await
}

/// Retries a request until it succeeds.
pub(super) async fn call_until_ok(link: &Link, channel: Channel) {
    let started = Instant::now();
    while call(link, channel, "again").await.is_err() {
        assert!(started.elapsed() < DEADLINE, "no response: {:?}", link.peers());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Returns the state of a channel to the first peer of `link`.
pub(super) fn channel_state(link: &Link, channel: Channel) -> ChannelState {
    link.peers()[0].channels.iter().find(|status| status.channel == channel).unwrap().state
}

/// Sends a request, asserts that it fails because the peer is down, and returns the reason.
pub(super) async fn down_reason(link: &Link, channel: Channel) -> String {
    match call(link, channel, "x").await {
        Err(CallError::NotSent(NotSent::Down(reason))) => reason,
        other => panic!("expected a peer that is down, got {other:?}"),
    }
}
