//! Multiplexes a node's groups, and its node-level requests, over one [`Link`].
//!
//! The link only has requests and responses, and keeps them in order. A stream is a sequence of
//! requests that carry the same stream number.
//!
//! ```text
//!  first byte of a request
//!  0   a single frame
//!  1   a frame of a stream     u64 stream number, then the frame
//!  2   the end of a stream     u64 stream number
//! ```
//! On the log channel the group responds to each frame. On the bulk channel each frame is only
//! acknowledged, and the group's response comes with the end. A new stream replaces the sender's
//! previous one for that channel and group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use parking_lot::{Mutex, RwLock};
use ratequeue_link::{CallError, CallRefused, Link, LinkError, LinkOptions, NotSent, ProbeError};
use tokio::sync::{mpsc, watch};

mod serve;

use self::serve::{Incoming, Service};
use crate::caps;
use crate::group::Group;
use crate::node::{Address, NodeId};
use crate::transport::{Channel, Responses, Target, Transport, TransportError};

const ALONE: u8 = 0;
const ITEM: u8 = 1;
const END: u8 = 2;

/// The bits above this one identify the sending process. Only streams of one process are ordered.
const SESSION_SHIFT: u32 = 32;

/// The response to every request of a retired node. Other versions compare this text.
const RETIRED: &str = "the sender's region was restored without it";

/// The [`Transport`] of all groups on this node.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

/// Handles peer requests that are addressed to the node rather than to a group.
pub trait Calls: Send + Sync + 'static {
    /// Handles a request. The future is dropped if the sender cancels it.
    fn handle(&self, from: NodeId, frame: Bytes) -> BoxFuture<'static, Result<Bytes, CallRefused>>;
}

struct Shared {
    link: OnceLock<Link>,
    calls: OnceLock<Weak<dyn Calls>>,
    /// The response to a ping.
    pong: RwLock<Bytes>,
    /// Node addresses that override those in the groups' memberships.
    addresses: RwLock<BTreeMap<NodeId, Address>>,
    groups: RwLock<BTreeMap<String, Group>>,
    /// The nodes whose requests are rejected.
    retired: RwLock<BTreeSet<NodeId>>,
    /// True once another node has rejected this one as retired.
    is_retired: watch::Sender<bool>,
    /// The next outgoing stream number: a random process id and a counter.
    streams_made: AtomicU64,
    /// Incoming streams, one per node, channel and group.
    incoming: Mutex<BTreeMap<(NodeId, Channel, String), Incoming>>,
}

impl Peers {
    /// Starts listening for other nodes.
    ///
    /// # Errors
    /// If the options are invalid or the address cannot be bound.
    pub async fn start(options: LinkOptions) -> Result<Self, LinkError> {
        let shared = Arc::new(Shared {
            link: OnceLock::new(),
            calls: OnceLock::new(),
            pong: RwLock::default(),
            addresses: RwLock::default(),
            groups: RwLock::default(),
            retired: RwLock::default(),
            is_retired: watch::Sender::new(false),
            streams_made: AtomicU64::new(u64::from(rand::random::<u32>()) << SESSION_SHIFT),
            incoming: Mutex::default(),
        });
        let link = Link::start(options, Arc::new(Service(Arc::downgrade(&shared)))).await?;
        // Cannot fail: the cell is empty and not yet shared.
        let _ = shared.link.set(link);
        Ok(Self { shared })
    }

    /// Makes a group reachable by other nodes.
    pub fn open(&self, group: Group) {
        self.shared.groups.write().insert(group.name().to_owned(), group);
    }

    /// Sets the handler for [`Peers::call_node`] requests. Only the first call has an effect.
    pub fn serve(&self, calls: Weak<dyn Calls>) {
        let _ = self.shared.calls.set(calls);
    }

