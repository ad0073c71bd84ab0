//! One node of a cluster, as a process.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use reqwest::Method;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tokio::process::{Child, Command};

use crate::addresses::Place;
use crate::harness::{Answer, Client, eventually, has_no_key};

/// The program as it is.
pub const CURRENT: &str = env!("CARGO_BIN_EXE_ratequeue");

/// What a shell does before it becomes a program that is to find other names: `$0` and `$1` are the
/// files.
const WITH_NAMES: &str =
    r#"mount --bind "$0" /etc/hosts && mount --bind "$1" /etc/resolv.conf && shift && exec "$@""#;

/// What a shell does before it becomes a program on a machine of another name, `$0`.
const AS_HOST: &str = r#"hostname "$0" && exec "$@""#;

/// How long a process may take to end.
const END_WITHIN: Duration = Duration::from_secs(30);
/// What is shown of a log when a test fails.
const SHOWN_BYTES: usize = 8 * 1024;

/// A node. Dropping it kills it.
#[derive(Debug)]
pub struct Member {
    pub id: u64,
    pub place: Place,
    /// Speaks to this node only.
    pub client: Client,
    pub data: PathBuf,
    file: PathBuf,
    log: PathBuf,
    /// The network namespace it lives in, if not in ours.
    within: Option<String>,
    /// What it finds as `/etc/hosts` and as `/etc/resolv.conf`, when it lives in a namespace.
    pub names: Option<[PathBuf; 2]>,
    /// The name of its machine, by which it finds out which node it is.
    pub host: Option<String>,
    /// Further arguments of its next starts.
    pub args: Vec<String>,
    /// Further variables of its next starts.
    pub env: Vec<(&'static str, String)>,
    /// The highest feature level that it follows from its next start on, as an older version does.
    pub level_max: Option<u32>,
    child: Option<Child>,
}

impl Drop for Member {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            has_no_key("the log of a node", &self.log());
        }
    }
}

impl Member {
    /// A node that does not run yet. Everything it writes is in `dir`.
    pub fn new(id: u64, place: Place, file: &Path, dir: &Path, within: Option<String>) -> Self {
        Self {
            id,
            place,
            client: Client::new(format!("http://{}", place.http)),
            data: dir.join(format!("node-{id}")),
            file: file.to_owned(),
            log: dir.join(format!("node-{id}.log")),
            within,
            names: None,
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

    /// The program where this node lives, with nothing of this process's own settings.
    pub fn program(&self) -> Command {
        let mut command = match &self.within {
            None => Command::new(CURRENT),
            Some(namespace) => {
                let mut command = Command::new("ip");
                // `ip` becomes the node: the process id is the node's. It gives it mounts of its
                // own.
                command.args(["netns", "exec", namespace]);
                if let Some(host) = &self.host {
                    command.args(["unshare", "--uts", "sh", "-c", AS_HOST, host]);
                }
                if let Some([hosts, resolver]) = &self.names {
                    command.args(["sh", "-c", WITH_NAMES]).args([hosts, resolver]);
                }
                command.arg(CURRENT);
                command
            }
        };

        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("RATEQUEUE_") {
                command.env_remove(name);
            }
        }

        if self.within.is_some() {
            // Its network is of this machine alone.
            command.env("RATEQUEUE_INSECURE", "true").env("RATEQUEUE_AUTH", "off");
        }
        // A variable, which programs that do not know it ignore.
        command
            .env_remove("RUST_BACKTRACE")
            .env("RATEQUEUE_DRAIN", "0")
            .envs(self.env.clone())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    fn command(&self) -> Command {
        let mut command = self.program();
        let log = File::options().create(true).append(true).open(&self.log).unwrap();
        command.args(["node", "--cluster"]).arg(&self.file).arg("--data").arg(&self.data);
        if self.host.is_none() {
            command.args(["--id", &self.id.to_string()]);
        }
        if let Some(level) = self.level_max {
            command.args(["--feature-level-max", &level.to_string()]);
        }
        command.args(&self.args).stdout(Stdio::null()).stderr(log);
        command
    }

    /// Gives it certificates from its next start on, and has its client believe their CA.
    pub fn secure(&mut self, certs: &Path) {
        self.args = vec!["--certs".to_owned(), certs.to_str().unwrap().to_owned()];
        self.client =
            Client::trusting(format!("https://{}", self.place.http), &certs.join("ca.crt"));
    }

    /// Starts the process, without waiting for anything.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "node {} runs already", self.id);
        self.child = Some(self.command().spawn().unwrap());
    }

    /// Starts it, and waits until it answers.
    pub async fn start(&mut self) {
        self.spawn();
        self.answers().await;
    }

    /// Waits until it answers calls.
    pub async fn answers(&self) {
        eventually(&format!("node {} answers", self.id), || async {
            // One that is opening its folder answers 503; one that does not know the path, 404.
            self.try_get("/startupz").await.filter(|answer| answer.status != 503)
        })
        .await;
    }

    /// Waits until it is in touch with a quorum.
    pub async fn ready(&self) {
        eventually(&format!("node {} is ready", self.id), || async {
            self.try_get("/readyz").await.filter(|answer| answer.status == 200)
        })
        .await;
    }

    /// An answer, if there is one.
    pub async fn try_get(&self, path: &str) -> Option<Answer> {
        let answer = self.client.try_call(Method::GET, path, &[], None);
        tokio::time::timeout(Duration::from_secs(10), answer).await.ok()?.ok()
    }

    /// Whether it follows all that the program knows.
    pub fn is_current(&self) -> bool {
        self.level_max.is_none()
    }

    pub fn runs(&self) -> bool {
        self.child.is_some()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    fn pid(&self) -> Pid {
        let pid = self.child.as_ref().and_then(Child::id).expect("the node runs");
        Pid::from_raw(i32::try_from(pid).unwrap()).unwrap()
    }

    /// Makes it stand still with its connections open, as a node that hangs. Returns when it does:
    /// until its first thread gets to run and sees the signal, the others go on.
    pub fn suspend(&self) {
        self.signal(Signal::STOP);
        let stopped = waitpid(Some(self.pid()), WaitOptions::UNTRACED).unwrap();
        assert!(stopped.is_some_and(|(_, status)| status.stopped()), "node {} runs", self.id);
    }

    /// Kills it, and waits until it is gone.
    pub async fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.ended().await;
    }

    /// Stops it, and checks that it ended well.
    pub async fn stop(&mut self) {
        self.signal(Signal::TERM);
        assert_eq!(
            self.ended().await.code(),
            Some(0),
            "SIGTERM is a clean end for node {}",
            self.id
        );
    }

    /// Waits until it has ended.
    pub async fn ended(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the node runs");
        let ended = tokio::time::timeout(END_WITHIN, child.wait()).await;
        ended.unwrap_or_else(|_| panic!("node {} does not end", self.id)).unwrap()
    }

    /// What it has written to its log, over all of its starts.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The end of its log, for a test that failed.
    pub fn show(&self) {
        let log = self.log();
        let mut from = log.len().saturating_sub(SHOWN_BYTES);
        while !log.is_char_boundary(from) {
            from += 1;
        }
        eprintln!("--- log of node {} ---\n{}--- end ---", self.id, &log[from..]);
    }
}
