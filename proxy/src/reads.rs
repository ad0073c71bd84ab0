//! Small reads from a client's socket, which keep the memory of a waiting connection small.
//!
//! hyper doubles its read buffer whenever a read fills it, and keeps the buffer while the request
//! waits. Its own bound cannot be lowered, because that also limits the size of a request head.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, ReadBuf};

/// One byte less than would fill a buffer of 16 KiB.
const READ_BYTES_MAX: usize = (16 << 10) - 1;

pub struct SmallReads<R>(pub R);

impl<R: AsyncRead + Unpin> AsyncRead for SmallReads<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = buffer.remaining().min(READ_BYTES_MAX);
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(length));
        ready!(Pin::new(&mut self.0).poll_read(context, &mut part))?;
        let length = part.filled().len();
        buffer.advance(length);
        Poll::Ready(Ok(()))
    }
}
