//! The running command of `ratequeue acquire`, with all processes that it starts.
//!
//! A shell that gets SIGTERM exits at once, while the program that it has started keeps working. So a
//! job that is stopped ends only with its last process. A command that exits by itself ends the job,
//! and may leave a daemon behind.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use futures::FutureExt;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::sleep;

use super::descendants::Descendants;
use crate::server::signals::Ending;

/// The interval between checks for descendants, once the command has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time after which the descendants that outlive the command are reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Job {
    command: Child,
    descendants: Descendants,
    child_exits: unix::Signal,
    interrupts: unix::Signal,
    is_quiet: bool,
    /// The job has been told to stop.
    is_stopping: bool,
    /// Descendants have outlived the command by [`REPORT_AFTER`].
    lingers: bool,
}

impl Job {
    pub fn spawn(command: &mut Command, is_quiet: bool) -> io::Result<Self> {
        let (descendants, child_exits) = (Descendants::track(), unix::signal(SignalKind::child())?);
        let interrupts = unix::signal(SignalKind::interrupt())?;
        let command = command.spawn()?;
        Ok(Self {
            command,
            descendants,
            child_exits,
            interrupts,
            is_quiet,
            is_stopping: false,
            lingers: false,
        })
    }

    /// Waits for the job to end, and returns the command's exit code. Cancel safe.
    pub async fn wait(&mut self) -> io::Result<u8> {
        let status = loop {
            tokio::select! {
                biased;
                status = self.command.wait() => break status?,
                _ = self.child_exits.recv() => self.descendants.reap(self.command_pid()),
            }
        };
        // Lets the runtime deliver a Ctrl-C that has arrived together with the exit.
        tokio::task::yield_now().await;
        // A terminal or a supervisor may have signaled the command directly.
        let endings = [Ending::Hangup, Ending::Interrupt, Ending::Terminate];
        let was_signaled =
            status.signal().is_some() && endings.map(Ending::code).contains(&exit_code(status));
        self.is_stopping |= was_signaled || self.interrupts.recv().now_or_never().is_some();
        if self.is_stopping {
            self.wait_for_descendants().await;
        }
        Ok(exit_code(status))
    }

    async fn wait_for_descendants(&mut self) {
        let began = Instant::now();
        loop {
            self.descendants.reap(None);
            let left = self.descendants.list();
            let Some(first) = left.first() else { return };
            if !self.lingers && began.elapsed() >= REPORT_AFTER {
                self.lingers = true;
                if !self.is_quiet {
                    let id = first.as_raw_nonzero();
                    eprintln!("ratequeue: waiting for process {id}, which the command started");
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Passes a signal on to every process.
    pub fn forward(&mut self, ending: Ending) {
        let ending = match ending {
            Ending::Terminate | Ending::Hangup => ending,
            // The background processes of a script ignore SIGINT.
            Ending::Interrupt if self.lingers => Ending::Terminate,
            // The terminal sends SIGINT to all of them too.
            Ending::Interrupt => return,
        };
        self.is_stopping = true;
        // Listed first, so that the processes which a signal handler starts can clean up.
        let processes = self.descendants.list();
        ending.forward_to(&self.command);
        for pid in processes.into_iter().filter(|pid| Some(*pid) != self.command_pid()) {
            // It may have exited. If it belongs to another user, it is still awaited.
            let _ = kill_process(pid, ending.signal());
        }
    }

    /// Kills every process, and waits for those that could be signaled.
    pub async fn kill(&mut self) -> io::Result<()> {
        if self.command_pid().is_some() {
            self.command.kill().await?;
        }
        loop {
            let processes = self.descendants.list().into_iter();
            if processes.filter(|pid| kill_process(*pid, Signal::KILL).is_ok()).count() == 0 {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
            self.descendants.reap(None);
        }
    }

    /// Returns `None` once the command has been reaped.
    fn command_pid(&self) -> Option<Pid> {
        Pid::from_raw(i32::try_from(self.command.id()?).ok()?)
    }
}

/// Returns the command's exit code, or 128 plus the signal number, as shells do.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal)).unwrap_or(1);
    u8::try_from(code & 255).unwrap_or(1)
}
