//! Checkpoint errors, and which of them are fatal.

use ratequeue_codec::CodecError;
use ratequeue_limiter::NotCut;
use ratequeue_storage::{LogError, SlotError, StateError};

use crate::error::Outdated;

/// An error writing a checkpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckpointError {
    /// The group is shutting down.
    #[error("stopped")]
    Stopped,
    /// Another writer is active, or the spare slot is being read.
    #[error("the slots are in use")]
    Busy,
    /// The disk has too little free space.
    #[error("{free} bytes are free, but {needed} may be needed")]
    NoSpace { free: u64, needed: u64 },
    #[error(transparent)]
    Outdated(#[from] Outdated),
    #[error(transparent)]
    NotCut(#[from] NotCut),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Slot(#[from] SlotError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Log(#[from] LogError),
}

impl CheckpointError {
    /// Returns true if the checkpoint can be retried. If writing had begun, the retry is a full
    /// one.
    pub fn is_deferred(&self) -> bool {
        match self {
            Self::Busy | Self::NoSpace { .. } | Self::NotCut(_) => true,
            Self::State(error) => !error.is_final() && !matches!(error, StateError::Refused { .. }),
            Self::Stopped | Self::Outdated(_) | Self::Slot(_) | Self::Codec(_) | Self::Log(_) => {
                false
            }
        }
    }

    /// Returns true if the cause is a full disk.
    pub fn is_disk_full(&self) -> bool {
        match self {
            Self::NoSpace { .. } => true,
            Self::State(error) => error.is_storage_full() && !error.is_final(),
            Self::Stopped
            | Self::Busy
            | Self::Outdated(_)
            | Self::NotCut(_)
            | Self::Slot(_)
            | Self::Codec(_)
            | Self::Log(_) => false,
        }
    }

    /// Returns true if the cause is temporary and no fault.
    pub fn is_expected(&self) -> bool {
        matches!(
            self,
            Self::Busy | Self::State(StateError::Busy(_) | StateError::NoDescriptors { .. })
        ) || self.is_disk_full()
    }
}
