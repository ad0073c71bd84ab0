//! Statistics of the log's fsyncs.

use std::time::Duration;

use super::LogStore;

/// The fsyncs of a log since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fsyncs {
    /// The number of fsyncs. Each covers all earlier writes.
    pub count: u64,
    /// Their total duration.
    pub time: Duration,
}

impl LogStore {
    /// Returns the fsyncs since the log was opened, or zero once it is closed.
    pub fn fsyncs(&self) -> Fsyncs {
        let writer = self.inner.writer.read();
        let Some(log) = writer.as_ref() else { return Fsyncs::default() };
        let flushes = log.stat().flush_metrics;
        Fsyncs { count: flushes.sync_batch_count, time: Duration::from_micros(flushes.sync_us) }
    }
}
