//! Standard error of a server, which only one dedicated thread waits for.
//!
//! A write can block forever, as on a hung disk or a pipe that is not read. All other threads
//! therefore put their lines into a bounded [`queue`]. The non-blocking writer of tracing-appender
//! would not do: it has one bound for all lines, and cannot report that a line was written.

mod queue;
#[cfg(test)]
mod tests;

use std::io::{self, Write};
use std::sync::OnceLock;
use std::time::Duration;

use queue::Queue;
pub use queue::{Kind, Lost};

/// The name of the tracing events that are of [`Kind::Audit`].
pub const AUDIT_EVENT: &str = "audited change";

/// The longest wait for queued lines to be written.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Empty in commands that write to standard error directly.
static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Starts the thread that writes to standard error. Call it at most once.
pub fn start() -> io::Result<()> {
    let thread = std::thread::Builder::new().name("stderr".to_owned());
    thread.spawn(|| QUEUE.get_or_init(Queue::default).drain_into(io::stderr()))?;
    QUEUE.get_or_init(Queue::default);
    Ok(())
}

/// Writes a line, which must include its line break. Never blocks after [`start`].
pub fn write(kind: Kind, line: String) {
    match QUEUE.get() {
        Some(queue) => queue.push(kind, line),
        // There is no other place to report a failure.
        None => drop(io::stderr().write_all(line.as_bytes())),
    }
}

/// Writes a message that is not a log event. Use it in place of `eprintln!` in a server.
pub fn print(message: &str) {
    write(Kind::Message, format!("{message}\n"));
}

/// Waits until the audit records queued so far are written, for at most [`WRITE_TIMEOUT`].
pub async fn audit_written() {
    if let Some(queue) = QUEUE.get() {
        // The records stay queued after a timeout.
        let _ = tokio::time::timeout(WRITE_TIMEOUT, queue.audit_written()).await;
    }
}

/// Blocks until the queue is empty, for at most [`WRITE_TIMEOUT`].
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(WRITE_TIMEOUT);
    }
}

/// Returns the number of lines lost since the process started.
pub fn lost() -> Lost {
    QUEUE.get().map(Queue::lost).unwrap_or_default()
}
