//! Signal handling for the server and for long-running commands.

use std::sync::Arc;

use ratequeue_tls::Certificates;
use rustix::process::{Pid, Signal as Number, kill_process};
use tokio::process::Child;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{Exit, Failed};

/// A signal that requests termination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// SIGHUP: the terminal or the SSH connection has closed.
    Hangup,
    /// SIGINT, from Ctrl-C.
    Interrupt,
    /// SIGTERM.
    Terminate,
}

impl Ending {
    /// Returns 128 plus the signal number, as shells do.
    pub fn code(self) -> u8 {
        match self {
            Self::Hangup => 129,
            Self::Interrupt => 130,
            Self::Terminate => 143,
        }
    }

    /// Returns the exit status of a command that this signal interrupted.
    pub fn exit(self) -> Exit {
        Exit::Code(self.code())
    }

    /// Returns the signal itself.
    pub fn signal(self) -> Number {
        match self {
            Self::Hangup => Number::HUP,
            Self::Interrupt => Number::INT,
            Self::Terminate => Number::TERM,
        }
    }

    /// Forwards the signal to a child process.
    pub fn forward_to(self, child: &Child) {
        let Some(id) = child.id() else { return };
        let sent = i32::try_from(id)
            .ok()
            .and_then(Pid::from_raw)
            .map(|pid| kill_process(pid, self.signal()));
        if let Some(Err(error)) = sent {
            eprintln!("ratequeue: cannot forward the signal to process {id}: {error}");
        }
    }
}

/// Handlers for SIGHUP, SIGINT and SIGTERM. Once installed, these signals no longer kill the
/// process.
#[derive(Debug)]
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`, where the process should outlive its terminal.
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs the handlers.
    pub fn install() -> Result<Self, Failed> {
        Self::with_hangup(!is_hangup_ignored())
    }

    fn with_hangup(handles_hangup: bool) -> Result<Self, Failed> {
        let install = |kind| {
            signal(kind).map_err(|error| {
                Failed::new(Exit::Failed, format!("cannot install a signal handler: {error}"))
            })
        };
        let hangup = handles_hangup.then(|| install(SignalKind::hangup())).transpose()?;
        let interrupt = install(SignalKind::interrupt())?;
        let terminate = install(SignalKind::terminate())?;
        Ok(Self { interrupt, terminate, hangup })
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) -> Ending {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => Ending::Interrupt,
            _ = self.terminate.recv() => Ending::Terminate,
            _ = hangup => Ending::Hangup,
        }
    }

    /// Returns a signal that has already arrived.
    pub async fn pending(&mut self) -> Option<Ending> {
        tokio::select! {
            biased;
            ending = self.next() => Some(ending),
            // Lets the runtime poll for signals once.
            () = tokio::task::yield_now() => None,
        }
    }
}

/// The signals of a server. SIGHUP reloads the certificates, as renewal hooks expect, unless the
/// server is interactive: it then stops with its terminal.
#[derive(Debug)]
pub struct ServerSignals {
    signals: Signals,
    stops_on_hangup: bool,
    certificates: Vec<Arc<Certificates>>,
}

impl ServerSignals {
    pub fn install(
        is_interactive: bool,
        certificates: Vec<Arc<Certificates>>,
    ) -> Result<Self, Failed> {
        let stops_on_hangup = is_interactive && !is_hangup_ignored();
        Ok(Self { signals: Signals::with_hangup(true)?, stops_on_hangup, certificates })
    }

    /// Waits for a signal that stops the server.
    pub async fn next(&mut self) -> Ending {
        loop {
            let signal = self.signals.next().await;
            if signal != Ending::Hangup || self.stops_on_hangup {
                return signal;
            }
            tracing::info!(
                certificates = self.certificates.len(),
                "SIGHUP: reloading certificates"
            );
            for certificates in &self.certificates {
                certificates.reload().await;
            }
        }
    }
}

/// Returns true if the process started with SIGHUP ignored. A handler would override that.
fn is_hangup_ignored() -> bool {
    const HANGUP: u64 = 1;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & HANGUP != 0)
}
