//! A node that runs inside the test process.

use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::Duration;

use ratequeue::run::{
    Auth, BasePath, Descriptors, Listening, NodeOptions, Pinned, Scheme, consensus_runtime,
};
use ratequeue_api::Secret;
use ratequeue_limiter::ResourceName;
use ratequeue_link::{HostPort, ListenAddress};
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::http::Client;
use super::wait::eventually;

/// A single node like `ratequeue dev`, with its own data directory and threads. Dropping it stops
/// it cleanly.
#[derive(Debug)]
pub struct InProcessNode {
    pub client: Client,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
    _directory: TempDir,
}

impl InProcessNode {
    /// Starts a node and waits until it is ready.
    pub async fn start() -> Self {
        Self::with(|options| options).await
    }

    /// Starts a node that requires API keys. Its client has the admin key.
    pub async fn with_keys() -> Self {
        Self::with(|options| NodeOptions { auth: Auth::On, ..options }).await
    }

    /// Starts a node that requires API keys, except for its metrics.
    pub async fn with_open_metrics() -> Self {
        Self::with(|options| NodeOptions { auth: Auth::On, opens_metrics: true, ..options }).await
    }

    /// Starts a node whose metrics always list these resources.
    pub async fn pinning(names: &[&str]) -> Self {
        let names = names.iter().map(|name| ResourceName::new(name).unwrap());
        let pinned = Pinned::new(names.collect()).unwrap();
        Self::with(|options| NodeOptions { pinned, ..options }).await
    }

    /// Starts a node with modified options.
    async fn with(change: impl FnOnce(NodeOptions) -> NodeOptions + Send + 'static) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (started, address) = oneshot::channel();
        let (stop, stopping) = oneshot::channel();
        let data = directory.path().join("data");
        let thread = std::thread::spawn(move || run(data, change, started, stopping));

        let (address, key) = address.await.expect("the node starts");
        let client = Client::new(format!("http://{address}"));
        let client = key.map_or_else(|| client.clone(), |key| client.with_key(key.expose()));
        let node = Self { client, stop: Some(stop), thread: Some(thread), _directory: directory };
        let client = &node.client;
        eventually("the node is ready", async || client.is_at_max_level().await.then_some(()))
            .await;
        node
    }

    pub fn url(&self) -> String {
        self.client.url()
    }
}

impl Drop for InProcessNode {
    fn drop(&mut self) {
        drop(self.stop.take());
        let joined = self.thread.take().map(JoinHandle::join);
        if !std::thread::panicking() {
            joined.unwrap().expect("the node stops cleanly");
        }
    }
}

/// Runs a node until `stopping` resolves. Sends its address, and its admin key if it has one, to
/// `started`.
fn run(
    data: PathBuf,
    change: impl FnOnce(NodeOptions) -> NodeOptions,
    started: oneshot::Sender<(HostPort, Option<Secret>)>,
    stopping: oneshot::Receiver<()>,
) {
    let consensus = consensus_runtime().unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let listeners = "127.0.0.1:0".parse::<ListenAddress>().unwrap().bind().await.unwrap();
        let advertised = HostPort::of_socket(listeners.address()).unwrap();
        let options =
            change(NodeOptions::alone(&advertised, Scheme::Http, consensus.handle().clone()));
        let descriptors = Descriptors::acquire(0).unwrap();
        let listening =
            Listening::start(options.id, listeners, descriptors, None, BasePath::default());
        let mut node = listening.open(options, data).await.unwrap();
        started.send((advertised, node.first_key.take())).unwrap();

        let _ = stopping.await;
        node.stop(Duration::ZERO).await.unwrap();
    });
    consensus.shutdown_background();
}
