//! The life cycle of a server, from the first connection to a clean shutdown. It involves no
//! command line and no signals.
//!
//! [`Listening`] serves health checks while the data directory is opened, and becomes [`Running`].

use std::num::NonZero;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ratequeue_api::Secret;
use ratequeue_link::Listeners;
use ratequeue_raft::{Calls, NodeId};
use ratequeue_tls::PortTls;
use tokio::runtime::{Handle, Runtime};
use tokio::task::{JoinError, JoinHandle};
use tokio_util::task::AbortOnDropHandle;

use crate::cluster;
use crate::http::conn::base_path::BasePath;
use crate::http::conn::server::Server;
use crate::http::{self, Routes};
use crate::node::descriptors::Descriptors;
use crate::node::{Auth, Ended, Node, NodeOptions, ShutdownError, StartError, checkup};
use crate::service::relay::RelayService;
use crate::service::{Service, ServiceError, peer_handler};

/// Two groups and their links cannot use more threads than this.
const CONSENSUS_THREADS_MAX: usize = 8;

/// The time that a single node may take to create its first API key.
const FIRST_KEY_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a cluster may take to create a key. Its other nodes may not have started yet.
const ANOTHER_KEY_TIMEOUT: Duration = Duration::from_secs(600);
/// The polling interval while the cluster is bootstrapped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Builds the runtime of the Raft groups and the peer link. Nothing else runs on it, so a slow
/// request cannot delay a heartbeat, a vote or an entry.
///
/// # Errors
/// If the threads cannot be started.
pub fn consensus_runtime() -> std::io::Result<Runtime> {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    // Idle workers wake each other at every step of a commit, which takes a core from requests.
    let threads = (cores / 2).clamp(1, CONSENSUS_THREADS_MAX);
    tokio::runtime::Builder::new_multi_thread()
        .thread_name("consensus")
        .worker_threads(threads)
        .enable_all()
        .build()
}

/// A failure to open a node.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Start-up panicked.
    #[error("cannot open: {0}")]
    Panicked(JoinError),
    /// A single node could not create its first API key.
    #[error("cannot create the first API key: {0}")]
    NoKey(#[from] ServiceError),
}

/// A server whose node is not open yet.
#[derive(Debug)]
pub struct Listening {
    server: Arc<Server>,
    serving: JoinHandle<()>,
}

impl Listening {
    /// Starts accepting connections, in plain text if `tls` is `None`.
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

    /// Opens the node, which may take a long time, and starts serving all routes.
    ///
    /// # Errors
    /// [`OpenError`] names the cause and the remedy.
    pub async fn open(self, options: NodeOptions, data: PathBuf) -> Result<Running, OpenError> {
        let runtime = Handle::current();
        let creates_key = needs_first_key(&options) && options.cluster.ids().len() == 1;
        // Opening blocks on the disk, and health checks must be served meanwhile.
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
                // A wakeup polls every future of its task, so those that grants wake have their own.
                let (counting, syncing) = (Arc::clone(&node), Arc::clone(&node));
                let _tasks = [
                    AbortOnDropHandle::new(tokio::spawn(async move { counting.count().await })),
                    AbortOnDropHandle::new(tokio::spawn(
                        async move { syncing.sync_blocks().await },
                    )),
                ];
                tokio::join!(
                    node.follow_level(),
                    node.record_restore(),
                    node.answer(relay),
                    node.watch_regions(),
                    checkup::run(&node),
                    install_admin_key(&node),
                    async { node.joined().await.sweep().await },
                    async { node.joined().await.sync_copies().await },
                    cluster::drive(&node),
                    cluster::leader::watch(&node),
                    cluster::advertise_address(&node)
                )
            })
        };
        let working = working.abort_handle();

        let Self { server, serving } = self;
        // Before the routes open, so that a node which is ready has a key.
        let first_key = if creates_key {
            service.administrator_key(true, FIRST_KEY_TIMEOUT).await?
        } else {
            None
        };
        server.open(router, Some(service));
        Ok(Running { node, server, serving, working, first_key, _relay: relay })
    }
}

fn needs_first_key(options: &NodeOptions) -> bool {
    options.auth == Auth::On || options.admin_key.is_some()
}

