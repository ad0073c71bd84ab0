//! The write-ahead log of one group: votes and entries.
//!
//! ```text
//!  append, vote, truncate, purge                 read
//!            |                                     |
//!   state and queue (memory) ------------> tail of recent entries (memory)
//!            | one batch per sync                  | older
//!     raft-log -----> its flush thread ----> chunk files
//!                       write, fsync, then the callback
//! ```
//!
//! # Guarantees
//! - A callback reports success only after an fsync that covers its record and all earlier ones.
//!   Callbacks run in order.
//! - A change never waits for the disk, and is durable after at most two syncs (`writer.rs`).
//! - The first failed write or fsync fails the log permanently. The content of the disk is then
//!   unknown, so the process must exit and read it again.
//! - Running out of file descriptors is not a failure (`chunk.rs`).
//! - Everything that [`LogStore::open`] returns has been synced.
//! - A torn last record was never acknowledged, and is dropped. Corruption anywhere else is
//!   [`LogError::Damaged`].

mod chunk;
mod durable;
mod fsyncs;
mod mark;
mod memory;
mod open;
mod read;
mod record;
mod salvage;
mod state;
mod store;
mod tail;
mod torn;
mod writer;

pub use self::durable::OnDurable;
pub use self::fsyncs::Fsyncs;
pub use self::read::ReadLimit;
pub use self::record::{Entry, LogId, Vote};
pub use self::salvage::salvage;
pub use self::state::{LogOptions, LogState};
pub use self::store::LogStore;

use std::io;
use std::path::PathBuf;

/// An error of the log.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LogError {
    /// The log is corrupt, or has lost acknowledged entries. The node must not vote.
    #[error(
        "the log in {path} is damaged: {detail}. This node must not vote any more: replace it with `ratequeue cluster replace-node`",
        path = path.display()
    )]
    Damaged {
        /// The log's directory.
        path: PathBuf,
        /// The problem.
        detail: String,
    },
    /// Another process (or another store of this one) has the log open.
    #[error("the log in {path} is in use by another process. Stop that process first", path = path.display())]
    Locked {
        /// The log's directory.
        path: PathBuf,
    },
    /// The log could not be opened.
    #[error("the log in {path} cannot be opened: {detail}", path = path.display())]
    Io {
        /// The log's directory.
        path: PathBuf,
        /// The kind of the system's error.
        kind: io::ErrorKind,
        /// The system's error message.
        detail: String,
    },
    /// The request violates a Raft invariant. The log is unchanged and still usable.
    #[error("refused by the log: {0}")]
    Refused(String),
    /// A write or an fsync failed. The log is unusable, and the process must exit.
    #[error("the log cannot be used any more: {detail}")]
    Failed {
        /// The kind of the first error.
        kind: io::ErrorKind,
        /// Its message.
        detail: String,
    },
    /// The log was closed.
    #[error("the log is closed")]
    Closed,
}

impl LogError {
    /// Returns true if a restart cannot help, because the log is corrupt or locked.
    pub fn needs_operator(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Locked { .. })
    }

    /// Returns true if the log can no longer be trusted, so the process must exit.
    pub fn is_fatal(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Failed { .. })
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        let kind = match &error {
            LogError::Damaged { .. } => io::ErrorKind::InvalidData,
            LogError::Locked { .. } => io::ErrorKind::WouldBlock,
            LogError::Io { kind, .. } | LogError::Failed { kind, .. } => *kind,
            LogError::Refused(_) => io::ErrorKind::InvalidInput,
            LogError::Closed => io::ErrorKind::NotConnected,
        };
        Self::new(kind, error)
    }
}
