//! Streams a leader's checkpoint to a follower that is too far behind for the log.
//!
//! ```text
//!  leader: newest slot --> begin | chunk 0 | chunk 1 | ... | end --> follower: spare slot
//!                                                                      |
//!                          verify, write the header, switch the state <+
//! ```
//! The follower keeps its state and newest slot until the last step, and the leader's slot is
//! pinned. Frames and records have checksums, and the record count and digest are verified at the
//! end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Instant;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use ratequeue_codec::{self as codec, schema};
use ratequeue_limiter::State;
use ratequeue_storage::{GroupName, Header, LogId, Record, RecordSink, SlotError};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::caps;
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::slots::incoming::{Incoming, Received};
use crate::checkpoint::slots::{Pin, SlotWriteGuard, Slots};
use crate::consensus::error::SnapshotError;
use crate::format::types::RaftVote;
use crate::format::wire::{Response, SnapshotFrame};
use crate::transport::{self, Channel, Target, Transport};

/// A snapshot to send or to install.
pub(crate) enum SnapshotData {
    /// A pinned local slot.
    Stored(Pin),
    /// A snapshot received into the spare slot.
    Received(Box<Received>),
}

/// The header of a snapshot.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SnapshotHeader {
    group: String,
    applied: Option<LogId>,
    membership: Vec<u8>,
    records: u64,
    digest: u64,
}

impl SnapshotData {
    /// Makes the snapshot the newest checkpoint of `into`. Blocks. No other checkpoint is written
    /// until the returned guard is dropped.
    pub fn install(
        self,
        into: &Arc<Slots>,
    ) -> Result<(Header, State, SlotWriteGuard), CheckpointError> {
        match self {
            Self::Received(received) => received.commit(),
            Self::Stored(Pin { ref slots, ref checkpoint }) => {
                let mut copy = Copy { incoming: into.receive()?, failed: None };
                let read = slots.store().read_slot(slots.group(), checkpoint.slot, &mut copy);
                match copy.failed {
                    Some(error) => Err(error),
                    None => copy.incoming.finish(&read?)?.commit(),
                }
            }
        }
    }
}

/// Copies a slot of one store into the spare slot of another.
struct Copy {
    incoming: Incoming,
    failed: Option<CheckpointError>,
}

impl RecordSink for Copy {
    fn record(&mut self, kind: u8, id: u64, value: &[u8]) -> Result<(), SlotError> {
        self.incoming.record(kind, id, value).map_err(|error| {
            let text = error.to_string();
            self.failed = Some(error);
            SlotError::Sink(text)
        })
    }

    fn digest(&mut self) -> u64 {
        self.incoming.digest()
    }
}

/// Encodes a checkpoint's header for another node.
pub(crate) fn encode_header(group: &GroupName, header: &Header) -> Result<Bytes, SnapshotError> {
    let Header { applied, membership, records, digest, sequence: _, received: _ } = header.clone();
    let header = SnapshotHeader { group: group.to_string(), applied, membership, records, digest };
    Ok(codec::encode(schema::SNAPSHOT, &header)?.into())
}

/// Decodes another node's header, and checks that it belongs to this group.
pub(crate) fn decode_header(group: &GroupName, header: &[u8]) -> Result<Header, SnapshotError> {
    let header: SnapshotHeader = codec::decode(schema::SNAPSHOT, header)?;
    if header.group != group.as_str() {
        return Err(SnapshotError::OtherGroup(header.group));
    }
    let SnapshotHeader { group: _, applied, membership, records, digest } = header;
    Ok(Header { applied, membership, records, digest, sequence: 0, received: true })
}

/// Sends a stored snapshot and returns the response. `on_progress` gets the number of frames sent,
/// about once a second.
pub(crate) async fn send(
    vote: RaftVote,
    data: SnapshotData,
    target: &Target,
    transport: &dyn Transport,
    on_progress: impl Fn(u64),
) -> Result<Response, SnapshotError> {
    let SnapshotData::Stored(pin) = data else {
        return Err(SnapshotError::NotStored);
    };

    let (frames, taken) = mpsc::channel(caps::SNAPSHOT_CHUNKS_WAITING_MAX);
    let sent = Arc::new(SendProgress::default());

    // The reader needs its own pin, because it keeps running if this future is dropped.
    let pin = Arc::new(pin);
    let read = Arc::clone(&pin);
    // Ends when all frames are sent or the transport drops the receiver.
    let reading = tokio::task::spawn_blocking(move || read_frames(vote, &read, &frames));
    let opening = transport.stream(target, Channel::Bulk, sent.counted(transport::frames(taken)));
    let mut responses = opening.await?;

    let answer = tokio::select! {
        answer = responses.next() => match answer {
            Some(Ok(frame)) => Response::decode(frame).map_err(SnapshotError::from),
            Some(Err(error)) => Err(error.into()),
            None => Err(SnapshotError::NoAnswer),
        },
        () = sent.stuck(on_progress) => Err(SnapshotError::Stuck),
    };

    drop(responses);
    match reading.await {
        // If both sides failed, the local error is the more informative, unless it only reports
        // that the transport stopped taking frames.
        Ok(Err(why)) if answer.is_err() && !matches!(why, SnapshotError::Ended) => Err(why),
        _ => answer,
    }
}