/// Installs the key of `--admin-key-file` in an existing cluster that has no keys.
///
/// A new cluster gets it as the last step of its bootstrap instead. The earlier steps send no key,
/// and would be locked out.
async fn install_admin_key(node: &Arc<Node>) {
    let founder = Founder { node: Arc::clone(node) };
    if node.options.admin_key.is_some() && node.started_formed() {
        founder.first_key().await;
    }
}

/// A running node.
pub struct Running {
    node: Arc<Node>,
    server: Arc<Server>,
    serving: JoinHandle<()>,
    working: tokio::task::AbortHandle,
    /// The first API key, if this start generated it.
    pub first_key: Option<Secret>,
    /// Keeps the handler of relayed requests alive.
    _relay: Arc<dyn Calls>,
}

impl Running {
    /// Returns a handle for bootstrapping the cluster.
    pub fn founder(&self) -> Founder {
        Founder { node: Arc::clone(&self.node) }
    }

    /// Resolves with the cause when a group has failed and the process must exit.
    pub async fn failed(&self) -> Ended {
        self.node.failed().await
    }

    /// Stops serving immediately. Responses of a node whose disk has failed cannot be trusted.
    pub fn abort(&self) {
        self.node.stop();
    }

    /// Shuts down gracefully. During `drain` the node reports unready but still serves requests.
    ///
    /// # Errors
    /// If the state could not be saved. The next start recovers it from the log.
    pub async fn stop(self, drain: Duration) -> Result<(), ShutdownError> {
        self.node.leave();
        checkup::hurry(&self.node);
        tokio::join!(cluster::leader::leave(&self.node), tokio::time::sleep(drain));
        self.node.stop();
        self.server.close();
        // The server finishes in bounded time once the node is stopping.
        let _ = tokio::join!(self.serving, self.node.close_blocks());
        self.working.abort();
        self.node.shutdown().await
    }
}

/// A handle for bootstrapping the cluster of a running node, and for creating its administrator keys.
pub struct Founder {
    node: Arc<Node>,
}

impl Founder {
    /// Returns true if this node knows the cluster to be bootstrapped.
    pub fn is_formed(&self) -> bool {
        self.node.is_formed()
    }

    /// Returns true if the cluster was already bootstrapped when this node started.
    pub fn started_formed(&self) -> bool {
        self.node.started_formed()
    }

    /// Returns true if the node would lock its operator out.
    pub fn lacks_administrator(&self) -> bool {
        self.node.lacks_administrator()
    }

    /// Resolves when a client asks this node to bootstrap the cluster.
    pub async fn asked(&self) {
        self.node.forming.asked().await;
    }

    /// Publishes the reason why the bootstrap has not finished.
    pub fn waits_for(&self, what: &str) {
        self.node.forming.waits_for(what);
    }

    /// Resolves when the cluster is bootstrapped.
    pub async fn formed(&self) {
        while !self.is_formed() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates the first administrator key if the node needs one and the cluster has none. Waits for
    /// the bootstrap and for a quorum. Returns the key only if it was generated here.
    pub async fn first_key(&self) -> Option<Secret> {
        if !needs_first_key(&self.node.options) {
            return None;
        }
        self.formed().await;
        let service = Service::new(Arc::clone(&self.node));
        while !service.has_keys() {
            match service.administrator_key(true, ANOTHER_KEY_TIMEOUT).await {
                Ok(key) => return key,
                Err(error) => tracing::debug!(%error, "the first API key is not created yet"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Creates another administrator key, unless `saved` is a valid one. Waits for the bootstrap and
    /// for a quorum.
    ///
    /// # Errors
    /// If the cluster rejects the key.
    pub async fn another_key(&self, saved: Option<Secret>) -> Result<Option<Secret>, ServiceError> {
        self.formed().await;
        let service = Service::new(Arc::clone(&self.node));
        while !service.catch_up_on_keys().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if saved.is_some_and(|key| service.is_administrator(&key)) {
            return Ok(None);
        }
        service.administrator_key(false, ANOTHER_KEY_TIMEOUT).await
    }
}
