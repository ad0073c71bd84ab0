//! Accepts connections within limits and shuts down gracefully.
//!
//! At the connection limit, a new connection evicts the one that has been idle longest; a TLS
//! handshake counts as idle. If all are busy, it becomes a short-lived surplus connection that
//! serves only health checks and 429.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ratequeue_link::{ListenAddress, ListenError, Listeners};
use ratequeue_storage::is_out_of_descriptors;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::idle::Connection;
use super::limits::ConnectionPermit;
use super::server::{Server, Session};
use super::tls::Accepted;
use super::{HEAD_TIMEOUT, admission, http1, http2};

/// The time allowed for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed for requests to finish during shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The lifetime of a surplus connection.
const SURPLUS_TIME: Duration = Duration::from_secs(2);
/// Idle time of a connection before the first TCP keep-alive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Time between two probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Unanswered probes after which the connection is closed.
const KEEPALIVE_RETRIES: u32 = 3;
/// The TCP user timeout: how long sent data may stay unacknowledged.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(60);

/// Binds the HTTP address.
pub async fn bind(address: &ListenAddress) -> Result<Listeners, BindError> {
    let bound = address.bind().await;
    bound.map_err(|error| {
        let is_in_use = error.source.kind() == io::ErrorKind::AddrInUse;
        if is_in_use { BindError::InUse(address.clone()) } else { BindError::Listen(error) }
    })
}

/// A failure to bind the HTTP address.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process listens there.
    #[error("{0} is in use by another process. Stop it or choose another address with --http")]
    InUse(ListenAddress),
    /// Any other cause.
    #[error(transparent)]
    Listen(ListenError),
}

impl Server {
    /// Stops accepting connections. Open ones close after their current request.
    pub fn close(&self) {
        self.closing.send_replace(true);
    }

    /// Serves until [`Self::close`], then waits for requests in flight.
    pub async fn run(self: Arc<Self>, listeners: Listeners) {
        let mut closing = self.closing.subscribe();
        let mut is_accepting = true;
        let certificates = self.tls.as_ref().map(|tls| Arc::clone(&tls.certificates));
        let _following = certificates.map(|certificates| {
            AbortOnDropHandle::new(tokio::spawn(async move { certificates.follow().await }))
        });

        loop {
            let accepted = tokio::select! {
                accepted = self.accept(&listeners) => accepted,
                _ = closing.wait_for(|closing| *closing) => break,
            };
            match accepted {
                Ok((stream, permit)) => {
                    is_accepting = true;
                    let closing = closing.clone();
                    let server = Arc::clone(&self);
                    tokio::spawn(async move { server.serve(stream, permit, closing).await });
                }
                Err(error) => {
                    if std::mem::take(&mut is_accepting) {
                        tracing::warn!(%error, "cannot accept connections; retrying every 50 ms");
                    }
                    if is_out_of_descriptors(&error) {
                        self.limiter.shrink().await;
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }

        drop((listeners, closing));
        // Every connection holds a receiver until it ends.
        if tokio::time::timeout(STOP_TIMEOUT, self.closing.closed()).await.is_err() {
            tracing::warn!("some requests did not finish before the shutdown deadline");
        }
    }

    async fn accept(&self, listeners: &Listeners) -> io::Result<(TcpStream, ConnectionPermit)> {
        let (stream, _) = listeners.accept().await?;
        Ok((stream, self.limiter.permit().await))
    }

    /// Serves one connection until it ends.
    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        permit: ConnectionPermit,
        closing: watch::Receiver<bool>,
    ) {
        let is_surplus = matches!(permit, ConnectionPermit::Surplus(_));
        let served = self.serve_requests(stream, is_surplus, closing);
        if is_surplus {
            let _ = tokio::time::timeout(SURPLUS_TIME, served).await;
        } else {
            served.await;
        }
    }

    async fn serve_requests(
        self: Arc<Self>,
        mut stream: TcpStream,
        is_surplus: bool,
        mut closing: watch::Receiver<bool>,
    ) {
        let connection = Connection::new(&self.limiter.idle);
        let _never_idle = is_surplus.then(|| connection.begin_request());
        let from = stream.peer_addr().ok();
        let (mut waited, mut has_skipped) = (None, false);
        if let Some(service) = self.throttled_service().filter(|_| !is_surplus) {
            let admitted = admission::wait(&mut stream, service);
            let result = tokio::select! {
                result = Box::pin(tokio::time::timeout(HEAD_TIMEOUT, admitted)) => result,
                () = connection.evicted() => return,
                _ = closing.wait_for(|closing| *closing) => return,
            };
            let Ok(Ok(has_waited)) = result else { return };
            (waited, has_skipped) = (has_waited, has_waited.is_none());
        }
        // This fails if the client has already disconnected.
        if let Err(error) = prepare(&stream) {
            tracing::debug!(%error, "cannot set socket options");
        }
        let secured = tokio::select! {
            biased;
            // Boxed, so that the handshake state does not take memory for the life of the
            // connection.
            secured = Box::pin(self.secure(stream)) => secured,
            () = connection.evicted() => None,
            _ = closing.wait_for(|closing| *closing) => None,
        };
        let Some(secured) = secured else { return };
        let is_http2 = tokio::select! {
            is_http2 = tokio::time::timeout(HEAD_TIMEOUT, secured.speaks_http2()) => is_http2,
            () = connection.evicted() => return,
            _ = closing.wait_for(|closing| *closing) => return,
        };
        // The client sent nothing in time, or disconnected.
        let Ok(Ok(is_http2)) = is_http2 else { return };

        let Accepted { stream, client, needs_tls } = secured;
        let session = Session {
            has_skipped: has_skipped && self.tls.is_none(),
            server: self,
            connection: Arc::clone(&connection),
            from,
            client,
            needs_tls,
            is_surplus,
            waited,
            is_first: true.into(),
        };
        let shutdown = async {
            tokio::select! {
                () = connection.evicted() => {}
                _ = closing.wait_for(|closing| *closing) => {}
            }
        };
        if is_http2 {
            Box::pin(http2::serve(stream, session, shutdown)).await;
        } else {
            http1::serve(stream, session, shutdown).await;
        }
    }

    /// Performs the TLS handshake if the port has certificates. Failures are the client's concern
    /// and are logged only at debug level.
    async fn secure(&self, stream: TcpStream) -> Option<Accepted> {
        let securing = Accepted::accept(stream, self.tls.as_ref());
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, securing).await {
            Ok(Ok(secured)) => Some(secured),
            Ok(Err(error)) => {
                let why = ratequeue_tls::reason(&error).unwrap_or_else(|| error.to_string());
                tracing::debug!(why, "TLS handshake failed");
                None
            }
            Err(_late) => None,
        }
    }
}

/// Sets the socket options, including those that detect a vanished client.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_RETRIES))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
    Ok(())
}
