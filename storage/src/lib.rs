//! Durable storage: the data directory, the Raft logs and the checkpoints.
//!
//! # Model
//! Each group has a **log** ([`LogStore`]) of votes and entries, which are durable before they are
//! acknowledged. The state is computed from the log in memory, and periodically written as a
//! **checkpoint** ([`StateStore`]) so that restarts are fast and the log can be purged. Losing a
//! checkpoint only costs time. A node that loses part of its log must not vote again.
//!
//! # Invariants
//! 1. Records are reported durable in order, after their fsync, and never after an fsync has failed
//!    (`tests/log_faults.rs`).
//! 2. A log that is corrupt, or shorter than its mark, does not open (`tests/log_corruption.rs`).
//! 3. A checkpoint is used completely or not at all, and any corruption of sled's files is detected
//!    (`tests/state_corruption.rs`).
//! 4. A data directory has one owner for life, and one process at a time (`tests/identity.rs`).
//! 5. Every limit is in [`caps`], and every file name and key in [`keys`].
//!
//! # Out of scope
//! Raft's rules other than ordering, the meaning of records, clocks, async, and recovery policy:
//! the caller decides whether an error means stopping or rebuilding. Only this crate uses raft-log
//! and sled.

pub mod caps;
pub mod keys;

mod copy;
mod descriptors;
mod file;
mod group;
mod identity;
mod log;
mod restored;
mod space;
mod state;

pub use copy::{DataCopy, OnBadSector, is_bad_sector};
pub use descriptors::is_out_of_descriptors;
pub use file::{AtomicFile, write_atomic_with_mode};
pub use group::{GroupName, InvalidGroupName};
pub use identity::{DataDir, FORMAT, FORMAT_MAX, Identity, OpenError};
pub use log::{
    Entry, Fsyncs, LogError, LogId, LogOptions, LogState, LogStore, OnDurable, ReadLimit, Vote,
    salvage,
};
pub use restored::LostDays;
pub use space::{SpaceLimit, SpaceProbe, checkpoint_bytes, free_bytes};
pub use state::{
    Header, Layout, Opened, Record, RecordKey, RecordSink, Slot, SlotError, SlotSpace, SlotWriter,
    StateError, StateOptions, StateStore,
};