    /// Sets the node addresses for all groups. The groups' memberships may disagree about an
    /// address, and an open stream would keep using its old one.
    pub fn set_addresses(&self, addresses: BTreeMap<NodeId, Address>) {
        *self.shared.addresses.write() = addresses;
    }

    /// Sets the nodes whose requests are all rejected, because other nodes have taken over their
    /// region.
    pub fn set_retired(&self, nodes: BTreeSet<NodeId>) {
        *self.shared.retired.write() = nodes;
    }

    /// Waits until a ping shows that this node is retired.
    pub async fn retired(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.shared.is_retired.subscribe().wait_for(|is_retired| *is_retired).await;
    }

    /// Sends a request to another node rather than to one of its groups. Dropping the future
    /// cancels it there too.
    ///
    /// # Errors
    /// See [`TransportError`] for whether the request may have arrived.
    pub async fn call_node(
        &self,
        node: NodeId,
        address: &Address,
        frame: Bytes,
        limit: Duration,
    ) -> Result<Bytes, TransportError> {
        self.shared.call(&itself(node, address), Channel::Call, frame, limit).await
    }

    /// Sets the response to pings.
    pub fn set_pong(&self, pong: Bytes) {
        *self.shared.pong.write() = pong;
    }

    /// Returns the round-trip time to a node, and its response.
    ///
    /// # Errors
    /// If the node does not respond within `limit`.
    pub async fn ping(
        &self,
        node: NodeId,
        address: &Address,
        limit: Duration,
    ) -> Result<(Duration, Bytes), TransportError> {
        let since = Instant::now();
        let pong =
            self.shared.call(&itself(node, address), Channel::Control, Bytes::new(), limit).await;
        if matches!(&pong, Err(TransportError::Unreachable(why)) if why == RETIRED) {
            self.shared.is_retired.send_replace(true);
        }
        Ok((since.elapsed(), pong?))
    }

    /// Opens the connections that carry client requests to a node, in the background. The first
    /// request would otherwise wait three more round trips for TCP, TLS and the link's handshake.
    pub fn preconnect(&self, node: NodeId, address: &Address) {
        let to = Target { group: NO_GROUP.to_owned(), ..itself(node, address) };
        for channel in [Channel::Forward, Channel::Call] {
            tokio::spawn(self.shared.call(&to, channel, Bytes::new(), caps::PEER_CALL_TIMEOUT));
        }
    }

    /// Checks that a node responds at an address, without affecting existing connections.
    ///
    /// # Errors
    /// If another node responds there, or none.
    pub async fn probe(&self, node: NodeId, address: &str) -> Result<(), ProbeError> {
        match self.shared.link.get() {
            Some(link) => link.probe(node, address).await,
            None => Err(ProbeError::not_started()),
        }
    }

    /// Closes all connections.
    pub async fn shutdown(&self) {
        self.shared.groups.write().clear();
        self.shared.incoming.lock().clear();
        if let Some(link) = self.shared.link.get() {
            link.shutdown().await;
        }
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").finish_non_exhaustive()
    }
}

/// The group name of node-level requests. No real group can have it.
const NODE: &str = "*";
/// A name that no group has, so that a peer rejects the request without any effect.
const NO_GROUP: &str = "-";

fn itself(node: NodeId, address: &Address) -> Target {
    Target { group: NODE.to_owned(), node, address: address.clone() }
}

fn transport_error(error: CallError) -> TransportError {
    match error {
        CallError::NotSent(NotSent::QueueFull) => TransportError::Overloaded,
        CallError::NotSent(_) => TransportError::Unreachable(error.to_string()),
        CallError::Lost(_) => TransportError::Broken(error.to_string()),
        // Refusals happen before the group sees the frame. The group's own errors are responses.
        CallError::Refused { reason } => TransportError::Unreachable(reason),
    }
}

fn request(kind: u8, number: Option<u64>, frame: &Bytes) -> Bytes {
    let mut request = BytesMut::with_capacity(frame.len() + 9);
    request.put_u8(kind);
    number.into_iter().for_each(|number| request.put_u64_le(number));
    request.extend_from_slice(frame);
    request.freeze()
}

