//! The handshake, in which both sides verify each other before the first request.
//!
//! ```text
//! caller                                        callee
//!   hello: identity, intended peer   ──────>    verifies or rejects
//!   verifies or rejects              <──────    welcome: identity, echoed session number
//!   confirm: echoed session number   ──────>    admits the connection
//!   requests                         ──────>
//! ```

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::caps;
use super::channel::Channel;
use super::frame::{self, FrameReader, Frames, is_of_codec};
use super::hello::{Hello, Message, Refusal, RefusalCode, WIRE_MAX, WIRE_MIN, decode, encode};
use super::registry::PeerRegistry;
use super::stream::{Sink, Source, Stream};

/// This node's identity.
#[derive(Debug, Clone)]
pub(crate) struct LocalNode {
    pub(crate) cluster: String,
    pub(crate) node: u64,
    pub(crate) incarnation: u64,
    pub(crate) feature_level: u32,
    pub(crate) peer_level_min: u32,
}

/// A connection after a successful handshake.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) reader: FrameReader<Source>,
    pub(crate) sink: Sink,
    /// The session number for outgoing frames.
    pub(crate) session: u64,
    pub(crate) channel: Channel,
    pub(crate) peer: Hello,
    /// The time from hello to welcome. Zero on the callee.
    pub(crate) rtt: Duration,
    /// The connection's position in accept order. Zero on the caller.
    pub(crate) serial: u64,
}

/// A failed handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("{0}")]
    Io(io::Error),
    /// The TLS handshake failed.
    #[error("TLS: {0}")]
    Tls(String),
    #[error("the connection was closed during the handshake")]
    Closed,
    #[error("the first bytes are not a handshake")]
    NotOurs,
    #[error("the handshake timed out")]
    TimedOut,
    /// This node rejected the peer.
    #[error("refused the peer: {0}")]
    Refusing(Refusal),
    /// The peer rejected this node.
    #[error("refused by the peer: {0}")]
    Refused(Refusal),
}

impl HandshakeError {
    /// Returns true if the peer just disconnected. Over TLS, a missing `close_notify` appears as an
    /// unexpected EOF.
    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Self::Closed => true,
            Self::Io(error) => error.kind() == io::ErrorKind::UnexpectedEof,
            Self::Tls(_)
            | Self::NotOurs
            | Self::TimedOut
            | Self::Refusing(_)
            | Self::Refused(_) => false,
        }
    }
}

impl From<io::Error> for HandshakeError {
    /// A TLS error can surface on any read or write.
    fn from(error: io::Error) -> Self {
        match ratequeue_tls::reason(&error) {
            Some(why) => Self::Tls(why),
            None => Self::Io(error),
        }
    }
}

/// Runs the caller's side of the handshake. The token is cancelled when a newer incarnation of the
/// peer appears.
pub(crate) async fn client_handshake(
    stream: Stream,
    me: &LocalNode,
    to: u64,
    channel: Channel,
    known: &PeerRegistry,
) -> Result<(Connection, CancellationToken), HandshakeError> {
    let Stream { source, mut sink, identity } = stream;
    if let Err(refusal) = identity.check(to) {
        return Err(refuse(&mut sink, refusal).await);
    }
    let mut frames = frame::frames(source, caps::HANDSHAKE_BYTES_MAX);
    let session = rand::random();
    let began = Instant::now();
    let peer = hello(&mut frames, &mut sink, me, to, channel, session).await?;
    let rtt = began.elapsed();

    let current = match known.seen(peer.from, peer.incarnation) {
        Ok(current) => current,
        Err(refusal) => return Err(refuse(&mut sink, refusal).await),
    };
    send(&mut sink, &Message::Confirm { echo: peer.session }).await?;
    let reader = FrameReader::new(frames, channel.caps().frame_bytes_max, session);
    Ok((Connection { reader, sink, session: peer.session, channel, peer, rtt, serial: 0 }, current))
}

/// Verifies the peer's identity and disconnects. Without a confirmation the peer admits no
/// connection, so existing ones are unaffected.
pub(crate) async fn probe(stream: Stream, me: &LocalNode, to: u64) -> Result<(), HandshakeError> {
    let Stream { source, mut sink, identity } = stream;
    if let Err(refusal) = identity.check(to) {
        return Err(refuse(&mut sink, refusal).await);
    }
    let mut frames = frame::frames(source, caps::HANDSHAKE_BYTES_MAX);
    hello(&mut frames, &mut sink, me, to, Channel::Control, rand::random()).await.map(drop)
}

/// Sends a hello and verifies the welcome. An unexpected peer gets a rejection.
async fn hello(
    frames: &mut Frames<Source>,
    sink: &mut Sink,
    me: &LocalNode,
    to: u64,
    channel: Channel,
    session: u64,
) -> Result<Hello, HandshakeError> {
    let hello = greeting(me, to, channel.code(), session, 0, (WIRE_MIN, WIRE_MAX));
    send(sink, &Message::Hello(hello)).await?;

    let refusal = match receive(frames, sink).await? {
        Message::Welcome(peer) => match check_welcome(me, to, channel, session, &peer) {
            Ok(()) => return Ok(peer),
            Err(refusal) => refusal,
        },
        Message::Refusal(refusal) => return Err(HandshakeError::Refused(refusal)),
        Message::Hello(_) | Message::Confirm { .. } => out_of_turn(),
    };
    Err(refuse(sink, refusal).await)
}

