//! Errors of snapshot and checkpoint transfers.

use ratequeue_codec::CodecError;
use ratequeue_storage::{LogId, SlotError};
use tokio::task::JoinError;

use crate::caps;
use crate::checkpoint::error::CheckpointError;
use crate::format::bytes::WireError;
use crate::format::membership::BadMembership;
use crate::transport::TransportError;

/// An error transferring a snapshot or a checkpoint page. The receiver keeps nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Slot(#[from] SlotError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Membership(#[from] BadMembership),
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Request(#[from] std::io::Error),
    /// The reading or writing task panicked, or the runtime is shutting down.
    #[error("the task has failed: {0}")]
    Task(#[from] JoinError),
    /// openraft rejected the snapshot.
    #[error("{0}")]
    NotInstalled(String),
    /// The other node rejected the request.
    #[error("{0}")]
    Refused(String),
    #[error("only a stored snapshot can be sent")]
    NotStored,
    #[error("no response")]
    NoAnswer,
    #[error("unexpected response type")]
    OtherAnswer,
    #[error("no progress for {:?}", caps::SNAPSHOT_STUCK)]
    Stuck,
    #[error("the stream has ended")]
    Ended,
    #[error("the snapshot belongs to group {0}")]
    OtherGroup(String),
    #[error("the snapshot is truncated")]
    Cut,
    #[error("the snapshot has no header frame")]
    NoBeginning,
    #[error("chunk {0} of the snapshot is missing")]
    NoChunk(u64),
    #[error("a checkpoint is being written")]
    BeingMade,
    #[error("checkpoint {0} is gone")]
    Gone(u64),
    #[error("its checkpoint ends at {applied:?}, before the log begins at {purged}")]
    TooShort { applied: Option<LogId>, purged: LogId },
}
