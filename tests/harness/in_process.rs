//! A node in the process of the test.

use std::path::PathBuf;
use std::thread::JoinHandle;
use std::time::Duration;

use ratequeue::run::{
    BasePath, Descriptors, Listening, NodeOptions, Pinned, Scheme, consensus_runtime,
};
use ratequeue_api::Secret;
use ratequeue_limiter::ResourceName;
use ratequeue_link::{HostPort, ListenAddress};
use tempfile::TempDir;
use tokio::sync::oneshot;

use super::http::Client;
use super::wait::eventually;

/// A node that is alone, with its folder, its groups, its server and threads of its own, like the
/// process that `ratequeue dev` is. Dropping it stops it cleanly.
#[derive(Debug)]
pub struct NodeInside {
    pub client: Client,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
    _folder: TempDir,
}

impl NodeInside {
    /// A new node, ready.
    pub async fn start() -> Self {
        Self::with(|options| options).await
    }

    /// The same with API keys. The client has that of the administrator.
    pub async fn with_keys() -> Self {
        Self::with(|options| NodeOptions { requires_keys: true, ..options }).await
    }

    /// The same, whose metrics need none.
    pub async fn with_open_metrics() -> Self {
        Self::with(|options| NodeOptions { requires_keys: true, opens_metrics: true, ..options })
            .await
    }

    /// The same, whose metrics always list these resources.
    pub async fn pinning(names: &[&str]) -> Self {
        let names = names.iter().map(|name| ResourceName::new(name).unwrap());
        let pinned = Pinned::new(names.collect()).unwrap();
        Self::with(|options| NodeOptions { pinned, ..options }).await
    }

    /// A new node of other options.
    async fn with(change: impl FnOnce(NodeOptions) -> NodeOptions + Send + 'static) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (started, at) = oneshot::channel();
        let (stop, stopping) = oneshot::channel();
        let data = folder.path().join("data");
        let thread = std::thread::spawn(move || run(data, change, started, stopping));

        let (at, key) = at.await.expect("the node starts");
        let client = Client::new(format!("http://{at}"));
        let client = key.map_or_else(|| client.clone(), |key| client.with_key(key.expose()));
        let node = Self { client, stop: Some(stop), thread: Some(thread), _folder: folder };
        let client = &node.client;
        eventually("it is ready", async || client.is_at_the_level().await.then_some(())).await;
        node
    }

    pub fn url(&self) -> String {
        self.client.url()
    }
}

impl Drop for NodeInside {
    fn drop(&mut self) {
        drop(self.stop.take());
        let ended = self.thread.take().map(JoinHandle::join);
        if !std::thread::panicking() {
            ended.unwrap().expect("the node ends well");
        }
    }
}

/// Runs a node until it is told to stop.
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
        let told = HostPort::of_socket(listeners.address()).unwrap();
        let options = change(NodeOptions::alone(&told, Scheme::Http, consensus.handle().clone()));
        let descriptors = Descriptors::acquire(0).unwrap();
        let listening =
            Listening::start(options.id, listeners, descriptors, None, BasePath::default());
        let mut node = listening.open(options, data).await.unwrap();
        started.send((told, node.first_key.take())).unwrap();

        let _ = stopping.await;
        node.stop(Duration::ZERO).await.unwrap();
    });
    consensus.shutdown_background();
}