/// Counts the snapshot frames that the transport has taken.
#[derive(Debug, Default)]
struct SendProgress {
    frames: AtomicU64,
    all: AtomicBool,
}

impl SendProgress {
    /// Wraps a stream to count its frames.
    fn counted(self: &Arc<Self>, frames: BoxStream<'static, Bytes>) -> BoxStream<'static, Bytes> {
        let (each, end) = (Arc::clone(self), Arc::clone(self));
        let counted = frames.inspect(move |_| _ = each.frames.fetch_add(1, Ordering::Relaxed));
        let ended = futures::stream::poll_fn(move |_| {
            end.all.store(true, Ordering::Relaxed);
            Poll::Ready(None)
        });
        counted.chain(ended).boxed()
    }

    /// Resolves when no frame was taken for too long, as with a hung peer. Never resolves after the
    /// last frame, because installing takes time.
    async fn stuck(&self, on_progress: impl Fn(u64)) {
        let (mut seen, mut since) = (0, Instant::now());
        loop {
            tokio::time::sleep(caps::SNAPSHOT_STUCK / 10).await;
            let taken = self.frames.load(Ordering::Relaxed);
            on_progress(taken);
            if taken != seen || self.all.load(Ordering::Relaxed) {
                (seen, since) = (taken, Instant::now());
            }
            if since.elapsed() >= caps::SNAPSHOT_STUCK {
                return;
            }
        }
    }
}

/// Reads a checkpoint into `frames` until it ends or the receiver is dropped. Blocks.
pub(crate) fn read_frames(
    vote: RaftVote,
    Pin { slots, checkpoint }: &Pin,
    frames: &mpsc::Sender<Bytes>,
) -> Result<(), SnapshotError> {
    let send = |piece: &SnapshotFrame| {
        frames.blocking_send(piece.encode()).map_err(|_gone| SnapshotError::Ended)
    };

    let header = encode_header(slots.group(), &checkpoint.header)?;
    send(&SnapshotFrame::Begin { vote, header })?;
    let mut chunks = 0_u64;

    for page in slots.pages(checkpoint) {
        let records = page?;
        for records in chunked(records) {
            send(&SnapshotFrame::Chunk { number: chunks, records })?;
            chunks = chunks.saturating_add(1);
        }
    }

    send(&SnapshotFrame::End { chunks })
}

/// Splits records into chunks that fit into a frame, in order.
pub(crate) fn chunked(records: Vec<Record>) -> Vec<Vec<Record>> {
    let (mut chunks, mut bytes) = (Vec::new(), usize::MAX);
    for record in records {
        bytes = bytes.saturating_add(record.value.len());
        if bytes > caps::SNAPSHOT_CHUNK_BYTES_MAX {
            bytes = record.value.len();
            chunks.push(Vec::new());
        }
        if let Some(chunk) = chunks.last_mut() {
            chunk.push(record);
        }
    }
    chunks
}

/// A complete snapshot, and the vote of the leader that sent it.
pub(crate) struct Arrived {
    pub vote: RaftVote,
    pub header: Header,
    pub received: Received,
}

/// Receives a snapshot into the spare slot.
pub(crate) async fn receive(
    slots: Arc<Slots>,
    mut frames: BoxStream<'static, Bytes>,
) -> Result<Arrived, SnapshotError> {
    let (pieces, taken) = mpsc::channel(caps::SNAPSHOT_CHUNKS_WAITING_MAX);
    let writing = tokio::task::spawn_blocking(move || write_frames(&slots, taken));

    // A crashed sender does not end its stream, and the open slot would block checkpoints and the
    // next leader's snapshot.
    while let Ok(Some(frame)) = tokio::time::timeout(caps::SNAPSHOT_STUCK, frames.next()).await {
        // The writer has failed, and returns its error below.
        if pieces.send(frame).await.is_err() {
            break;
        }
    }
    drop(pieces);
    writing.await?
}

fn write_frames(
    slots: &Arc<Slots>,
    mut frames: mpsc::Receiver<Bytes>,
) -> Result<Arrived, SnapshotError> {
    let mut next = || {
        let frame = frames.blocking_recv().ok_or(SnapshotError::Cut)?;
        SnapshotFrame::decode(frame).map_err(SnapshotError::from)
    };

    let SnapshotFrame::Begin { vote, header } = next()? else {
        return Err(SnapshotError::NoBeginning);
    };

    let promised = decode_header(slots.group(), &header)?;
    let mut incoming = slots.receive()?;
    let mut expected = 0_u64;

    loop {
        match next()? {
            SnapshotFrame::Chunk { number, records } if number == expected => {
                expected = expected.saturating_add(1);
                for record in records {
                    incoming.record(record.kind, record.id, &record.value)?;
                }
            }
            SnapshotFrame::End { chunks } if chunks == expected => break,
            SnapshotFrame::Begin { .. }
            | SnapshotFrame::Chunk { .. }
            | SnapshotFrame::End { .. } => {
                return Err(SnapshotError::NoChunk(expected));
            }
        }
    }

    let received = incoming.finish(&promised)?;
    Ok(Arrived { vote, header: promised, received })
}
