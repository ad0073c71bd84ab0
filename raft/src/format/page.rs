//! Checkpoint pages, which a node with a corrupt state fetches from other nodes.

use bytes::Bytes;
use ratequeue_storage::{Record, RecordKey};

/// A request for a checkpoint page.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PageRequest {
    /// The checkpoint's sequence number, or 0 for any that is recent enough.
    pub sequence: u64,
    /// The log index that the checkpoint must include.
    pub reach: u64,
    /// The last record received, or `None` for the first page.
    pub after: Option<RecordKey>,
}

/// A page of a checkpoint.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub sequence: u64,
    /// The checkpoint's header, encoded as in a snapshot.
    pub header: Bytes,
    /// Empty after the last record.
    pub records: Vec<Record>,
}