impl Shared {
    /// Sends a request. It is queued before this returns.
    fn call(
        &self,
        to: &Target,
        channel: Channel,
        request: Bytes,
        limit: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let Some(link) = self.link.get() else {
            let error = TransportError::Unreachable("the link has not started".to_owned());
            return std::future::ready(Err(error)).boxed();
        };
        // The first word of an address is the peer address.
        let addresses = self.addresses.read();
        let address = addresses.get(&to.node).unwrap_or(&to.address);
        link.set_peer(to.node, address.0.split(' ').next().unwrap_or_default());
        drop(addresses);
        let answer = link.call(to.node, channel, &to.group, request, limit);
        answer.map(|answer| answer.map_err(transport_error)).boxed()
    }
}

impl Transport for Peers {
    fn feature_level(&self, node: NodeId) -> Option<u32> {
        self.shared.link.get()?.feature_level(node)
    }

    fn call(
        &self,
        to: &Target,
        channel: Channel,
        frame: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        self.shared.call(to, channel, request(ALONE, None, &frame), caps::PEER_CALL_TIMEOUT)
    }

    fn stream(
        &self,
        to: &Target,
        channel: Channel,
        frames: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<Responses, TransportError>> {
        let number = self.shared.streams_made.fetch_add(1, Ordering::Relaxed);
        let (shared, to) = (Arc::clone(&self.shared), to.clone());
        let answers: Responses = if channel == Channel::Bulk {
            Box::pin(stream::once(send_bulk(shared, to, number, frames)))
        } else {
            let (calls, called) = mpsc::channel(caps::STREAM_FRAMES_MAX);
            tokio::spawn(send_log(shared, to, number, frames, calls));
            let answers = stream::unfold(called, |mut called| async {
                Some((called.recv().await?.await, called))
            });
            Box::pin(answers)
        };
        std::future::ready(Ok(answers)).boxed()
    }
}

type PendingResponse = BoxFuture<'static, Result<Bytes, TransportError>>;

/// Sends frames as they arrive, and passes on their pending responses in order. Ends when the
/// receiver of the responses is dropped.
async fn send_log(
    shared: Arc<Shared>,
    to: Target,
    number: u64,
    mut frames: BoxStream<'static, Bytes>,
    calls: mpsc::Sender<PendingResponse>,
) {
    loop {
        let frame = tokio::select! {
            frame = frames.next() => frame,
            () = calls.closed() => None,
        };
        let Some(frame) = frame else { break };
        let Ok(place) = calls.reserve().await else { break };
        place.send(shared.call(
            &to,
            Channel::Log,
            request(ITEM, Some(number), &frame),
            caps::BULK_CALL_TIMEOUT,
        ));
    }

    // Best effort: the next stream would end this one too.
    let _ = shared
        .call(&to, Channel::Log, request(END, Some(number), &Bytes::new()), caps::PEER_CALL_TIMEOUT)
        .await;
}

/// Sends frames with bounded concurrency, and returns the single response.
async fn send_bulk(
    shared: Arc<Shared>,
    to: Target,
    number: u64,
    frames: BoxStream<'static, Bytes>,
) -> Result<Bytes, TransportError> {
    let send = |frame: Bytes| {
        shared.call(
            &to,
            Channel::Bulk,
            request(ITEM, Some(number), &frame),
            caps::BULK_CALL_TIMEOUT,
        )
    };
    let mut taken = frames.map(send).buffered(caps::BULK_FRAMES_IN_FLIGHT);
    while let Some(result) = taken.next().await {
        result?;
    }
    drop(taken);
    shared
        .call(
            &to,
            Channel::Bulk,
            request(END, Some(number), &Bytes::new()),
            caps::BULK_CALL_TIMEOUT,
        )
        .await
}
