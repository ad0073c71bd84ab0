//! A copy of the group's state, for a backup.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;

use crate::caps;
use crate::consensus::snapshot;
use crate::error::SubmitError;
use crate::format::types::RaftVote;
use crate::group::handle::Group;
use crate::replica::growth::CheckpointSkipped;
use crate::transport;

/// Why there is no copy.
#[derive(Debug, thiserror::Error)]
pub enum NotCopied {
    /// The group could not be asked.
    #[error(transparent)]
    Submit(#[from] SubmitError),
    /// No checkpoint could be made to copy.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointSkipped),
}

impl Group {
    /// A copy of the state, with all that was acknowledged anywhere before this call: the frames
    /// that [`Copied::read`](crate::Copied::read) takes. They are read from the disk as they are
    /// taken, for at most [`caps::SNAPSHOT_SEND`]. A copy that does not end with
    /// [`CopyPiece::End`](crate::CopyPiece::End) is cut.
    ///
    /// # Errors
    /// [`NotCopied`]; it may be tried again, here or on another node.
    pub async fn copy(&self) -> Result<BoxStream<'static, Bytes>, NotCopied> {
        self.read_barrier().await?;
        self.inner.replica.checkpoints.request_patiently().await?;
        let pin = self.inner.slots.pin_newest().ok_or_else(CheckpointSkipped::gone)?;

        let (frames, taken) = mpsc::channel(caps::SNAPSHOT_CHUNKS_WAITING_MAX);
        let group = self.name().to_owned();
        tokio::task::spawn_blocking(move || {
            let read = snapshot::read_pieces(RaftVote::new(0, 0), &pin, &frames);
            drop(pin);
            if let Err(error) = read {
                tracing::warn!(group, %error, "a copy of the state broke off");
            }
        });
        let end = tokio::time::sleep(caps::SNAPSHOT_SEND);
        Ok(transport::frames(taken).take_until(end).boxed())
    }
}
