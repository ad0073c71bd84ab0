//! Opens and accepts TCP and TLS streams. No other module depends on which of them is used.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use ratequeue_tls::{PortTls, TlsStream};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;
use tokio_util::either::Either;

use super::handshake::HandshakeError;
use super::host::{HostPort, InvalidHost};
use super::secure::Identity;
use super::{caps, resolve};

pub(crate) type Source = Either<OwnedReadHalf, ReadHalf<TlsStream<TcpStream>>>;
pub(crate) type Sink = Either<OwnedWriteHalf, WriteHalf<TlsStream<TcpStream>>>;

/// A connection before its handshake.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) source: Source,
    pub(crate) sink: Sink,
    pub(crate) identity: Identity,
}

/// Concurrent connection attempts to all of a node's addresses, in order of completion. Each has
/// its own timeout, so an unresponsive address delays no other.
pub(crate) struct Dialing {
    attempts: FuturesUnordered<BoxFuture<'static, Result<Stream, HandshakeError>>>,
}

impl Dialing {
    /// Resolves `places`, which is one or more `host:port` separated by commas, and starts
    /// connecting.
    ///
    /// # Errors
    /// If none of them is valid and resolves.
    pub(crate) async fn to(places: &str, tls: Option<&PortTls>) -> io::Result<Self> {
        let found =
            join_all(places.split(',').take(caps::PEER_ADDRESSES_MAX).map(addresses_of)).await;
        let (mut addresses, mut failed) = (BTreeSet::new(), None);
        for found in found {
            match found {
                Ok(found) => addresses.extend(found),
                Err(error) => failed = Some(error),
            }
        }
        if let (true, Some(error)) = (addresses.is_empty(), failed) {
            return Err(error);
        }
        let attempt = |address| open(address, tls.cloned()).boxed();
        Ok(Self { attempts: addresses.into_iter().map(attempt).collect() })
    }

    /// Returns the next completed attempt, or `None` after the last.
    pub(crate) async fn next(&mut self) -> Option<Result<Stream, HandshakeError>> {
        self.attempts.next().await
    }
}

async fn addresses_of(place: &str) -> io::Result<Vec<SocketAddr>> {
    let HostPort { host, port } =
        place.parse().map_err(|error: InvalidHost| io::Error::other(error.to_string()))?;
    resolve::addresses(&host, port.get()).await
}

/// Opens a stream, with TLS if this node has certificates. During a migration to TLS, falls back to
/// plaintext for peers without it.
async fn open(address: SocketAddr, tls: Option<PortTls>) -> Result<Stream, HandshakeError> {
    let tcp = connect(address).await?;
    let Some(tls) = tls else { return Ok(plain(tcp, Identity::Trusted)) };

    let securing =
        timeout(caps::HANDSHAKE_TIME_MAX, ratequeue_tls::connect(&tls.certificates, tcp));
    match securing.await.map_err(|_| HandshakeError::TimedOut)?.map_err(HandshakeError::from) {
        Ok(stream) => Ok(secured(stream, &tls)),
        Err(HandshakeError::Io(_)) if tls.is_plain_allowed => {
            Ok(plain(connect(address).await?, Identity::Trusted))
        }
        Err(HandshakeError::Io(error)) => Err(HandshakeError::Tls(format!(
            "the peer closed the connection ({error}): was it started without certificates?"
        ))),
        Err(error) => Err(error),
    }
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, "connection timed out");
    let connected =
        timeout(caps::CONNECT_TIME_MAX, TcpStream::connect(address)).await.map_err(late).flatten();
    let tcp =
        connected.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))?;
    prepare(&tcp)?;
    Ok(tcp)
}

/// Sets up an inbound connection. The caller applies the timeout.
pub(crate) async fn accept(
    tcp: TcpStream,
    tls: Option<&PortTls>,
) -> Result<Stream, HandshakeError> {
    prepare(&tcp)?;
    match (ratequeue_tls::speaks_tls(&tcp).await?, tls) {
        (true, Some(tls)) => Ok(secured(ratequeue_tls::accept(&tls.certificates, tcp).await?, tls)),
        (true, None) => Err(HandshakeError::Tls(
            "the peer uses TLS, but this node has no certificates".to_owned(),
        )),
        (false, Some(tls)) if !tls.is_plain_allowed => Ok(plain(tcp, Identity::plain())),
        (false, _) => Ok(plain(tcp, Identity::Trusted)),
    }
}

fn plain(tcp: TcpStream, identity: Identity) -> Stream {
    let (source, sink) = tcp.into_split();
    Stream { source: Either::Left(source), sink: Either::Left(sink), identity }
}

fn secured(stream: TlsStream<TcpStream>, tls: &PortTls) -> Stream {
    let identity = Identity::of(&stream.subjects(), &tls.cluster);
    let (source, sink) = split(stream);
    Stream { source: Either::Right(source), sink: Either::Right(sink), identity }
}

/// Disables Nagle's algorithm and enables dead peer detection.
fn prepare(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    let socket = SockRef::from(tcp);
    let keepalive =
        TcpKeepalive::new().with_time(caps::KEEPALIVE_IDLE).with_interval(caps::KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(caps::UNACKNOWLEDGED_MAX))?;
    Ok(())
}
