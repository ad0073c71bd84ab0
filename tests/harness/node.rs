//! A single node, which a test can kill and restart in the same directory.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::command::{DEADLINE, ratequeue_command, wrapped_command};
use super::directory::TestDir;
use super::http::Client;
use super::process::{NodeProcess, open_log};
use super::secrets::key_in;

type Stdout = Lines<BufReader<ChildStdout>>;

/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A builder for a node's command line.
#[derive(Debug, Clone)]
pub struct Start {
    /// Holds all files of this node.
    dir: TestDir,
    pub data: PathBuf,
    args: Vec<String>,
    env: Vec<(String, String)>,
    /// A shell command to run before the shell executes the node.
    shell: Option<String>,
    /// The CA certificate, if the node uses TLS.
    ca: Option<PathBuf>,
}

impl Start {
    /// Runs `ratequeue dev` in a new directory.
    pub fn dev() -> Self {
        Self::with(&["dev"])
    }

    /// Runs another command, with `--http` and `--data` appended.
    pub fn with(args: &[&str]) -> Self {
        let dir = TestDir::new();
        let data = dir.path().join("data");
        Self {
            dir,
            data,
            args: args.iter().map(|arg| (*arg).to_owned()).collect(),
            env: Vec::new(),
            shell: None,
            ca: None,
        }
    }

    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Runs a shell command first, such as `ulimit -n 256`.
    pub fn after(mut self, shell: &str) -> Self {
        self.shell = Some(shell.to_owned());
        self
    }

    pub fn data(mut self, data: &Path) -> Self {
        data.clone_into(&mut self.data);
        self
    }

    /// Uses the certificates in a directory.
    pub fn certs(mut self, certs: &Path) -> Self {
        self.ca = Some(certs.join("ca.crt"));
        self.env("RATEQUEUE_CERTS", certs.to_str().unwrap())
    }

    pub fn test_dir(&self) -> &TestDir {
        &self.dir
    }

    fn stderr_path(&self) -> PathBuf {
        self.dir.path().join("stderr")
    }

    fn command(&self) -> Command {
        let mut command = match &self.shell {
            None => ratequeue_command(),
            Some(shell) => {
                wrapped_command(&["sh", "-c", &format!("{shell} && exec \"$0\" \"$@\"")])
            }
        };
        command.args(&self.args).args(["--http", "127.0.0.1:0", "--data"]).arg(&self.data);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdout(Stdio::piped());
        command
    }

    /// Spawns the process without waiting for it to be ready.
    pub fn process(&self) -> Child {
        self.command().stderr(open_log(&self.stderr_path())).spawn().unwrap()
    }

    /// Returns the node's stderr from all of its runs.
    pub fn stderr(&self) -> String {
        fs::read_to_string(self.stderr_path()).unwrap_or_default()
    }

    /// Spawns the process, and returns its stdout and the URL that it listens on.
    async fn spawn(&self, process: &mut NodeProcess) -> (Stdout, String) {
        let child = process.spawn_command(&mut self.command());
        let mut stdout = BufReader::new(child.stdout.take().unwrap()).lines();
        let line = next_line(&mut stdout).await;
        let url = url_in(&line).unwrap_or_else(|| panic!("the first line has no URL: {line}"));
        (stdout, url)
    }

    /// Starts the node and waits until it is ready.
    pub async fn run(self) -> Node {
        let mut process = NodeProcess::new("the node".to_owned(), self.stderr_path());
        let (stdout, url) = self.spawn(&mut process).await;
        let client = match &self.ca {
            Some(ca) => Client::trusting(url, ca),
            None => Client::new(url),
        };
        let mut node = Node { process, start: self, stdout, client, stops_on_drop: false };
        node.ready().await;
        node
    }
}

async fn next_line(stdout: &mut Stdout) -> String {
    let line = tokio::time::timeout(DEADLINE, stdout.next_line()).await;
    line.expect("the node starts in time").unwrap().expect("the node exited during its start")
}

/// The URL in the first line that a node prints.
pub fn url_in(line: &str) -> Option<String> {
    let (_, rest) = line.split_once("listens on ")?;
    let (scheme, rest) = rest.split_once("://")?;
    let is_address_char =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | ':' | '-' | '[' | ']');
    let end = rest.find(|c: char| !is_address_char(c)).unwrap_or(rest.len());
    Some(format!("{scheme}://{}", rest.get(..end)?.trim_end_matches('.')))
}

/// A started node. It dereferences to its [`NodeProcess`], which has the signals and the log.
#[derive(Debug)]
pub struct Node {
    // Declared before `start`, because its destructor reads the log in that directory.
    process: NodeProcess,
    start: Start,
    /// Kept open, so that the node can keep writing to stdout.
    stdout: Stdout,
    pub client: Client,
    /// Dropping the node stops it and asserts a clean exit, instead of killing it.
    stops_on_drop: bool,
}

impl Node {
    /// Starts `ratequeue dev` and waits until it is ready. Dropping the node asserts that it stops
    /// cleanly. For a node with faults or a special environment, use [`Start`].
    pub async fn start() -> Self {
        Self::with_flags(&[]).await
    }

    /// Like [`Node::start`], but the node requires API keys. Its client has the admin key.
    pub async fn with_keys() -> Self {
        Self::with_flags(&["--auth=on"]).await
    }

    /// Like [`Node::start`], with more flags. With `--auth=on`, its client has the admin key.
    pub async fn with_flags(flags: &[&str]) -> Self {
        let mut node = Start::with(&[&["dev"], flags].concat()).run().await;
        node.stops_on_drop = true;
        if flags.contains(&"--auth=on") {
            node.use_admin_key().await;
        }
        node
    }

    /// Makes the client send the admin key that the node prints at its first start.
    async fn use_admin_key(&mut self) {
        self.client = loop {
            if let Some(key) = key_in(&next_line(&mut self.stdout).await) {
                break self.client.with_key(key);
            }
        };
        // The feature level is visible only with a key.
        self.ready().await;
    }

    pub fn url(&self) -> String {
        self.client.url()
    }

    pub fn data(&self) -> &Path {
        &self.start.data
    }

    pub fn test_dir(&self) -> &TestDir {
        &self.start.dir
    }

    /// Restarts the node in the same directory. Its clients follow it to the new port.
    pub async fn start_again(&mut self) {
        let (stdout, url) = self.start.spawn(&mut self.process).await;
        self.stdout = stdout;
        self.client.set_url(url);
        self.ready().await;
    }

    async fn ready(&mut self) {
        let start = Instant::now();
        loop {
            let response =
                self.client.try_request(reqwest::Method::GET, "/readyz", &[], None).await;
            if response.is_ok_and(|response| response.status == 200)
                && self.client.is_at_max_level().await
            {
                return;
            }
            if let Some(status) = self.process.try_wait() {
                panic!("the node exited before it was ready: {status}");
            }
            assert!(start.elapsed() < DEADLINE, "the node is not ready");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Deref for Node {
    type Target = NodeProcess;

    fn deref(&self) -> &NodeProcess {
        &self.process
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut NodeProcess {
        &mut self.process
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.stops_on_drop && !std::thread::panicking() {
            self.process.stop_blocking();
        }
    }
}
