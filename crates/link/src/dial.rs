//! The client side of a channel: connects, writes requests, reads responses and reconnects.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::channel::Channel;
use super::error::{CallError, ProbeError};
use super::frame::{Batch, Frame, FrameError, FrameReader, Kind};
use super::handshake::{Connection, HandshakeError, client_handshake, probe as probe_handshake};
use super::hello::cut;
use super::queue::{CallQueue, Outgoing};
use super::shared::{Peer, Shared};
use super::status::PeerInfo;
use super::stream::{Dialing, Sink, Source, Stream};
use super::{NodeId, caps};

/// Runs a channel until it is idle or the peer is removed.
pub(crate) async fn run(shared: Arc<Shared>, peer: Arc<Peer>, channel: Channel) {
    tokio::select! {
        biased;
        () = peer.close.cancelled() => {
            let (waiting, sent) = shared.closing_reasons();
            peer.queues.get(channel).close(&waiting, &sent);
        }
        () = keep(&shared, &peer, channel) => {}
    }
}

async fn keep(shared: &Shared, peer: &Peer, channel: Channel) {
    let queue = peer.queues.get(channel);
    let mut failures: u32 = 0;

    loop {
        let reason = match connect(shared, peer, channel).await {
            Ok((established, current)) => {
                queue.connected(established.rtt);
                let began = Instant::now();
                let error = drive(established, &current, queue).await;
                failures = if began.elapsed() >= caps::STABLE_AFTER {
                    0
                } else {
                    failures.saturating_add(1)
                };
                if error.is_violation() {
                    shared.warn(&format_args!(
                        "closed the {channel} channel to node {}: {error}",
                        peer.node
                    ));
                }
                error.to_string()
            }
            Err(error) => {
                failures = failures.saturating_add(1);
                if matches!(
                    error,
                    HandshakeError::Tls(_)
                        | HandshakeError::Refused(_)
                        | HandshakeError::Refusing(_)
                        | HandshakeError::NotOurs
                ) {
                    shared.warn(&format_args!(
                        "no {channel} channel to node {} at {}: {error}",
                        peer.node, peer.address
                    ));
                }
                error.to_string()
            }
        };

        debug!(node = peer.node, %channel, reason, failures, "channel is not connected");
        if !queue.failed(&reason, failures > 0) {
            return;
        }
        if failures > 0 {
            sleep(backoff(failures)).await;
            if !queue.wanted() {
                return;
            }
        }
    }
}

/// Returns an exponential backoff with jitter.
fn backoff(failures: u32) -> Duration {
    let doubled =
        caps::BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)));
    doubled.min(caps::BACKOFF_MAX).mul_f64(rand::rng().random_range(0.5..=1.0))
}

/// Connects to the first address at which the expected peer responds.
async fn connect(
    shared: &Shared,
    peer: &Peer,
    channel: Channel,
) -> Result<(Connection, CancellationToken), HandshakeError> {
    let handshake_at =
        |stream| client_handshake(stream, &shared.me, peer.node, channel, &shared.known);
    let (established, current) = first_handshake(shared, &peer.address, handshake_at).await?;
    let Connection { peer: said, .. } = &established;
    *peer.met.lock() =
        Some(PeerInfo { incarnation: said.incarnation, feature_level: said.feature_level });
    Ok((established, current))
}

/// Checks that a node responds at `address`, on a separate connection.
pub(crate) async fn probe(shared: &Shared, node: NodeId, address: &str) -> Result<(), ProbeError> {
    first_handshake(shared, address, |stream| probe_handshake(stream, &shared.me, node))
        .await
        .map_err(ProbeError)
}

/// Returns the first successful handshake. If all fail, prefers a handshake error to a connection
/// error, because it identifies the node that now has the address.
async fn first_handshake<T, G: Future<Output = Result<T, HandshakeError>>>(
    shared: &Shared,
    places: &str,
    handshake_at: impl Fn(Stream) -> G,
) -> Result<T, HandshakeError> {
    let mut dialing = Dialing::to(places, shared.tls.as_ref()).await?;
    let mut failed: Option<HandshakeError> = None;
    while let Some(opened) = dialing.next().await {
        let established = match opened {
            Ok(stream) => timeout(caps::HANDSHAKE_TIME_MAX, handshake_at(stream))
                .await
                .unwrap_or(Err(HandshakeError::TimedOut)),
            Err(error) => Err(error),
        };
        match established {
            Ok(established) => return Ok(established),
            Err(error) if failed.is_none() || !matches!(error, HandshakeError::Io(_)) => {
                failed = Some(error)
            }
            Err(_) => {}
        }
    }

    Err(failed.unwrap_or(HandshakeError::TimedOut))
}

/// Uses a connection until it ends, and returns the cause.
async fn drive(
    established: Connection,
    current: &CancellationToken,
    queue: &CallQueue,
) -> FrameError {
    let Connection { mut reader, mut sink, session, .. } = established;
    // Both loops share a task, to avoid a wakeup between a response and the next request.
    tokio::select! {
        biased;
        () = current.cancelled() => FrameError::Io(io::Error::other("the peer has a newer incarnation")),
        error = read_answers(&mut reader, queue) => error,
        error = write_requests(&mut sink, session, queue) => error,
    }
}

async fn read_answers(reader: &mut FrameReader<Source>, queue: &CallQueue) -> FrameError {
    let mut frames = 0;
    loop {
        match reader.next().await {
            Ok(None) => return FrameError::Io(io::Error::other("closed by the peer")),
            Err(error) => return error,
            Ok(Some(frame)) => {
                if let Err(error) = answer(frame, queue) {
                    return error;
                }
            }
        }
        frames += 1;
        if frames % caps::FRAMES_PER_TURN == 0 {
            tokio::task::yield_now().await;
        }
    }
}

fn answer(frame: Frame, queue: &CallQueue) -> Result<(), FrameError> {
    let Frame { kind, call, body } = frame;
    let outcome = match kind {
        Kind::Answer => Ok(body),
        Kind::Refusal => {
            let reason = cut(&String::from_utf8_lossy(&body), caps::REASON_BYTES_MAX).to_owned();
            Err(CallError::Refused { reason })
        }
        Kind::Request | Kind::Cancel => {
            return Err(FrameError::Protocol("the callee sent a request or cancel frame"));
        }
    };

    if queue.settle(call, outcome) {
        return Ok(());
    }

    Err(FrameError::Protocol("received a response to an unknown call"))
}

async fn write_requests(sink: &mut Sink, session: u64, queue: &CallQueue) -> FrameError {
    let mut batch = Batch::new(session);
    let mut taken = Vec::new();

    loop {
        queue.take(&mut taken);
        if taken.is_empty() {
            queue.wake.notified().await;
            continue;
        }

        for outgoing in taken.drain(..) {
            match outgoing {
                Outgoing::Cancel(call) => batch.push(Kind::Cancel, call, &[], bytes::Bytes::new()),
                Outgoing::Request(request) => {
                    let (prefix, len) = request.prefix();
                    batch.push(
                        Kind::Request,
                        request.call,
                        prefix.get(..len).unwrap_or_default(),
                        request.payload,
                    );
                }
            }
        }

        batch.seal();
        let written = async { sink.write_all_buf(&mut batch).await.and(sink.flush().await) };
        if let Err(error) = written.await {
            return FrameError::Io(error);
        }
    }
}
