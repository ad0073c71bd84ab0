//! Statistics of the log's fsyncs.

use std::time::{Duration, Instant};

/// The fsyncs of a log since it was opened. The time of each includes the write that it covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fsyncs {
    /// The number of completed fsyncs. Each covers all earlier writes.
    pub count: u64,
    /// Their total duration.
    pub time: Duration,
    /// The durations of the last two, newest first.
    latest: [Duration; 2],
    /// The start of the fsync that has not returned yet.
    pub(super) pending_since: Option<Instant>,
}

impl Fsyncs {
    /// Returns the age of the fsync that has not returned yet, or zero.
    pub fn pending(&self) -> Duration {
        self.pending_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Estimates how long the next fsync takes. A single stall that has ended does not count.
    pub fn expected(&self) -> Duration {
        self.usual().max(self.pending())
    }

    /// Returns the shorter of the last two completed fsyncs.
    pub fn usual(&self) -> Duration {
        let [last, before] = self.latest;
        last.min(before)
    }

    pub(super) fn record_completion(&mut self) {
        let (took, [last, _]) = (self.pending(), self.latest);
        *self = Self {
            count: self.count.saturating_add(1),
            time: self.time.saturating_add(took),
            latest: [took, last],
            pending_since: None,
        };
    }
}
