//! A bounded queue of lines in front of a writer that may block.
//!
//! Audit records have their own space and are written first, so other lines neither displace nor
//! delay them. A line that finds no space, or whose write fails, is lost. The writer reports the
//! number of lost lines once a write succeeds again.

use std::collections::VecDeque;
use std::io::{ErrorKind, Write};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::watch;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

/// Audit records are lost while this many bytes of them are queued.
pub const AUDIT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Other log events are lost while this many bytes of them are queued.
pub const EVENT_BYTES_MAX: usize = 1024 * 1024;
/// The space beyond [`EVENT_BYTES_MAX`] that only messages may use.
const MESSAGE_BYTES_RESERVED: usize = 64 * 1024;
/// The interval between reports of lost lines while the queue does not become empty.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between attempts to write to a non-blocking pipe that is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// The kind of a line, which selects its space in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The audit record of a change.
    Audit,
    /// Any other log event.
    Event,
    /// A panic, or the reason for an exit. It keeps its order among the events.
    Message,
}

/// Counts of lost lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lost {
    pub audit: u64,
    pub other: u64,
}

impl Lost {
    fn record(&mut self, kind: Kind) {
        match kind {
            Kind::Audit => self.audit += 1,
            Kind::Event | Kind::Message => self.other += 1,
        }
    }

    /// Formats the losses since `before` like a log event. It is not one, so that no filter hides it.
    fn report_since(self, before: Self) -> String {
        let mut time = String::new();
        // Writing to a string cannot fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut time));
        let (audit, other) = (self.audit - before.audit, self.other - before.other);
        format!("{time}  WARN ratequeue: log lines were lost audit={audit} other={other}\n")
    }
}

#[derive(Debug, Default)]
pub struct Queue {
    state: Mutex<State>,
    has_lines: Condvar,
    is_idle: Condvar,
    /// The number of queued audit records whose write has returned.
    audit_done: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct State {
    audit: Lines,
    other: Lines,
    lost: Lost,
    /// A line has been queued since the writer last had nothing to do.
    is_busy: bool,
}

#[derive(Debug, Default)]
struct Lines {
    waiting: VecDeque<String>,
    bytes: usize,
    /// The number of lines ever queued.
    count: u64,
}

impl Lines {
    fn pop(&mut self) -> Option<String> {
        self.waiting.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

impl Queue {
    /// Queues a line, or counts it as lost.
    pub fn push(&self, kind: Kind, line: String) {
        let mut state = self.state.lock();
        let (lines, bytes_max) = match kind {
            Kind::Audit => (&mut state.audit, AUDIT_BYTES_MAX),
            Kind::Event => (&mut state.other, EVENT_BYTES_MAX),
            Kind::Message => (&mut state.other, EVENT_BYTES_MAX + MESSAGE_BYTES_RESERVED),
        };
        if lines.bytes >= bytes_max {
            return state.lost.record(kind);
        }
        lines.bytes += line.len();
        lines.count += 1;
        lines.waiting.push_back(line);
        state.is_busy = true;
        self.has_lines.notify_one();
    }

    pub fn lost(&self) -> Lost {
        self.state.lock().lost
    }

    /// Waits until the writes of all audit records queued so far have returned.
    pub async fn audit_written(&self) {
        let queued = self.state.lock().audit.count;
        // Cannot fail, because `self` owns the sender.
        let _ = self.audit_done.subscribe().wait_for(|done| *done >= queued).await;
    }

    /// Blocks until the writer has nothing left to write, or until the timeout.
    pub fn flush(&self, timeout: Duration) {
        self.is_idle.wait_while_for(&mut self.state.lock(), |state| state.is_busy, timeout);
    }

    /// Writes each line with one call, so that processes can share a pipe. Runs forever.
    pub fn drain_into(&self, mut out: impl Write) {
        let (mut reported, mut reported_at) = (Lost::default(), Instant::now());
        loop {
            let (kind, line) = self.next();
            let is_written = write_line(&mut out, &line);
            let (lost, is_empty) = {
                let mut state = self.state.lock();
                if !is_written {
                    state.lost.record(kind);
                }
                (state.lost, state.audit.waiting.is_empty() && state.other.waiting.is_empty())
            };
            if kind == Kind::Audit {
                self.audit_done.send_modify(|done| *done += 1);
            }
            if is_written
                && lost != reported
                && (is_empty || reported_at.elapsed() >= REPORT_INTERVAL)
                && write_line(&mut out, &lost.report_since(reported))
            {
                (reported, reported_at) = (lost, Instant::now());
            }
        }
    }

    /// Blocks until a line is queued, and takes it.
    fn next(&self) -> (Kind, String) {
        let mut state = self.state.lock();
        loop {
            if let Some(line) = state.audit.pop() {
                return (Kind::Audit, line);
            }
            if let Some(line) = state.other.pop() {
                return (Kind::Event, line);
            }
            state.is_busy = false;
            self.is_idle.notify_all();
            self.has_lines.wait(&mut state);
        }
    }
}

/// Writes a whole line, and returns false on failure. It also waits for a non-blocking pipe, since
/// any process that shares the pipe can select that mode.
fn write_line(out: &mut impl Write, line: &str) -> bool {
    let mut rest = line.as_bytes();
    while !rest.is_empty() {
        match out.write(rest).map_err(|error| error.kind()) {
            Err(ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                std::thread::sleep(RETRY_INTERVAL)
            }
            Ok(0) | Err(_) => return false,
            Ok(written) => rest = rest.get(written..).unwrap_or_default(),
        }
    }
    true
}
