//! TLS handshakes.

use std::io;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::Certificates;
use crate::stream::{TlsStream, Transport};

/// The first byte of a TLS handshake (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 0x16;
/// The bytes that are discarded from a rejected client.
const LINGER_BYTES_MAX: u64 = 16 * 1024;
/// The time spent discarding them.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits for the first byte and returns true if it starts a TLS handshake. The byte is not
/// consumed.
///
/// # Errors
/// If the connection fails.
pub async fn speaks_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    let read = stream.peek(&mut first).await?;
    Ok(read > 0 && first == [HANDSHAKE])
}

/// Performs the server handshake. The caller applies the timeout.
///
/// # Errors
/// If the client disconnects or either side rejects the other. [`crate::reason()`] describes the
/// error.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    certificates: &Certificates,
    stream: S,
) -> io::Result<TlsStream<S>> {
    let accepting = TlsAcceptor::from(certificates.server()).accept(Transport(stream));
    match accepting.into_fallible().await {
        Ok(stream) => Ok(TlsStream::new(stream)),
        Err((error, stream)) => {
            let _ = tokio::time::timeout(LINGER_TIMEOUT, linger(stream)).await;
            Err(error)
        }
    }
}

/// Closes a stream so that the client receives the alert. Closing with unread data would send a TCP
/// reset instead.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    if stream.shutdown().await.is_ok() {
        let _ = tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await;
    }
}

/// Performs the client handshake with a peer. The caller applies the timeout.
///
/// # Errors
/// As for [`accept`].
pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    certificates: &Certificates,
    stream: S,
) -> io::Result<TlsStream<S>> {
    let config = certificates.client();
    let config = config
        .ok_or_else(|| io::Error::other("these certificates cannot be used to connect to peers"))?;
    // A placeholder that is neither sent nor verified. The caller checks the subject.
    let name = ServerName::try_from("node").map_err(io::Error::other)?;
    TlsConnector::from(config).connect(name, Transport(stream)).await.map(TlsStream::new)
}
