//! A raw peer that speaks the wire protocol directly, so that tests can also violate it.
//!
//! The handshake has three messages: the client's hello, the server's welcome, and the client's
//! confirmation. Each side chooses a session id, which the other side echoes.

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::super::frame::{Batch, Kind};
use super::super::hello::{Hello, Message, WIRE_MAX, WIRE_MIN, decode, encode};
use super::{Channel, GROUP, Ipv4Addr, Link, within_deadline};

/// A TCP connection on which a test writes and reads frames by hand.
pub(super) struct Raw {
    pub(super) stream: TcpStream,
    /// The session id that outgoing frames must carry.
    pub(super) session: u64,
}

/// Returns a valid hello from node `from` to node `to`.
pub(super) fn hello_from(from: u64, to: u64, channel: Channel) -> Hello {
    Hello {
        wire_min: WIRE_MIN,
        wire_max: WIRE_MAX,
        from,
        to,
        incarnation: 1,
        feature_level: 0,
        channel: channel.code(),
        session: 77,
        echo: 0,
        cluster: "c-1".to_owned(),
    }
}

impl Raw {
    /// Connects to `link` without starting the handshake.
    pub(super) async fn open(link: &Link) -> Self {
        Self { stream: TcpStream::connect(link.address()).await.unwrap(), session: 0 }
    }

    /// Connects to node 2 as node `from`, and completes the handshake.
    pub(super) async fn established(link: &Link, from: u64, channel: Channel) -> Self {
        let mut raw = Self::open(link).await;
        let Message::Welcome(welcome) = raw.exchange(hello_from(from, 2, channel)).await else {
            panic!("expected a welcome")
        };
        raw.session = welcome.session;
        raw.send(&encode(&Message::Confirm { echo: raw.session })).await;
        raw
    }

    /// Accepts a connection on `listener`, and completes the handshake as node 2.
    pub(super) async fn accept(listener: &TcpListener) -> Self {
        let (stream, _) = within_deadline(listener.accept()).await.unwrap();
        let mut raw = Self { stream, session: 0 };
        let Message::Hello(hello) = raw.message().await else { panic!("expected a hello") };
        raw.session = hello.session;
        let mut welcome = hello_from(2, hello.from, Channel::Control);
        welcome.channel = hello.channel;
        welcome.echo = hello.session;
        raw.send(&encode(&Message::Welcome(welcome))).await;
        // 77 is the session id that `hello_from` put in the welcome.
        assert_eq!(raw.message().await, Message::Confirm { echo: 77 });
        raw
    }

    /// Sends a hello, and returns the peer's response.
    pub(super) async fn exchange(&mut self, hello: Hello) -> Message {
        self.send(&encode(&Message::Hello(hello))).await;
        self.message().await
    }

    /// Reads one handshake message.
    pub(super) async fn message(&mut self) -> Message {
        decode(self.read_frame().await).unwrap()
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) {
        within_deadline(self.stream.write_all(bytes)).await.unwrap();
    }

    /// Reads one length-prefixed frame.
    pub(super) async fn read_frame(&mut self) -> Bytes {
        let len = within_deadline(self.stream.read_u32_le()).await.unwrap();
        let mut bytes = vec![0; len as usize];
        within_deadline(self.stream.read_exact(&mut bytes)).await.unwrap();
        bytes.into()
    }

    /// Waits until the other side has closed the connection.
    pub(super) async fn closed(&mut self) {
        let mut rest = [0; 4096];
        while within_deadline(self.stream.read(&mut rest)).await.is_ok_and(|read| read > 0) {}
    }
}

pub(super) async fn listener() -> TcpListener {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap()
}

/// Encodes one request per payload for the given session, numbered from 1.
pub(super) fn requests(session: u64, payloads: &[&'static str]) -> Vec<u8> {
    let prefix = [&[u8::try_from(GROUP.len()).unwrap()], GROUP.as_bytes()].concat();
    let mut batch = Batch::new(session);
    for (call, payload) in (1..).zip(payloads) {
        batch.push(Kind::Request, call, &prefix, Bytes::from_static(payload.as_bytes()));
    }
    encode_batch(batch)
}

pub(super) fn encode_batch(mut batch: Batch) -> Vec<u8> {
    batch.seal();
    let mut bytes = BytesMut::new();
    while batch.has_remaining() {
        let chunk = batch.chunk().to_vec();
        bytes.extend_from_slice(&chunk);
        batch.advance(chunk.len());
    }
    bytes.to_vec()
}
