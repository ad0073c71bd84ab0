//! The frames on an established connection.
//!
//! ```text
//! 0     4        8      9         17         25     33
//! | len | crc32c | kind | session | sequence | call | body (len - 29 bytes)
//! ```
//!
//! Numbers are little endian. `len` and `crc32c` each cover what follows them. `session` is a
//! random number that the receiver chose in the handshake, which excludes frames of other
//! connections. `sequence` counts the frames of each direction from 1. `call` matches a response to
//! its request, and increases with every request.
//!
//! | kind | from | body |
//! |---|---|---|
//! | 1 request | caller | length of the group name (1 byte), group name, payload |
//! | 2 cancel | caller | empty |
//! | 3 response | callee | payload |
//! | 4 rejection | callee | reason, UTF-8 |

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::StreamExt;
use tokio::io::AsyncRead;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec, LengthDelimitedCodecError};

use super::caps;

/// Size of a frame's header, excluding the length field.
pub(crate) const HEADER_BYTES: usize = 29;
const CHECKSUM_BYTES: usize = 4;
const SUMMED_HEADER_BYTES: usize = HEADER_BYTES - CHECKSUM_BYTES;

/// A frame's kind. The discriminant is its wire code, and is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Request = 1,
    Cancel = 2,
    Answer = 3,
    Refusal = 4,
}

impl Kind {
    fn from_code(code: u8) -> Option<Self> {
        [Self::Request, Self::Cancel, Self::Answer, Self::Refusal]
            .into_iter()
            .find(|kind| *kind as u8 == code)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) call: u64,
    pub(crate) body: Bytes,
}

/// An error that ends a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("{0}")]
    Io(io::Error),
    #[error("a frame exceeds {0} bytes")]
    TooLarge(usize),
    #[error("a frame of {0} bytes is too short")]
    TooShort(usize),
    #[error("frame checksum mismatch")]
    Checksum,
    #[error("a frame belongs to another connection")]
    Session,
    #[error("received frame {found}, expected {expected}")]
    Sequence { expected: u64, found: u64 },
    #[error("unknown frame kind {0}")]
    Kind(u8),
    #[error("{0}")]
    Protocol(&'static str),
}

impl FrameError {
    /// Returns true if the peer violated the protocol, as opposed to disconnecting.
    pub(crate) fn is_violation(&self) -> bool {
        !matches!(self, Self::Io(_))
    }
}

pub(crate) type Frames<R> = FramedRead<R, LengthDelimitedCodec>;

/// Splits `source` into length-prefixed frames. Lengths above `bytes_max` fail before allocating.
pub(crate) fn frames<R: AsyncRead>(source: R, bytes_max: usize) -> Frames<R> {
    let codec =
        LengthDelimitedCodec::builder().little_endian().max_frame_length(bytes_max).new_codec();
    FramedRead::with_capacity(source, codec, caps::READ_BUFFER_BYTES)
}

/// Returns true if the error is an oversized frame rather than an I/O error.
pub(crate) fn is_of_codec(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<LengthDelimitedCodecError>())
}

/// Reads frames and validates their headers.
#[derive(Debug)]
pub(crate) struct FrameReader<R> {
    frames: Frames<R>,
    session: u64,
    sequence: u64,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Continues on the handshake's stream. `session` is the number that this side chose.
    pub(crate) fn new(mut frames: Frames<R>, bytes_max: usize, session: u64) -> Self {
        frames.decoder_mut().set_max_frame_length(bytes_max);
        Self { frames, session, sequence: 0 }
    }

