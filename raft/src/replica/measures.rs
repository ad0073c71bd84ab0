//! A group's histograms. They are only reported, and never affect decisions.

use crate::caps;
use crate::histogram::{AtomicHistogram, TIMES_US};

/// Bucket bounds for commands per entry.
const COMMANDS: &[u64] = &[1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 2_048];
const _: () = assert!(caps::ENTRY_COMMANDS_MAX == 2_048);

/// A group's histograms on this node.
#[derive(Debug)]
pub(crate) struct Measures {
    /// Latency from submission to outcome of the commands proposed here, in microseconds.
    pub decisions: AtomicHistogram,
    /// Commands per entry proposed here.
    pub entry_commands: AtomicHistogram,
    /// Latency from appending an entry until it is durable, in microseconds.
    pub durable: AtomicHistogram,
}

impl Default for Measures {
    fn default() -> Self {
        Self {
            decisions: AtomicHistogram::new(TIMES_US),
            entry_commands: AtomicHistogram::new(COMMANDS),
            durable: AtomicHistogram::new(TIMES_US),
        }
    }
}
