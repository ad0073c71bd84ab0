//! Write timeouts for a TCP stream. Without them, a client that never reads could hold a connection
//! and its buffers forever.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// How long a write may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a whole response may take, counted from its first blocked write.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// The delay between peeks at an incomplete prefix.
const PEEK_DELAY: Duration = Duration::from_millis(10);

/// A TCP stream whose writes fail with [`io::ErrorKind::TimedOut`] when they stall.
#[derive(Debug)]
pub struct TimeoutStream {
    stream: TcpStream,
    /// Set from the first blocked write until the next flush.
    stall: Option<Stall>,
}

#[derive(Debug)]
struct Stall {
    end: Instant,
    timer: Pin<Box<Sleep>>,
}

impl Stall {
    fn new() -> Self {
        Self { end: Instant::now() + RESPONSE_TIMEOUT, timer: Box::pin(sleep(STALL_TIMEOUT)) }
    }
}

impl TimeoutStream {
    pub fn new(stream: TcpStream) -> Self {
        Self { stream, stall: None }
    }

    /// Returns true if the client's data starts with `text`, without consuming it.
    pub async fn begins_with(&self, text: [u8; 4]) -> io::Result<bool> {
        let mut first = [0; 4];
        loop {
            let read = self.stream.peek(&mut first).await?;
            if read == 0 || first.get(..read) != text.get(..read) {
                return Ok(false);
            }
            if read == text.len() {
                return Ok(true);
            }
            // Peeked data keeps the socket readable, so nothing signals that more has arrived.
            sleep(PEEK_DELAY).await;
        }
    }

    /// Applies the timeouts to the result of a write.
    fn bound(
        &mut self,
        written: Poll<io::Result<usize>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            if let Some(stall) = &mut self.stall {
                stall.timer.as_mut().reset(stall.end.min(Instant::now() + STALL_TIMEOUT));
            }
            return written;
        }
        let stall = self.stall.get_or_insert_with(Stall::new);
        stall.timer.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsRef<TcpStream> for TimeoutStream {
    fn as_ref(&self) -> &TcpStream {
        &self.stream
    }
}

impl AsyncRead for TimeoutStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TimeoutStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(cx, bytes);
        this.bound(written, cx)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(cx, slices);
        this.bound(written, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// A flush ends a response, so the next one starts with fresh timeouts.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.stall = None;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
