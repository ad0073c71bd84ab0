//! A node at work: its folder, its groups, and the server in front of them, from the first
//! connection to a clean stop. There is no command line and no signal in it, so a test can run one
//! in its own process.
//!
//! ```text
//!   Listening::start   the address is taken: it answers for its health, and refuses the rest
//!          .open       the folder is open, the groups are at work, everything is answered
//!   Running::failed    a group cannot go on
//!          .stop       leads nothing, answers who waits, closes, saves its state
//! ```

use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ratequeue_api::Secret;
use ratequeue_link::Listeners;
pub use ratequeue_raft::CheckpointPolicy;
use ratequeue_raft::{Calls, NodeId};
use ratequeue_tls::PortTls;
use tokio::runtime::{Handle, Runtime};
use tokio::task::{JoinError, JoinHandle};

use crate::cluster;
use crate::http::conn::server::Server;
use crate::http::{self, Routes};
use crate::node::Node;
use crate::service::relay::RelayService;
use crate::service::{Service, ServiceError, peer_handler};

pub use crate::config::Scheme;
pub use crate::http::conn::base_path::BasePath;
pub use crate::node::descriptors::{Descriptors, TooFewFiles};
pub use crate::node::{Ended, NodeOptions, Origin, ShutdownError, StartError};
pub use crate::telemetry::stats::{Pinned, TooManyPinned};

/// Threads of consensus, one a core: two at least, so that a long entry holds up no heartbeat ...
const CONSENSUS_THREADS_MIN: usize = 2;
/// ... and no more than two groups and their links can make use of.
const CONSENSUS_THREADS_MAX: usize = 8;

/// How long a node that is alone may take to make its first API key.
const FIRST_KEY_WITHIN: Duration = Duration::from_secs(10);
/// How long a cluster may take to make another: its other nodes may still have to start.
const ANOTHER_KEY_WITHIN: Duration = Duration::from_secs(600);
/// Pause between two looks whether a cluster is formed.
const FORMED_PAUSE: Duration = Duration::from_millis(20);

/// The threads of the groups and the peer link. Nothing else runs on them, so that no call, however
/// long, holds up a heartbeat, a vote or an entry.
///
/// # Errors
/// When the system gives no threads.
pub fn consensus_runtime() -> std::io::Result<Runtime> {
    let cores = std::thread::available_parallelism().map_or(CONSENSUS_THREADS_MIN, NonZero::get);
    let threads = cores.clamp(CONSENSUS_THREADS_MIN, CONSENSUS_THREADS_MAX);
    tokio::runtime::Builder::new_multi_thread()
        .thread_name("consensus")
        .worker_threads(threads)
        .enable_all()
        .build()
}

