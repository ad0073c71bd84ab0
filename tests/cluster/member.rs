//! One node of a cluster: its command line and its HTTP client.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use reqwest::Method;
use tokio::process::Command;

use crate::addresses::Addresses;
use crate::harness::{ApiResponse, Client, NodeProcess, eventually, wrapped_command};

/// A node of a test cluster. It dereferences to its [`NodeProcess`], which has the signals and the
/// log.
#[derive(Debug)]
pub struct Member {
    pub id: u64,
    pub addresses: Addresses,
    /// An HTTP client for this node only.
    pub client: Client,
    /// The node's data directory.
    pub data: PathBuf,
    cluster_file: PathBuf,
    /// The node's network namespace, if it has its own.
    pub namespace: Option<String>,
    /// A command that executes the binary in place, inside the namespace.
    pub wrapper: Vec<String>,
    /// Omits `--id`, so that the node derives its id from its host name.
    pub omits_id: bool,
    /// Additional arguments, used from the next start.
    pub args: Vec<String>,
    /// Additional environment variables, used from the next start.
    pub env: Vec<(&'static str, String)>,
    /// Caps the supported feature level from the next start, to simulate an older version.
    pub level_max: Option<u32>,
    process: NodeProcess,
}

impl Member {
    /// Creates a node without starting it. All of its files are in `dir`.
    pub fn new(
        id: u64,
        addresses: Addresses,
        cluster_file: &Path,
        dir: &Path,
        namespace: Option<String>,
    ) -> Self {
        Self {
            id,
            addresses,
            client: Client::new(format!("http://{}", addresses.http)),
            data: dir.join(format!("node-{id}")),
            cluster_file: cluster_file.to_owned(),
            namespace,
            wrapper: Vec::new(),
            omits_id: false,
            args: Vec::new(),
            env: Vec::new(),
            level_max: None,
            process: NodeProcess::new(format!("node {id}"), dir.join(format!("node-{id}.log"))),
        }
    }

    pub fn url(&self) -> String {
        self.client.url()
    }

    /// Returns a command that runs the binary in this node's namespace and environment.
    pub fn base_command(&self) -> Command {
        let enter = self.namespace.iter().flat_map(|name| ["ip", "netns", "exec", name]);
        let wrapper: Vec<&str> = enter.chain(self.wrapper.iter().map(String::as_str)).collect();
        let mut command = wrapped_command(&wrapper);
        if self.namespace.is_some() {
            // The namespace is reachable only from this machine.
            command.env("RATEQUEUE_INSECURE", "true").env("RATEQUEUE_AUTH", "off");
        }
        command.env_remove("RUST_BACKTRACE").envs(self.env.clone());
        command
    }

    /// Returns the `ratequeue node` command.
    fn node_command(&self) -> Command {
        let mut command = self.base_command();
        command.args(["node", "--cluster"]).arg(&self.cluster_file).arg("--data").arg(&self.data);
        if !self.omits_id {
            command.args(["--id", &self.id.to_string()]);
        }
        if let Some(level) = self.level_max {
            command.args(["--feature-level-max", &level.to_string()]);
        }
        command.args(&self.args).stdout(Stdio::null());
        command
    }

    /// Enables TLS from the next start, and makes the node's client trust the CA in `certs`.
    pub fn enable_tls(&mut self, certs: &Path) {
        self.args = vec!["--certs".to_owned(), certs.to_str().unwrap().to_owned()];
        self.client =
            Client::trusting(format!("https://{}", self.addresses.http), &certs.join("ca.crt"));
    }

    /// Spawns the process without waiting for it to start up.
    pub fn spawn(&mut self) {
        let mut command = self.node_command();
        self.process.spawn_command(&mut command);
    }

    /// Starts the node and waits until it serves requests.
    pub async fn start(&mut self) {
        self.spawn();
        self.wait_serving().await;
    }

    /// Waits until the node serves requests.
    pub async fn wait_serving(&self) {
        eventually(&format!("node {} serves requests", self.id), || async {
            // A node returns 503 while it opens its data directory. A version without this path
            // returns 404.
            self.try_get("/startupz").await.filter(|response| response.status != 503)
        })
        .await;
    }

    /// Waits until the node is in contact with a quorum.
    pub async fn ready(&self) {
        eventually(&format!("node {} is ready", self.id), || async {
            self.try_get("/readyz").await.filter(|response| response.status == 200)
        })
        .await;
    }

    /// Sends a GET request. Returns `None` if the node is unreachable or does not respond in time.
    pub async fn try_get(&self, path: &str) -> Option<ApiResponse> {
        let request = self.client.try_request(Method::GET, path, &[], None);
        tokio::time::timeout(Duration::from_secs(10), request).await.ok()?.ok()
    }

    /// Returns true if the node's feature level is not capped.
    pub fn is_current(&self) -> bool {
        self.level_max.is_none()
    }
}

impl Deref for Member {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.process
    }
}

impl DerefMut for Member {
    fn deref_mut(&mut self) -> &mut NodeProcess {
        &mut self.process
    }
}
