//! The process of a node. Single nodes and the members of a cluster are both spawned, signaled and
//! awaited through [`NodeProcess`].

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use ratequeue_test_clock::is_virtual;
use rustix::process::Signal;
use tokio::process::{Child, Command};

use super::command::DEADLINE;
use super::secrets::assert_no_api_key;

/// The length of the log tail that is printed when a test fails.
const LOG_TAIL_BYTES: usize = 8 * 1024;

/// The interval between checks for the exit of a process.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns the time that a node may take to exit. The virtual clock has no busy machine to allow for.
fn exit_deadline() -> Duration {
    if is_virtual() { Duration::from_secs(30) } else { DEADLINE }
}

/// Opens a log file for appending.
pub fn open_log(path: &Path) -> File {
    File::options().create(true).append(true).open(path).unwrap()
}

/// A node's process, which can be spawned repeatedly, and the log of all its runs.
///
/// Dropping it kills the process, and checks that the log has no API key. If the test is failing, it
/// prints the end of the log instead.
#[derive(Debug)]
pub struct NodeProcess {
    /// The node's name in failure messages.
    name: String,
    log: PathBuf,
    child: Option<Child>,
}

impl NodeProcess {
    pub fn new(name: String, log: PathBuf) -> Self {
        Self { name, log, child: None }
    }

    /// Spawns the command, with its stderr appended to the log.
    pub fn spawn_command(&mut self, command: &mut Command) -> &mut Child {
        assert!(!self.is_running(), "{} is already running", self.name);
        self.child.insert(command.stderr(open_log(&self.log)).spawn().unwrap())
    }

    /// Returns true from the spawn until the test has awaited the exit.
    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the exit status if the process has exited, without waiting.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().unwrap()
    }

    fn child(&self) -> &Child {
        self.child.as_ref().unwrap_or_else(|| panic!("{} is not running", self.name))
    }

    pub fn pid(&self) -> u32 {
        self.child().id().expect("the node is running")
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
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub fn signal(&self, signal: Signal) {
        super::signal(self.child(), signal);
    }

    pub fn suspend(&self) {
        super::suspend(self.child());
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.wait_for_exit().await;
    }

    /// Sends SIGTERM and asserts a clean exit.
    pub async fn stop(&mut self) {
        self.signal(Signal::TERM);
        let status = self.wait_for_exit().await;
        assert!(status.success(), "{} did not exit cleanly on SIGTERM: {status}", self.name);
    }

    /// Like [`NodeProcess::stop`], for a destructor. The test may have left the process suspended,
    /// or may have ended it already.
    pub fn stop_blocking(&mut self) {
        if !self.is_running() || self.try_wait().is_some() {
            return;
        }
        self.signal(Signal::CONT);
        self.signal(Signal::TERM);
        let start = Instant::now();
        let status = loop {
            if let Some(status) = self.try_wait() {
                break status;
            }
            assert!(start.elapsed() < exit_deadline(), "{} did not exit in time", self.name);
            std::thread::sleep(POLL_INTERVAL);
        };
        let is_clean = status.success() || status.signal() == Some(Signal::KILL.as_raw());
        assert!(is_clean, "{} did not exit cleanly on SIGTERM: {status}", self.name);
    }

    /// Waits for the process to exit.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().unwrap_or_else(|| panic!("{} is not running", self.name));
        let status = tokio::time::timeout(exit_deadline(), child.wait()).await;
        status.unwrap_or_else(|_| panic!("{} did not exit in time", self.name)).unwrap()
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // This kills the process.
        self.child = None;
        let log = self.stderr();
        if std::thread::panicking() {
            let tail = &log.as_bytes()[log.len().saturating_sub(LOG_TAIL_BYTES)..];
            eprintln!("--- log of {} ---\n{}--- end ---", self.name, String::from_utf8_lossy(tail));
        } else {
            assert_no_api_key("the log of a node", &log);
        }
    }
}