/// Why a node was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// What is wrong with it.
    #[error(transparent)]
    Start(#[from] StartError),
    /// It panicked.
    #[error("cannot open: {0}")]
    Panicked(JoinError),
    /// It is alone, and its first API key cannot be made.
    #[error("no API key can be made: {0}")]
    NoKey(#[from] ServiceError),
}

/// A server whose node is not open yet.
#[derive(Debug)]
pub struct Listening {
    server: Arc<Server>,
    serving: JoinHandle<()>,
}

impl Listening {
    /// Serves a node's callers from now on; without `tls` in plain text.
    #[must_use]
    pub fn start(
        node: NodeId,
        listeners: Listeners,
        descriptors: Descriptors,
        tls: Option<PortTls>,
        base_path: BasePath,
    ) -> Self {
        let server = Arc::new(Server::new(node, descriptors, tls, base_path));
        let serving = tokio::spawn(Arc::clone(&server).run(listeners));
        Self { server, serving }
    }

    /// Opens the node, which may take long, and answers everything.
    ///
    /// # Errors
    /// [`OpenError`] says what is wrong and what to do.
    pub async fn open(self, options: NodeOptions, data: PathBuf) -> Result<Running, OpenError> {
        let runtime = Handle::current();
        let makes_key = options.requires_keys && options.cluster.ids().len() == 1;
        // On a thread of its own: it reads the disk, and the server answers meanwhile.
        let opening =
            tokio::task::spawn_blocking(move || runtime.block_on(Node::open(options, &data)));
        let node = Arc::new(opening.await.map_err(OpenError::Panicked)??);

        let service = Service::new(Arc::clone(&node));
        let router = http::router(service.clone());
        let handler = peer_handler(service.clone(), Routes::new(router.clone()));
        let relay: Arc<dyn Calls> = Arc::new(RelayService::new(handler));

        let working = {
            let (node, relay) = (Arc::clone(&node), Arc::downgrade(&relay));
            tokio::spawn(async move {
                tokio::join!(
                    node.count(),
                    node.answer(relay),
                    node.watch_regions(),
                    async { node.joined().await.sweep().await },
                    cluster::drive(&node),
                    cluster::tell_address(&node)
                )
            })
        };
        let working = working.abort_handle();

        let Self { server, serving } = self;
        // As `cluster init` does for others, and before anybody can ask for it.
        let first_key =
            if makes_key { service.administrator_key(true, FIRST_KEY_WITHIN).await? } else { None };
        server.open(router);
        Ok(Running { node, server, serving, working, first_key, _relay: relay })
    }
}

/// A node at work.
pub struct Running {
    node: Arc<Node>,
    server: Arc<Server>,
    serving: JoinHandle<()>,
    working: tokio::task::AbortHandle,
    /// The API key that it has made for who runs it.
    pub first_key: Option<Secret>,
    /// The node answers what others pass on for as long as it is there.
    _relay: Arc<dyn Calls>,
}

impl Running {
    /// Makes another API key that allows everything, for whoever has lost the last one. The cluster
    /// may take a while until it decides.
    pub fn another_key(&self) -> impl Future<Output = Result<Secret, ServiceError>> + Send + use<> {
        let service = Service::new(Arc::clone(&self.node));
        async move {
            let key = service.administrator_key(false, ANOTHER_KEY_WITHIN).await?;
            key.ok_or_else(ServiceError::contradiction)
        }
    }

    /// The same node, for who forms its cluster.
    pub fn founder(&self) -> Founder {
        Founder { node: Arc::clone(&self.node) }
    }

    /// Resolves when a group has failed and the process has to end; says why.
    pub async fn failed(&self) -> Ended {
        self.node.failed().await
    }

    /// Answers nothing more: what a node whose disk failed would say is worth nothing.
    pub fn give_up(&self) {
        self.node.stop();
    }

    /// Stops it cleanly. For as long as `drain` it says that it is not ready, and still takes calls.
    ///
    /// # Errors
    /// When the state could not be saved; the next start reads it from the log.
    pub async fn stop(self, drain: Duration) -> Result<(), ShutdownError> {
        self.node.leave();
        tokio::join!(self.node.hand_over(), tokio::time::sleep(drain));
        self.node.stop();
        self.server.close();
        // It ends by itself, in bounded time, now that the node is stopping.
        let _ = self.serving.await;
        self.working.abort();
        self.node.shutdown().await
    }
}

/// A node that forms its cluster by itself.
pub struct Founder {
    node: Arc<Node>,
}

/// What has come of the first API key of a cluster.
#[derive(Debug)]
pub enum FirstKey {
    /// This node asks for none.
    NotNeeded,
    /// There was none, and this is it.
    Made(Secret),
    /// There are keys.
    Exists,
}

impl Founder {
    /// Whether there is a cluster already, as far as the node knows.
    pub fn is_formed(&self) -> bool {
        self.node.member().is_some() && self.node.founds().is_none()
    }

    /// Resolves once somebody asks this node to form it.
    pub async fn asked(&self) {
        self.node.forming.asked().await;
    }

    /// Says to whoever asks what it waits for.
    pub fn waits_for(&self, what: &str) {
        self.node.forming.waits_for(what);
    }

    /// Resolves when there is one.
    pub async fn formed(&self) {
        while !self.is_formed() {
            tokio::time::sleep(FORMED_PAUSE).await;
        }
    }

    /// Makes the first API key, which allows everything, unless there is one. Waits for as long as the
    /// cluster decides nothing.
    pub async fn first_key(&self) -> FirstKey {
        let service = Service::new(Arc::clone(&self.node));
        if !service.requires_keys() {
            return FirstKey::NotNeeded;
        }
        while !service.has_keys() {
            match service.administrator_key(true, ANOTHER_KEY_WITHIN).await {
                Ok(Some(key)) => return FirstKey::Made(key),
                Ok(None) => break,
                Err(error) => tracing::debug!(%error, "the first API key is not made yet"),
            }
            tokio::time::sleep(FORMED_PAUSE).await;
        }
        FirstKey::Exists
    }
}
