//! A node as a child process, which a test can kill and restart in the same directory.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::http::Client;
use super::secrets::assert_no_api_key;

/// The time that a process may take to start or to exit on a busy machine.
const DEADLINE: Duration = Duration::from_secs(120);

const BINARY: &str = env!("CARGO_BIN_EXE_ratequeue");

/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A temporary directory that is removed when its last clone is dropped.
#[derive(Debug, Clone)]
pub struct TestDir(Arc<TempDir>);

impl TestDir {
    pub fn new() -> Self {
        Self(Arc::new(tempfile::tempdir().unwrap()))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Writes a file and returns its path.
    pub fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    }
}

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
        let stderr = File::options().create(true).append(true).open(self.stderr_path()).unwrap();
        let mut command = match &self.shell {
            None => ratequeue_command(),
            Some(shell) => {
                let mut command = isolated_command("sh".as_ref());
                command.args(["-c", &format!("{shell} && exec \"$0\" \"$@\""), BINARY]);
                command
            }
        };
        command.args(&self.args).args(["--http", "127.0.0.1:0", "--data"]).arg(&self.data);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command.stdout(Stdio::piped()).stderr(stderr);
        command
    }

    /// Spawns the process without waiting for it to be ready.
    pub fn process(&self) -> Child {
        self.command().spawn().unwrap()
    }

    /// Returns the node's stderr from all of its runs.
    pub fn stderr(&self) -> String {
        fs::read_to_string(self.stderr_path()).unwrap_or_default()
    }

    /// Spawns the process, and returns it with its stdout and the URL that it listens on.
    async fn spawn(&self) -> (Child, Lines<BufReader<ChildStdout>>, String) {
        let mut child = self.process();
        let mut stdout = BufReader::new(child.stdout.take().unwrap()).lines();
        let line = tokio::time::timeout(DEADLINE, stdout.next_line()).await;
        let line = line.ok().and_then(Result::ok).flatten();
        let Some(url) = line.as_deref().and_then(url_in) else {
            panic!(
                "the node did not come up; its first line is {line:?}, and its stderr:\n{}",
                self.stderr()
            );
        };
        (child, stdout, url)
    }

    /// Starts the node and waits until it is ready.
    pub async fn run(self) -> Node {
        let (child, stdout, url) = self.spawn().await;
        let client = match &self.ca {
            Some(ca) => Client::trusting(url, ca),
            None => Client::new(url),
        };
        let mut node = Node { start: self, child, stdout, client };
        node.ready().await;
        node
    }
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

/// Returns a command for the binary, without this process's `RATEQUEUE_*` variables.
pub fn ratequeue_command() -> Command {
    isolated_command(BINARY.as_ref())
}

/// Like [`ratequeue_command`], with SIGHUP not ignored even if the tests run under `nohup`.
pub fn program_at_terminal() -> Command {
    let mut command = isolated_command("env".as_ref());
    command.arg("--default-signal=HUP").arg(BINARY);
    command
}

/// Like [`ratequeue_command`], in a new session whose controlling terminal is its standard input.
pub fn program_in_session() -> Command {
    let mut command = isolated_command("setsid".as_ref());
    command.args(["--ctty", "env", "--default-signal=HUP", BINARY]);
    command
}

/// Returns a command without this process's `RATEQUEUE_*` variables, and with no drain time.
fn isolated_command(program: &OsStr) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RATEQUEUE_") {
            command.env_remove(name);
        }
    }
    command.env("RATEQUEUE_DRAIN", "0").kill_on_drop(true).stdin(Stdio::null());
    command
}

/// Runs the binary with these arguments until it exits.
pub async fn run(args: &[&str], env: &[(&str, &str)]) -> Output {
    run_in(Path::new("."), args, env).await
}

/// Like [`run`], in this working directory.
pub async fn run_in(directory: &Path, args: &[&str], env: &[(&str, &str)]) -> Output {
    let mut command = ratequeue_command();
    command.args(args).envs(env.iter().copied()).current_dir(directory);
    let output = tokio::time::timeout(DEADLINE, command.output()).await;
    output.unwrap_or_else(|_| panic!("ratequeue {args:?} did not exit")).unwrap()
}

/// A running node. Dropping it kills the process, and prints its stderr if the test is failing.
#[derive(Debug)]
pub struct Node {
    start: Start,
    child: Child,
    /// Kept open, so that the node can keep writing to stdout.
    stdout: Lines<BufReader<ChildStdout>>,
    pub client: Client,
}

impl Node {
    /// Starts a node and waits until it is ready.
    pub async fn start() -> Self {
        Start::dev().run().await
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

    pub fn pid(&self) -> u32 {
        self.child.id().expect("the node is running")
    }

    /// Returns the node's anonymous resident memory in MiB.
    pub fn memory_mib(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.split_whitespace().next().unwrap().parse::<u64>().unwrap() / 1_024
    }

    /// Returns the number of the node's open file descriptors.
    pub fn open_files(&self) -> usize {
        fs::read_dir(format!("/proc/{}/fd", self.pid())).unwrap().count()
    }

    /// Returns the node's stderr from all of its runs.
    pub fn stderr(&self) -> String {
        self.start.stderr()
    }

    pub fn signal(&self, signal: Signal) {
        super::signal(&self.child, signal);
    }

    pub fn suspend(&self) {
        super::suspend(&self.child);
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.child.wait().await.unwrap();
    }

    /// Waits for the process to exit.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        let status = tokio::time::timeout(DEADLINE, self.child.wait()).await;
        status.expect("the node exits in time").unwrap()
    }

    /// Sends SIGTERM and asserts a clean exit.
    pub async fn stop(&mut self) {
        self.signal(Signal::TERM);
        assert_eq!(self.wait_for_exit().await.code(), Some(0), "the node exits cleanly on SIGTERM");
    }

    /// Restarts the node in the same directory. Its clients follow it to the new port.
    pub async fn start_again(&mut self) {
        assert!(self.child.id().is_none(), "the node is still running");
        let (child, stdout, url) = self.start.spawn().await;
        (self.child, self.stdout) = (child, stdout);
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
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("the node exited before it was ready: {status}");
            }
            assert!(start.elapsed() < DEADLINE, "the node is not ready");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.start_kill();
        if !std::thread::panicking() {
            assert_no_api_key("the log of a node", &self.stderr());
        } else {
            eprintln!("--- stderr of the node ---\n{}--- end ---", self.stderr());
        }
    }
}
