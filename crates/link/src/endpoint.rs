//! [`Link`], the public handle.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use ratequeue_tls::PortTls;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::channel::{Channel, EachChannel};
use super::error::{CallError, LinkError, Lost, NotSent, ProbeError};
use super::frame::body_bytes_max;
use super::handshake::LocalNode;
use super::listen::ListenAddress;
use super::queue::{CallQueue, Entered};
use super::registry::PeerRegistry;
use super::shared::{Peer, Shared};
use super::status::PeerStatus;
use super::warn::Warnings;
use super::{NodeId, Service, accept, caps, dial};

/// A node's identity and listen address.
#[derive(Debug, Clone)]
pub struct LinkOptions {
    /// The cluster's unique id, 1 to [`caps::CLUSTER_ID_BYTES_MAX`] bytes. Nodes of other clusters
    /// are rejected.
    pub cluster_id: String,
    /// This node's id.
    pub node: NodeId,
    /// Distinguishes data directories created for this node id. A later one is higher.
    pub incarnation: u64,
    /// The highest feature level that this node supports, announced in the handshake.
    pub feature_level: u32,
    /// A peer that announces a lower feature level is rejected.
    pub peer_level_min: u32,
    /// The listen address. For port 0, see [`Link::address`].
    pub listen: ListenAddress,
    /// TLS settings. Without them connections are plaintext, and the network must be trusted.
    pub tls: Option<PortTls>,
}

/// This node's connections to all other nodes. Clones share them. The link stops with
/// [`Link::shutdown`] or when the last handle is dropped.
#[derive(Clone)]
pub struct Link {
    shared: Arc<Shared>,
    address: SocketAddr,
    _stop: Arc<DropGuard>,
}

