//! One node of a cluster, as a process.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use tokio::process::{Child, Command};

use crate::addresses::Addresses;
use crate::harness::{ApiResponse, Client, assert_no_api_key, eventually, suspend};

/// The path of the binary under test.
pub const BINARY: &str = env!("CARGO_BIN_EXE_ratequeue");

/// A shell script that mounts the files `$0` and `$1` over `/etc/hosts` and `/etc/resolv.conf`,
/// then executes its remaining arguments.
const MOUNT_DNS_FILES: &str =
    r#"mount --bind "$0" /etc/hosts && mount --bind "$1" /etc/resolv.conf && shift && exec "$@""#;

/// A shell script that sets the host name to `$0`, then executes its remaining arguments.
const SET_HOST_NAME: &str = r#"hostname "$0" && exec "$@""#;

/// The time that a process may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The length of the log tail that is printed when a test fails.
const LOG_TAIL_BYTES: usize = 8 * 1024;

/// A node of a test cluster. Dropping it kills the process.
#[derive(Debug)]
pub struct Member {
    pub id: u64,
    pub addresses: Addresses,
    /// An HTTP client for this node only.
    pub client: Client,
    /// The node's data directory.
    pub data: PathBuf,
    cluster_file: PathBuf,
    log: PathBuf,
    /// The node's network namespace, if it has its own.
    namespace: Option<String>,
    /// The files that replace `/etc/hosts` and `/etc/resolv.conf`, if the node runs in a namespace.
    pub dns_files: Option<[PathBuf; 2]>,
    /// The host name from which the node derives its id, in place of `--id`.
    pub host: Option<String>,
    /// Additional arguments, used from the next start.
    pub args: Vec<String>,
    /// Additional environment variables, used from the next start.
    pub env: Vec<(&'static str, String)>,
    /// Caps the supported feature level from the next start, to simulate an older version.
    pub level_max: Option<u32>,
    child: Option<Child>,
}

impl Drop for Member {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_no_api_key("the log of a node", &self.log());
        }
    }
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
            log: dir.join(format!("node-{id}.log")),
            namespace,
            dns_files: None,
            host: None,
            args: Vec::new(),
            env: Vec::new(),
            level_max: None,
            child: None,
        }
    }

    pub fn url(&self) -> String {
        self.client.url()
    }

    /// Returns a command that runs the binary in this node's namespace, without this process's
    /// `RATEQUEUE_*` variables.
    pub fn base_command(&self) -> Command {
        let mut command = match &self.namespace {
            None => Command::new(BINARY),
            Some(name) => {
                let mut command = Command::new("ip");
                // `ip` executes the node in place, so the process id is the node's. It also gives
                // the node a private mount namespace.
                command.args(["netns", "exec", name]);
                if let Some(host) = &self.host {
                    command.args(["unshare", "--uts", "sh", "-c", SET_HOST_NAME, host]);
                }
                if let Some([hosts, resolver]) = &self.dns_files {
                    command.args(["sh", "-c", MOUNT_DNS_FILES]).args([hosts, resolver]);
                }
                command.arg(BINARY);
                command
            }
        };

        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("RATEQUEUE_") {
                command.env_remove(name);
            }
        }

        if self.namespace.is_some() {
            // The namespace is reachable only from this machine.
            command.env("RATEQUEUE_INSECURE", "true").env("RATEQUEUE_AUTH", "off");
        }
        // The drain time is set by a variable because versions without it would reject a flag.
        command
            .env_remove("RUST_BACKTRACE")
            .env("RATEQUEUE_DRAIN", "0")
            .envs(self.env.clone())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    /// Returns the `ratequeue node` command, with its stderr appended to the log.
    fn node_command(&self) -> Command {
        let mut command = self.base_command();
        let log = File::options().create(true).append(true).open(&self.log).unwrap();
        command.args(["node", "--cluster"]).arg(&self.cluster_file).arg("--data").arg(&self.data);
        if self.host.is_none() {
            command.args(["--id", &self.id.to_string()]);
        }
        if let Some(level) = self.level_max {
            command.args(["--feature-level-max", &level.to_string()]);
        }
        command.args(&self.args).stdout(Stdio::null()).stderr(log);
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
        assert!(self.child.is_none(), "node {} is already running", self.id);
        self.child = Some(self.node_command().spawn().unwrap());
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

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    pub fn signal(&self, signal: Signal) {
        crate::harness::signal(self.child(), signal);
    }

    fn child(&self) -> &Child {
        self.child.as_ref().expect("the node is running")
    }

    pub fn suspend(&self) {
        suspend(self.child());
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait_for_exit().await;
    }

    /// Sends SIGTERM and asserts a clean exit.
    pub async fn stop(&mut self) {
        self.signal(Signal::TERM);
        assert_eq!(
            self.wait_for_exit().await.code(),
            Some(0),
            "node {} did not exit cleanly on SIGTERM",
            self.id
        );
    }

    /// Waits for the process to exit.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the node is running");
        let status = tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await;
        status.unwrap_or_else(|_| panic!("node {} did not exit in time", self.id)).unwrap()
    }

    /// Returns the node's log from all of its runs.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Prints the tail of the node's log, for a failed test.
    pub fn print_log_tail(&self) {
        let log = self.log();
        let mut from = log.len().saturating_sub(LOG_TAIL_BYTES);
        while !log.is_char_boundary(from) {
            from += 1;
        }
        eprintln!("--- log of node {} ---\n{}--- end ---", self.id, &log[from..]);
    }
}