/// Runs the callee's side of the handshake. The caller is not trusted until this returns.
pub(crate) async fn server_handshake(
    stream: Stream,
    me: &LocalNode,
    known: &PeerRegistry,
) -> Result<Connection, HandshakeError> {
    let Stream { source, mut sink, identity } = stream;
    let mut frames = frame::frames(source, caps::HANDSHAKE_BYTES_MAX);
    let verdict = match receive(&mut frames, &mut sink).await? {
        Message::Hello(peer) => identity
            .check(peer.from)
            .and_then(|()| check_hello(me, &peer))
            .and_then(|channel| {
                known.check(peer.from, peer.incarnation).map(|serial| (channel, serial))
            })
            .map(|(channel, serial)| (peer, channel, serial)),
        Message::Refusal(refusal) => return Err(HandshakeError::Refused(refusal)),
        Message::Welcome(_) | Message::Confirm { .. } => Err(out_of_turn()),
    };

    let (peer, channel, serial) = match verdict {
        Ok(verdict) => verdict,
        Err(refusal) => return Err(refuse(&mut sink, refusal).await),
    };

    let session = rand::random();
    let wire = peer.wire_max.min(WIRE_MAX);
    let answer = greeting(me, peer.from, channel.code(), session, peer.session, (wire, wire));
    send(&mut sink, &Message::Welcome(answer)).await?;

    match receive(&mut frames, &mut sink).await? {
        Message::Confirm { echo } if echo == session => {}
        Message::Refusal(refusal) => return Err(HandshakeError::Refused(refusal)),
        Message::Confirm { .. } | Message::Hello(_) | Message::Welcome(_) => {
            return Err(refuse(&mut sink, out_of_turn()).await);
        }
    }

    let reader = FrameReader::new(frames, channel.caps().frame_bytes_max, session);
    Ok(Connection {
        reader,
        sink,
        session: peer.session,
        channel,
        peer,
        rtt: Duration::ZERO,
        serial,
    })
}

fn greeting(
    me: &LocalNode,
    to: u64,
    channel: u8,
    session: u64,
    echo: u64,
    wire: (u16, u16),
) -> Hello {
    let (wire_min, wire_max) = wire;
    Hello {
        wire_min,
        wire_max,
        from: me.node,
        to,
        incarnation: me.incarnation,
        feature_level: me.feature_level,
        channel,
        session,
        echo,
        cluster: me.cluster.clone(),
    }
}

async fn receive(frames: &mut Frames<Source>, sink: &mut Sink) -> Result<Message, HandshakeError> {
    match frames.next().await {
        None => Err(HandshakeError::Closed),
        Some(Ok(bytes)) => match decode(bytes.freeze()) {
            Ok(message) => Ok(message),
            Err(refusal) => Err(refuse(sink, refusal).await),
        },
        Some(Err(error)) if is_of_codec(&error) => Err(HandshakeError::NotOurs),
        Some(Err(error)) => Err(error.into()),
    }
}

async fn send(sink: &mut Sink, message: &Message) -> io::Result<()> {
    sink.write_all(&encode(message)).await?;
    sink.flush().await
}

/// Sends a rejection, on a best-effort basis.
async fn refuse(sink: &mut Sink, refusal: Refusal) -> HandshakeError {
    let bytes: Bytes = encode(&Message::Refusal(refusal.clone()));
    let sent = async { sink.write_all(&bytes).await.and(sink.shutdown().await) };
    match sent.await {
        Ok(()) => HandshakeError::Refusing(refusal),
        Err(error) => error.into(),
    }
}

fn check_hello(me: &LocalNode, peer: &Hello) -> Result<Channel, Refusal> {
    check_cluster(me, peer)?;
    check_level(me, peer)?;
    if peer.to != me.node {
        let reason =
            format!("wrong node at this address: this is node {}, not {}", me.node, peer.to);
        return Err(Refusal::new(RefusalCode::Node, reason));
    }
    if peer.from == me.node {
        let reason = format!("node {} connected to itself, or two nodes share this id", me.node);
        return Err(Refusal::new(RefusalCode::Node, reason));
    }
    let unknown =
        || Refusal::new(RefusalCode::Malformed, format!("unknown channel {}", peer.channel));
    Channel::from_code(peer.channel).ok_or_else(unknown)
}

fn check_welcome(
    me: &LocalNode,
    to: u64,
    channel: Channel,
    session: u64,
    peer: &Hello,
) -> Result<(), Refusal> {
    check_cluster(me, peer)?;
    check_level(me, peer)?;
    if peer.from != to || peer.to != me.node {
        let reason = format!(
            "node {} responded to node {}, but node {} dialed node {to}",
            peer.from, peer.to, me.node
        );
        return Err(Refusal::new(RefusalCode::Node, reason));
    }
    if peer.echo != session || peer.channel != channel.code() {
        return Err(Refusal::new(RefusalCode::Malformed, "the welcome belongs to another hello"));
    }
    Ok(())
}

fn check_cluster(me: &LocalNode, peer: &Hello) -> Result<(), Refusal> {
    if peer.cluster == me.cluster {
        return Ok(());
    }
    let reason = format!(
        "node {} belongs to another cluster: '{}', not '{}'",
        peer.from, peer.cluster, me.cluster
    );
    Err(Refusal::new(RefusalCode::Cluster, reason))
}

fn check_level(me: &LocalNode, peer: &Hello) -> Result<(), Refusal> {
    if peer.feature_level >= me.peer_level_min {
        return Ok(());
    }
    let reason = format!(
        "node {} supports only feature level {}, which is too old for a rolling upgrade: stop all \
         nodes, and start each with the new version",
        peer.from, peer.feature_level
    );
    Err(Refusal::new(RefusalCode::Version, reason))
}

fn out_of_turn() -> Refusal {
    Refusal::new(RefusalCode::Malformed, "unexpected handshake message")
}
