//! A TLS stream tuned for short messages.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use rustls::CommonState;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::Subject;
use crate::expiry::ends;

/// TLS over `S`, which must be a TCP stream or a wrapper that does not buffer reads.
#[derive(Debug)]
pub struct TlsStream<S>(Box<tokio_rustls::TlsStream<Transport<S>>>);

impl<S> TlsStream<S> {
    pub(crate) fn new(stream: impl Into<tokio_rustls::TlsStream<Transport<S>>>) -> Self {
        Self(Box::new(stream.into()))
    }

    /// Returns the subjects of the peer's verified certificate, if it has one.
    pub fn subjects(&self) -> Vec<Subject> {
        let leaf = self.session().peer_certificates().and_then(<[_]>::first);
        leaf.map(Subject::all).unwrap_or_default()
    }

    /// Returns the expiry of the peer's certificate. Connections and resumed sessions can outlive
    /// it, because the certificate is not verified again.
    pub fn ends(&self) -> Option<SystemTime> {
        ends(self.session().peer_certificates()?).map(SystemTime::from)
    }

    /// Returns the protocol negotiated by ALPN.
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
        // Readers poll on every wake-up, and checking the socket is much cheaper than asking TLS.
        let (Transport(transport), session) = self.0.get_ref();
        if session.wants_read() {
            ready!(transport.as_ref().poll_read_ready(cx))?;
        }

        // Read one record. tokio-rustls would try a second one and defer any error to the next
        // read, for which the socket may never become ready.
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

/// The transport of TLS records. rustls always writes vectored, usually a single record, for which
/// `send` is cheaper than `writev`.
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
