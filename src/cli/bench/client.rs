//! A benchmark client that sends one request at a time on its own connection.

use std::io::{self, Write};
use std::time::Duration;

use ratequeue_api::batch::Batch;
use ratequeue_api::path::segment;
use ratequeue_api::{AcquireRequest, Load, ReleaseRequest};
use ratequeue_tls::Connector;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::{Call, etcd, http, redis};
use crate::cli::output::json_line;

/// TTL of leases that are not released.
const TTL_MS: u64 = 1_000;
const BATCH_ITEMS: usize = 64;
const WAIT_MS: u64 = 30_000;
/// Request timeout: the wait plus a margin.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// The start of the header whose digits are replaced for each request.
const KEY_NAME: &str = "idempotency-key: ";
const KEY_DIGITS: usize = 32;

/// The server under test.
#[derive(Debug, Clone)]
pub struct Target {
    /// Host and port.
    pub address: String,
    /// The resource name, for RateQueue.
    pub resource: String,
    /// The `authorization` header line, or nothing without a key.
    pub authorization: String,
    /// Send a new `Idempotency-Key` with each acquire.
    pub sends_keys: bool,
    /// `None` for plain text.
    pub tls: Option<Connector>,
}

impl Target {
    async fn tcp(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Performs the TLS handshake, if the target uses TLS.
    async fn secure(&self, tcp: TcpStream) -> io::Result<http::Stream> {
        let Some(tls) = &self.tls else { return Ok(Either::Left(tcp)) };
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        let secured = tls.connect(host.trim_matches(['[', ']']), tcp).await?;
        Ok(Either::Right(secured))
    }
}

pub enum BenchClient {
    RateQueue(Box<RateQueue>),
    Redis(redis::Connection),
    Etcd(etcd::Connection),
}

/// A client of RateQueue or of the null server.
pub struct RateQueue {
    connection: http::Connection,
    target: Target,
    acquire: Vec<u8>,
    /// The offset of the idempotency key in `acquire`.
    key_at: Option<usize>,
    call: Call,
    /// The lease currently held.
    held: Option<String>,
}

#[derive(Deserialize)]
struct Granted {
    id: String,
}

#[derive(Deserialize)]
struct Answered {
    status: u16,
}

impl BenchClient {
    pub async fn open(call: Call, target: &Target) -> io::Result<Self> {
        timeout(REQUEST_TIMEOUT, Self::connect(call, target)).await?
    }

    async fn connect(call: Call, target: &Target) -> io::Result<Self> {
        let stream = target.tcp().await?;
        match call {
            Call::Redis | Call::RedisWait => {
                let connection = redis::Connection::new(stream, call == Call::RedisWait).await?;
                return Ok(Self::Redis(connection));
            }
            Call::Etcd => return Ok(Self::Etcd(etcd::Connection::new(stream).await?)),
            Call::Acquire | Call::Release | Call::Batch | Call::Wait | Call::Null => {}
        }

        let (path, body) = if call == Call::Batch {
            let item = serde_json::json!({"resource": target.resource, "ttl_ms": TTL_MS});
            ("/v1/acquire:batch".to_owned(), json_line(&Batch { items: vec![item; BATCH_ITEMS] }))
        } else {
            let waits = call == Call::Wait;
            let mut body = AcquireRequest::default();
            body.ttl_ms = (!waits).then_some(TTL_MS);
            body.wait_ms = if waits { WAIT_MS } else { 0 };
            body.hold_ms = WAIT_MS;
            (format!("/v1/resources/{}/acquire", segment(&target.resource)), json_line(&body))
        };
        let mut headers = target.authorization.clone();
        if target.sends_keys {
            headers += &format!("{KEY_NAME}{}\r\n", "0".repeat(KEY_DIGITS));
        }
        let acquire = http::request(&path, &target.address, &headers, &body);
        let key_at = acquire.windows(KEY_NAME.len()).position(|name| name == KEY_NAME.as_bytes());
        let key_at = key_at.map(|at| at + KEY_NAME.len());
        let connection = http::Connection::new(target.secure(stream).await?);
        let target = target.clone();
        let client = RateQueue { connection, target, acquire, key_at, call, held: None };
        Ok(Self::RateQueue(Box::new(client)))
    }

    /// Sends the measured request.
    pub async fn call(&mut self) -> io::Result<()> {
        timeout(REQUEST_TIMEOUT, self.success_body()).await?
    }

    async fn success_body(&mut self) -> io::Result<()> {
        let is_granted = match self {
            Self::RateQueue(client) => return client.acquire().await,
            Self::Redis(connection) => connection.call().await?,
            Self::Etcd(connection) => connection.call().await?,
        };
        if is_granted { Ok(()) } else { Err(io::Error::other("the request was rejected")) }
    }

    /// Does the cleanup that is not measured.
    pub async fn finish(&mut self) -> io::Result<()> {
        match self {
            Self::RateQueue(client) => timeout(REQUEST_TIMEOUT, client.release()).await?,
            Self::Redis(_) | Self::Etcd(_) => Ok(()),
        }
    }
}

impl RateQueue {
    /// A busy node closes some connections after their first response.
    async fn reconnect_if_closed(&mut self) -> io::Result<()> {
        if self.connection.is_closed {
            let stream = self.target.secure(self.target.tcp().await?).await?;
            self.connection = http::Connection::new(stream);
        }
        Ok(())
    }

    async fn acquire(&mut self) -> io::Result<()> {
        self.reconnect_if_closed().await?;
        if let Some(mut key) = self.key_at.and_then(|at| self.acquire.get_mut(at..)) {
            write!(key, "{:0KEY_DIGITS$x}", rand::random::<u128>())?;
        }
        let body = success_body(self.connection.call(&self.acquire).await?)?;
        match self.call {
            Call::Release | Call::Wait => {
                let granted: Granted = serde_json::from_slice(body)?;
                self.held = Some(granted.id);
            }
            Call::Batch => {
                let Batch::<Answered> { items } = serde_json::from_slice(body)?;
                if items.len() != BATCH_ITEMS || items.iter().any(|item| item.status != 200) {
                    return Err(io::Error::other("an acquire in the batch was rejected"));
                }
            }
            Call::Acquire | Call::Null | Call::Redis | Call::RedisWait | Call::Etcd => {}
        }
        Ok(())
    }

    async fn release(&mut self) -> io::Result<()> {
        let Some(lease) = self.held.take() else { return Ok(()) };
        self.reconnect_if_closed().await?;
        let path = format!("/v1/leases/{lease}/release");
        let mut release = ReleaseRequest::default();
        release.used = Some(Load::One(1));
        let body = json_line(&release);
        let request = http::request(&path, &self.target.address, &self.target.authorization, &body);
        success_body(self.connection.call(&request).await?).map(|_released| ())
    }
}

/// Returns the body of a successful response.
fn success_body((status, body): (u16, &[u8])) -> io::Result<&[u8]> {
    if status == 200 {
        return Ok(body);
    }
    Err(io::Error::other(format!("status {status}: {}", String::from_utf8_lossy(body))))
}