    /// Returns the next frame, or `None` if the peer closed the connection cleanly. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        match self.frames.next().await {
            None => Ok(None),
            Some(Ok(bytes)) => self.check(bytes.freeze()).map(Some),
            Some(Err(error)) if is_of_codec(&error) => {
                Err(FrameError::TooLarge(self.frames.decoder().max_frame_length()))
            }
            Some(Err(error)) => Err(FrameError::Io(error)),
        }
    }

    fn check(&mut self, mut bytes: Bytes) -> Result<Frame, FrameError> {
        if bytes.len() < HEADER_BYTES {
            return Err(FrameError::TooShort(bytes.len()));
        }

        let stored = bytes.get_u32_le();
        if crc32c::crc32c(&bytes) != stored && !cfg!(fuzzing) {
            return Err(FrameError::Checksum);
        }

        let kind = bytes.get_u8();
        let session = bytes.get_u64_le();
        let found = bytes.get_u64_le();
        let call = bytes.get_u64_le();
        let expected = self.sequence.saturating_add(1);
        if session != self.session {
            return Err(FrameError::Session);
        }

        if found != expected {
            return Err(FrameError::Sequence { expected, found });
        }

        self.sequence = found;
        let kind = Kind::from_code(kind).ok_or(FrameError::Kind(kind))?;
        Ok(Frame { kind, call, body: bytes })
    }
}

/// The frames of one vectored write. Small payloads are copied next to their headers.
#[derive(Debug)]
pub(crate) struct Batch {
    session: u64,
    sequence: u64,
    chunks: VecDeque<Bytes>,
    tail: BytesMut,
    bytes: usize,
}

impl Batch {
    /// Creates a batch. `session` is the number that the peer chose.
    pub(crate) fn new(session: u64) -> Self {
        Self { session, sequence: 0, chunks: VecDeque::new(), tail: BytesMut::new(), bytes: 0 }
    }

    /// Appends a frame, whose size the caller has checked against [`body_bytes_max`].
    pub(crate) fn push(&mut self, kind: Kind, call: u64, prefix: &[u8], payload: Bytes) {
        self.sequence = self.sequence.saturating_add(1);
        let mut head = [0; SUMMED_HEADER_BYTES];
        let mut rest = &mut head[..];
        rest.put_u8(kind as u8);
        rest.put_u64_le(self.session);
        rest.put_u64_le(self.sequence);

        rest.put_u64_le(call);
        let crc =
            crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(&head), prefix), &payload);
        let len = HEADER_BYTES + prefix.len() + payload.len();
        let copied = payload.len() <= caps::COPY_BYTES_MAX;
        self.bytes += 4 + len;

        self.tail.reserve(4 + HEADER_BYTES + prefix.len() + if copied { payload.len() } else { 0 });
        self.tail.put_u32_le(u32::try_from(len).unwrap_or(u32::MAX));
        self.tail.put_u32_le(crc);
        self.tail.put_slice(&head);
        self.tail.put_slice(prefix);

        if copied {
            self.tail.put_slice(&payload);
        } else {
            self.chunks.push_back(self.tail.split().freeze());
            self.chunks.push_back(payload);
        }
    }

    /// Finishes the batch for writing.
    pub(crate) fn seal(&mut self) {
        if !self.tail.is_empty() {
            self.chunks.push_back(self.tail.split().freeze());
        }
    }
}

impl Buf for Batch {
    fn remaining(&self) -> usize {
        self.bytes
    }

    fn chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |chunk| chunk.as_ref())
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut count = 0;
        for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
            *slice = IoSlice::new(chunk);
            count += 1;
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        self.bytes = self.bytes.saturating_sub(count);
        while let Some(chunk) = self.chunks.front_mut() {
            if count < chunk.len() {
                chunk.advance(count);
                return;
            }
            count -= chunk.len();
            self.chunks.pop_front();
        }
    }
}

/// Returns the largest payload that fits into a frame after `prefix_bytes`.
pub(crate) fn body_bytes_max(frame_bytes_max: usize, prefix_bytes: usize) -> usize {
    frame_bytes_max.saturating_sub(HEADER_BYTES + prefix_bytes)
}

/// Splits a request into group name and payload.
pub(crate) fn split_request(mut body: Bytes) -> Result<(Bytes, Bytes), FrameError> {
    let malformed = FrameError::Protocol("a request has no valid group name");
    let Some(&len) = body.first() else { return Err(malformed) };
    body.advance(1);
    let len = usize::from(len);
    if len == 0 || len > caps::GROUP_NAME_BYTES_MAX || len > body.len() {
        return Err(malformed);
    }
    let group = body.split_to(len);
    if std::str::from_utf8(&group).is_err() {
        return Err(malformed);
    }
    Ok((group, body))
}
