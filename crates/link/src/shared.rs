//! The state shared by a link's tasks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use ratequeue_tls::PortTls;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use super::channel::{Channel, EachChannel};
use super::error::{Lost, NotSent};
use super::handshake::LocalNode;
use super::queue::CallQueue;
use super::registry::PeerRegistry;
use super::status::PeerInfo;
use super::warn::Warnings;
use super::{NodeId, Service};

pub(crate) struct Shared {
    pub(crate) me: LocalNode,
    pub(crate) tls: Option<PortTls>,
    pub(crate) service: Arc<dyn Service>,
    pub(crate) known: Arc<PeerRegistry>,
    /// Parent of every other token.
    pub(crate) stop: CancellationToken,
    pub(crate) peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    pub(crate) tasks: TaskTracker,
    pub(crate) runtime: Handle,
    pub(crate) warnings: Warnings,
}

/// A callable node at one address. A new address creates a new `Peer`.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) queues: EachChannel<Arc<CallQueue>>,
    pub(crate) met: Mutex<Option<PeerInfo>>,
    pub(crate) close: CancellationToken,
}

impl Shared {
    /// Starts a task that [`crate::Link::shutdown`] waits for.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(task, &self.runtime);
    }

    /// Logs a rate-limited warning.
    pub(crate) fn warn(&self, event: &dyn fmt::Display) {
        match self.warnings.admit(Instant::now()) {
            Some(0) => warn!("peer link: {event}"),
            Some(left_out) => warn!(left_out, "peer link: {event}"),
            None => {}
        }
    }

    /// Returns the errors for unsent and sent calls to a closed peer.
    pub(crate) fn closing_reasons(&self) -> (NotSent, Lost) {
        if self.stop.is_cancelled() {
            return (NotSent::Shutdown, Lost::Shutdown);
        }
        (NotSent::NoPeer, Lost::Removed)
    }

    /// Fails the calls and closes the connections of a removed peer.
    pub(crate) fn close(&self, peer: &Peer) {
        let (waiting, sent) = self.closing_reasons();
        for channel in Channel::ALL {
            peer.queues.get(channel).close(&waiting, &sent);
        }
        peer.close.cancel();
    }
}