impl Link {
    /// Starts listening and serving requests.
    ///
    /// # Errors
    /// If the options are invalid or the address cannot be bound. See [`ListenAddress::bind`] for
    /// names.
    pub async fn start(options: LinkOptions, service: Arc<dyn Service>) -> Result<Self, LinkError> {
        let LinkOptions {
            cluster_id: cluster,
            node,
            incarnation,
            feature_level,
            peer_level_min,
            listen,
            tls,
        } = options;
        if cluster.is_empty() || cluster.len() > caps::CLUSTER_ID_BYTES_MAX {
            return Err(LinkError::ClusterId { bytes: cluster.len() });
        }

        let listeners = listen.bind().await?;
        let address = listeners.address();
        let stop = CancellationToken::new();

        let shared = Arc::new(Shared {
            me: LocalNode { cluster, node, incarnation, feature_level, peer_level_min },
            tls: tls.clone(),
            service,
            known: Arc::new(PeerRegistry::new(stop.clone())),
            stop: stop.clone(),
            peers: RwLock::default(),
            tasks: TaskTracker::new(),
            runtime: Handle::current(),
            warnings: Warnings::default(),
        });

        shared.spawn(accept::run(Arc::clone(&shared), listeners));
        if let Some(PortTls { certificates, .. }) = tls {
            let stop = stop.clone();
            shared.spawn(async move {
                stop.run_until_cancelled(certificates.follow()).await;
            });
        }
        Ok(Self { shared, address, _stop: Arc::new(stop.drop_guard()) })
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets a node's address: `host:port`, or several separated by commas. Names are resolved on
    /// every connect, and all their addresses are tried. If the address changes, outstanding calls
    /// fail with [`Lost::Removed`] or [`NotSent::NoPeer`].
    pub fn set_peer(&self, node: NodeId, address: impl Into<String>) {
        let address = address.into();
        let mut peers = self.shared.peers.write();
        if self.shared.stop.is_cancelled()
            || peers.get(&node).is_some_and(|peer| peer.address == address)
        {
            return;
        }

        let queues = EachChannel::new(|channel| Arc::new(CallQueue::new(channel)));
        let close = self.shared.stop.child_token();
        let peer = Arc::new(Peer { node, address, queues, met: Mutex::new(None), close });
        let old = peers.insert(node, peer);
        drop(peers);
        if let Some(old) = old {
            self.shared.close(&old);
        }
    }

    /// Sends a request with a timeout of at most [`caps::CALL_TIME_MAX`]. The request is queued
    /// before this returns, so calls on one channel and connection arrive in order. Dropping the
    /// future cancels the call on both nodes.
    ///
    /// # Errors
    /// See [`CallError`] for whether the peer may have handled it.
    pub fn call(
        &self,
        to: NodeId,
        channel: Channel,
        group: &str,
        request: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + use<> {
        let deadline = Instant::now() + timeout.min(caps::CALL_TIME_MAX);
        let entered = self.enter(to, channel, group, request);
        async move {
            let Entered { ticket, mut answer, .. } = entered.map_err(CallError::NotSent)?;
            if let Ok(answered) = timeout_at(deadline, &mut answer).await {
                ticket.answered();
                return answered.unwrap_or_else(|_| Err(unanswered()));
            }
            match ticket.expire() {
                Some(error) => Err(error),
                None => answer.await.unwrap_or_else(|_| Err(unanswered())),
            }
        }
    }

    /// Queues a call, and starts the channel's task if necessary.
    fn enter(
        &self,
        to: NodeId,
        channel: Channel,
        group: &str,
        request: Bytes,
    ) -> Result<Entered, NotSent> {
        if group.is_empty() || group.len() > caps::GROUP_NAME_BYTES_MAX {
            return Err(NotSent::GroupName);
        }

        let max = body_bytes_max(channel.caps().frame_bytes_max, 1 + group.len());
        if request.len() > max {
            return Err(NotSent::TooLarge { bytes: request.len(), max });
        }

        let peers = self.shared.peers.read();
        let Some(peer) = peers.get(&to) else {
            return Err(if self.shared.stop.is_cancelled() {
                NotSent::Shutdown
            } else {
                NotSent::NoPeer
            });
        };

        let entered = peer.queues.get(channel).enter(group, request)?;
        if entered.start {
            // Spawn under the lock, so that shutdown waits for the task.
            self.shared.spawn(dial::run(Arc::clone(&self.shared), Arc::clone(peer), channel));
        }

        Ok(entered)
    }

    /// Checks that `node` of this cluster responds at `address`. Uses a separate connection and
    /// does not affect existing ones.
    ///
    /// # Errors
    /// If another node responds there, or none.
    pub async fn probe(&self, node: NodeId, address: &str) -> Result<(), ProbeError> {
        dial::probe(&self.shared, node, address).await
    }

    /// Returns the status of every peer.
    pub fn peers(&self) -> Vec<PeerStatus> {
        let status = |peer: &Arc<Peer>| PeerStatus {
            node: peer.node,
            address: peer.address.clone(),
            met: *peer.met.lock(),
            channels: Channel::ALL
                .into_iter()
                .map(|channel| peer.queues.get(channel).status())
                .collect(),
        };
        self.shared.peers.read().values().map(status).collect()
    }

    /// Returns the feature level that a peer announced in its last handshake.
    pub fn feature_level(&self, node: NodeId) -> Option<u32> {
        let met = *self.shared.peers.read().get(&node)?.met.lock();
        met.map(|met| met.feature_level)
    }

    /// Returns the number of inbound connections.
    pub fn connections(&self) -> usize {
        self.shared.known.connections()
    }

    /// Returns the number of running tasks, which is 0 after [`Link::shutdown`].
    pub fn tasks(&self) -> usize {
        self.shared.tasks.len()
    }

    /// Closes all connections and waits for all tasks. Outstanding calls fail with
    /// [`Lost::Shutdown`] or [`NotSent::Shutdown`], and running handlers are dropped.
    pub async fn shutdown(&self) {
        let peers = {
            let mut peers = self.shared.peers.write();
            self.shared.stop.cancel();
            std::mem::take(&mut *peers)
        };
        for peer in peers.values() {
            self.shared.close(peer);
        }
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link")
            .field("me", &self.shared.me)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// The error for a call whose sender was dropped unused, which should not happen.
fn unanswered() -> CallError {
    CallError::Lost(Lost::Broken("the call was abandoned".to_owned()))
}
