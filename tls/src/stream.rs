//! A stream that is secured, at little cost for short messages.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use rustls::CommonState;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::Subject;
use crate::certificates::ends;

/// TLS over `S`: a TCP stream, or something around one that keeps back nothing of what it reads.
#[derive(Debug)]
pub struct TlsStream<S>(Box<tokio_rustls::TlsStream<Transport<S>>>);

impl<S> TlsStream<S> {
    pub(crate) fn new(stream: impl Into<tokio_rustls::TlsStream<Transport<S>>>) -> Self {
        Self(Box::new(stream.into()))
    }

    /// Whom the certificate of the other side names; nothing when it has shown none, or one without
    /// a name of ours. It was signed by the authority that was asked for.
    pub fn subject(&self) -> Option<Subject> {
        Subject::of(self.session().peer_certificates()?.first()?)
    }

    /// When the certificate of the other side ends. A stream may outlast it, and so may a session
    /// that is resumed: there the certificate is not looked at again.
    pub fn ends(&self) -> Option<SystemTime> {
        ends(self.session().peer_certificates()?).map(SystemTime::from)
    }

    /// The protocol that both sides have agreed on in the handshake, if they have.
    pub fn protocol(&self) -> Option<&[u8]> {
        self.session().alpn_protocol()
    }

    pub(crate) fn session(&self) -> &CommonState {
        self.0.get_ref().1
    }
}

impl<S: AsyncRead + AsyncWrite + AsRef<TcpStream> + Unpin> AsyncRead for TlsStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Readers ask whenever their task wakes, and TLS takes long to find that nothing has come.
        let (Transport(transport), session) = self.0.get_ref();
        if session.wants_read() {
            ready!(transport.as_ref().poll_read_ready(cx))?;
        }

        // One record. The library's own read looks for a second, and keeps an error that it meets
        // there for the next read, for which the socket may never become ready.
        let record = ready!(Pin::new(&mut self.0).poll_fill_buf(cx))?;
        let taken = record.get(..buffer.remaining()).unwrap_or(record);
        let count = taken.len();
        buffer.put_slice(taken);
        Pin::new(&mut self.0).consume(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// What carries the records. TLS always writes a list of them, mostly of one: that one goes by
/// `send`, which costs the kernel less than `writev`.
#[derive(Debug)]
pub(crate) struct Transport<S>(pub(crate) S);

impl<S: AsyncRead + Unpin> AsyncRead for Transport<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Transport<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        records: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match records {
            [record] => self.poll_write(cx, record),
            _ => Pin::new(&mut self.0).poll_write_vectored(cx, records),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
