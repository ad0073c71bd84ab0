//! Handshakes, by which streams are secured.

use std::io;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::Certificates;
use crate::stream::{TlsStream, Transport};

/// The first byte of every stream that begins with a handshake of TLS (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 0x16;
/// What a client that was refused may have sent meanwhile is read away up to so many bytes ...
const REFUSED_BYTES_MAX: u64 = 16 * 1024;
/// ... and for so long.
const REFUSED_TIME_MAX: Duration = Duration::from_millis(500);

/// Whether the other side begins with TLS. Waits for its first byte, which stays there to be read.
///
/// # Errors
/// When the connection breaks.
pub async fn speaks_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    let read = stream.peek(&mut first).await?;
    Ok(read > 0 && first == [HANDSHAKE])
}

/// Secures an accepted stream. The caller bounds its time.
///
/// # Errors
/// When the other side breaks off, or one refuses the other; [`crate::reason()`] has words for it.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    certificates: &Certificates,
    stream: S,
) -> io::Result<TlsStream<S>> {
    let accepting = TlsAcceptor::from(certificates.server()).accept(Transport(stream));
    match accepting.into_fallible().await {
        Ok(stream) => Ok(TlsStream::new(stream)),
        Err((error, stream)) => {
            let _ = tokio::time::timeout(REFUSED_TIME_MAX, part(stream)).await;
            Err(error)
        }
    }
}

/// Closes a stream so that the other side reads why it was refused: the system would answer what it
/// has sent meanwhile with a reset, and that would be all it sees.
async fn part(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    if stream.shutdown().await.is_ok() {
        let _ = tokio::io::copy(&mut stream.take(REFUSED_BYTES_MAX), &mut tokio::io::sink()).await;
    }
}

/// Secures a stream that was opened to another node. The caller bounds its time.
///
/// # Errors
/// As for [`accept`].
pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    certificates: &Certificates,
    stream: S,
) -> io::Result<TlsStream<S>> {
    let config = certificates.client();
    let config =
        config.ok_or_else(|| io::Error::other("these certificates are for callers only"))?;
    // It is not sent, and names nobody: the certificate is looked at once the stream is there.
    let name = ServerName::try_from("node").map_err(io::Error::other)?;
    TlsConnector::from(config).connect(name, Transport(stream)).await.map(TlsStream::new)
}
