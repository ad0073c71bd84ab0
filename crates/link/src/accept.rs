//! Accepts connections, runs their handshakes within bounds, and serves them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::caps;
use super::handshake::{Connection, HandshakeError, server_handshake};
use super::listen::Listeners;
use super::shared::Shared;
use super::{serve, stream};

/// Accepts connections until the link shuts down.
pub(crate) async fn run(shared: Arc<Shared>, listeners: Listeners) {
    let pending = Arc::new(PendingHandshakes::default());
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.stop.cancelled() => return,
            accepted = listeners.accept() => accepted,
        };
        match accepted {
            Ok((tcp, from)) => {
                let permit = pending.enter();
                shared.spawn(connection(Arc::clone(&shared), tcp, from, permit));
            }
            Err(error) => {
                shared.warn(&format_args!("cannot accept a connection: {error}"));
                sleep(caps::ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(
    shared: Arc<Shared>,
    tcp: TcpStream,
    from: SocketAddr,
    permit: HandshakePermit,
) {
    let established = tokio::select! {
        biased;
        () = shared.stop.cancelled() => return,
        () = permit.evicted.cancelled() => Err(HandshakeError::TimedOut),
        established = handshake(&shared, tcp) => established,
    };
    drop(permit);
    match established {
        Ok(established) => admit(&shared, established, from).await,
        // Probably a port check.
        Err(error) if error.is_closed() => debug!(%from, "connection closed before the handshake"),
        Err(error) => shared.warn(&format_args!("rejected a connection from {from}: {error}")),
    }
}

async fn handshake(shared: &Shared, tcp: TcpStream) -> Result<Connection, HandshakeError> {
    let established = async {
        server_handshake(stream::accept(tcp, shared.tls.as_ref()).await?, &shared.me, &shared.known)
            .await
    };
    timeout(caps::HANDSHAKE_TIME_MAX, established).await.map_err(|_| HandshakeError::TimedOut)?
}

async fn admit(shared: &Shared, established: Connection, from: SocketAddr) {
    let (node, channel) = (established.peer.from, established.channel);
    let admission =
        match shared.known.admit(node, established.peer.incarnation, channel, established.serial) {
            Ok(admission) => admission,
            Err(refusal) => {
                return shared.warn(&format_args!(
                    "no {channel} channel from node {node} at {from}: {refusal}"
                ));
            }
        };

    admission.turn().await;
    match serve::run(established, &admission, Arc::clone(&shared.service)).await {
        Some(error) if error.is_violation() => {
            shared.warn(&format_args!(
                "closed the {channel} channel from node {node} at {from}: {error}"
            ));
        }
        Some(error) => debug!(node, %channel, %error, "channel from a peer broke"),
        None => debug!(node, %channel, "channel from a peer was closed"),
    }
}

/// The connections whose handshake is pending. At the limit the oldest is evicted, since a real
/// handshake takes milliseconds.
#[derive(Debug, Default)]
struct PendingHandshakes {
    permits: Mutex<Permits>,
}

#[derive(Debug, Default)]
struct Permits {
    serial: u64,
    taken: BTreeMap<u64, CancellationToken>,
}

#[derive(Debug)]
struct HandshakePermit {
    pending: Arc<PendingHandshakes>,
    serial: u64,
    evicted: CancellationToken,
}

impl PendingHandshakes {
    fn enter(self: &Arc<Self>) -> HandshakePermit {
        let evicted = CancellationToken::new();
        let mut permits = self.permits.lock();
        while permits.taken.len() >= caps::PENDING_HANDSHAKES_MAX {
            let Some((_, oldest)) = permits.taken.pop_first() else { break };
            oldest.cancel();
        }
        permits.serial += 1;
        let serial = permits.serial;
        permits.taken.insert(serial, evicted.clone());
        HandshakePermit { pending: Arc::clone(self), serial, evicted }
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.pending.permits.lock().taken.remove(&self.serial);
    }
}
