//! The checkpoint store, which spares a restart from replaying the whole log.
//!
//! ```text
//!  group "eu"        slot 0: intact, sequence 7       state/slots/eu.0/
//!                    slot 1: being written            state/slots/eu.1/
//! ```
//!
//! sled holds the records but is not trusted: it silently drops everything after a corrupt byte,
//! and its `flush` is not durable. Therefore:
//!
//! - A group has two slots that are written alternately, so one is always intact.
//! - Each slot has its own database, so corruption of one leaves the other usable. `layout.rs`
//!   describes the shared database of earlier releases, and the migration from it.
//! - A write starts by durably removing the slot's [`Header`], and ends by writing the new one in
//!   the last batch. A slot without a header is invalid, and is cleared before its next use.
//! - The writer counts the records, and rejects a header with another count.
//! - A checkpoint is valid once `flush` *and* an fsync of sled's files have returned. A failed
//!   fsync fails the store. After any other error, such as a full disk, sled rejects everything and
//!   is reopened.
//! - A slot is used only after its record count and digest were verified against its header.
//! - A database that does not open is quarantined, not deleted.

mod database;
mod db;
mod layout;
mod read;
mod slot;
mod store;
mod writer;

pub use self::layout::Layout;
pub use self::slot::{Header, Record, RecordKey, RecordSink, Slot};
pub use self::store::{Opened, SlotSpace, StateOptions, StateStore};
pub use self::writer::SlotWriter;

use std::io;

use ratequeue_codec::CodecError;

/// An error reading a slot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SlotError {
    /// The slot holds no finished checkpoint.
    #[error("the slot holds no finished checkpoint")]
    Empty,
    /// An invalid key.
    #[error("unknown key {0:02x?}")]
    Key(Vec<u8>),
    /// A corrupt value.
    #[error("record {kind}/{id}: {error}")]
    Value {
        /// Kind of the record.
        kind: u8,
        /// Its id.
        id: u64,
        /// The decoding error.
        error: CodecError,
    },
    /// The records do not match the header.
    #[error(
        "the records do not match the header: {records} of {records_expected}, digest \
         {digest:016x} instead of {digest_expected:016x}"
    )]
    Mismatch {
        /// Records found.
        records: u64,
        /// Records written.
        records_expected: u64,
        /// Digest of the records found.
        digest: u64,
        /// Digest of the records written.
        digest_expected: u64,
    },
    /// The sink rejected a record.
    #[error("{0}")]
    Sink(String),
    /// sled failed to read.
    #[error("sled: {0}")]
    Sled(String),
}

/// An error of the checkpoint store.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StateError {
    /// A file operation failed.
    #[error("checkpoint: {what}: {detail}")]
    Io {
        /// The operation.
        what: &'static str,
        /// The kind of the system's error.
        kind: io::ErrorKind,
        /// Its message.
        detail: String,
    },
    /// No file descriptor was available.
    #[error("checkpoint: {what}: {detail}")]
    NoDescriptors {
        /// The operation.
        what: &'static str,
        /// The system's error message.
        detail: String,
    },
    /// sled failed.
    #[error("checkpoint: sled: {0}")]
    Sled(String),
    /// A slot of the shared database cannot even be cleared, although the disk has space.
    #[error("checkpoint: damaged: {detail}")]
    Damaged {
        /// The database's generation, for [`StateStore::move_aside`].
        generation: u64,
        /// The error from sled.
        detail: String,
    },
    /// An fsync failed. Nothing can be written until the process restarts.
    #[error("checkpoint: cannot be written any more, since an fsync failed: {0}")]
    Failed(String),
    /// The record cannot be stored.
    #[error("checkpoint: record {kind}/{id} refused: {detail}")]
    Refused {
        /// Kind of the record.
        kind: u8,
        /// Its id.
        id: u64,
        /// The reason.
        detail: String,
    },
    /// The slot already has a writer.
    #[error("checkpoint: {0} already has a writer")]
    Busy(String),
    /// The store was replaced, reopened or closed during the write.
    #[error("checkpoint: the store was closed or replaced meanwhile")]
    Gone,
    /// The disk has too little free space.
    #[error("checkpoint: only {free} bytes are free")]
    NoSpace {
        /// Free bytes.
        free: u64,
    },
    /// The number of records written differs from the header.
    #[error("checkpoint: {records} records were written, and the header says {expected}")]
    Incomplete {
        /// Records in the slot.
        records: u64,
        /// Records according to the header.
        expected: u64,
    },
}

impl StateError {
    /// Returns true if the disk is full or nearly full.
    pub fn is_storage_full(&self) -> bool {
        let full = matches!(
            self,
            Self::Io { kind: io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, .. }
        );
        full || matches!(self, Self::NoSpace { .. })
    }

    /// Returns true if this process cannot write again. After any other error a slot can be
    /// rewritten in full.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}
