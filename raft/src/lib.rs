//! A replicated limiter state: a facade over openraft.
//!
//! # Model
//! A [`Group`] is one node's part in a Raft group: a replicated log, and the limiter `State` that
//! results from applying it. [`Group::submit`] returns a command's outcome once it is committed and
//! applied. Ticks, keepalives, checkpoints, purging and elections run in the background.
//!
//! ```text
//!  submit ──> proposer ──> openraft ──> log (fsync) ──> apply ──> outcome
//!             batches and   replicates,                   ├──> wake attachments, publish events
//!             timestamps    elects                        ├──> next due time ──> tick ──> proposer
//!                                                         └──> checkpoint thread ──> purge
//! ```
//!
//! # Invariants
//! - No outcome is returned before its entry is synced on a majority.
//! - Every command gets exactly one result in bounded time, and the result claims no more than is
//!   known.
//! - Log time never runs faster than real time, and follows no wall clock ([`clock`]). Only the
//!   resets of fixed windows do ([`calendar`]).
//! - Apply waits for the disk only before a key or feature level changes. The state's lock is never
//!   held across an await.
//! - A checkpoint is used completely or not at all, and the log is kept from the older one on.
//! - A group without requests, live leases or due work writes nothing.
//! - A failed fsync or an entry that cannot be applied fails the group ([`Group::health`]).
//!
//! # Out of scope
//! Sockets (see [`Transport`]), HTTP, routing, and the meaning of commands. Only this crate uses
//! openraft, and none of openraft's types is stored or sent.

pub mod calendar;
pub mod caps;

mod backup;
mod checkpoint;
mod consensus;
mod error;
mod failure_streak;
mod format;
#[cfg(fuzzing)]
pub mod fuzz;
mod group;
mod health;
mod histogram;
mod node;
mod peers;
mod propose;
mod replay;
mod replica;
mod salvage;
#[cfg(test)]
mod suite;
mod sync;
mod time_left;
mod timing;
mod transport;

pub use backup::{BackupFrame, BackupReadError, GroupBackup, InitialMembers, RestoreGroupError};
pub use error::{FormError, OpenError, SubmitError, TooLarge};
pub use failure_streak::FailureStreak;
pub use group::{
    Attachment, BackupError, ChangeError, CheckpointStatus, Group, GroupMeasures, GroupOptions,
    GroupStatus, LeaseRead, LevelCeiling, NodeRole, Progress, ShutdownError, VoterChange, Woken,
    tolerated_losses,
};
pub use health::Health;
pub use histogram::{AtomicHistogram, HistogramCounts};
pub use node::{Address, NodeId};
pub use peers::{Calls, Peers};
pub use propose::proposal::Applied;
pub use propose::space::{DiskPressure, DiskStatus};
pub use ratequeue_link::{CallRefused, LinkError, LinkOptions, ProbeError};
pub use replay::{Replay, Replayed, verify_checkpoints};
pub use replica::checkpoint_trigger::{CheckpointPolicy, CheckpointSkipped};
pub use replica::clock;
pub use replica::journal::{
    EntrySource, EventBatch, EventReader, EventsError, JournalEntry, JournalGap,
};
pub use timing::Timing;
pub use transport::{Channel, NoTransport, Responses, Target, Transport, TransportError};
