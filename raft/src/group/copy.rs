//! Streams a group's state for a backup.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;

use crate::caps;
use crate::consensus::snapshot;
use crate::error::SubmitError;
use crate::format::types::RaftVote;
use crate::group::handle::Group;
use crate::replica::checkpoint_trigger::CheckpointSkipped;
use crate::transport;

/// An error starting a backup of a group.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The read barrier failed.
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// No checkpoint could be written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointSkipped),
}

impl Group {
    /// Streams a state that includes everything acknowledged before this call, as frames for
    /// [`GroupBackup::read`](crate::GroupBackup::read). Frames are read from disk on demand, for at most
    /// [`caps::SNAPSHOT_SEND`]. A stream without [`BackupFrame::End`](crate::BackupFrame::End) is
    /// truncated.
    ///
    /// # Errors
    /// [`BackupError`]. The call may be retried on any node.
    pub async fn copy(&self) -> Result<BoxStream<'static, Bytes>, BackupError> {
        self.read_barrier().await?;
        let made = self.inner.replica.checkpoints.request_with_retries().await?;
        // If that checkpoint has failed a read since, the newest usable one is too old.
        let pin = self.inner.slots.pin_newest();
        let pin = pin.filter(|pin| pin.checkpoint.header.applied >= made.applied);
        let pin = pin.ok_or_else(CheckpointSkipped::unreadable)?;

        let (frames, taken) = mpsc::channel(caps::SNAPSHOT_CHUNKS_WAITING_MAX);
        let group = self.name().to_owned();
        tokio::task::spawn_blocking(move || {
            let read = snapshot::read_frames(RaftVote::new(0, 0), &pin, &frames);
            drop(pin);
            if let Err(error) = read {
                tracing::warn!(group, %error, "backup stream aborted");
            }
        });
        let end = tokio::time::sleep(caps::SNAPSHOT_SEND);
        Ok(transport::frames(taken).take_until(end).boxed())
    }
}
