//! The HTTP server: connections with bounds in number, size and time, and a stop that answers
//! everybody.
//!
//! ```text
//!  accept ──> a seat is free ──────────────────────> serve, until idle for long or evicted
//!         ──> none: the longest idle one is evicted ──^
//!         ──> all are busy: surplus ──> health, or "too many connections"; closed soon
//! ```
//! A connection that is still shaking hands has its seat, and counts as idle.
//!
//! It serves from the moment the address is taken. Until the node has opened its folder it answers
//! for its health, and refuses everything else.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use ratequeue_api::ErrorCode;
use ratequeue_link::{ListenAddress, ListenError, Listeners};
use ratequeue_raft::NodeId;
use ratequeue_storage::is_out_of_descriptors;
use ratequeue_tls::PortTls;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::base_path::BasePath;
use super::head::{HEAD_BYTES_MAX, HEAD_TIMEOUT, HEADERS_MAX};
use super::http2;
use super::idle::Connection;
use super::limits::{Place, Seats};
use super::linger::{Linger, LingeringStream};
use super::parse_error::ExplainingStream;
use super::tls::{Secured, ShownCertificate, plain_refused};
use crate::http::problem::Failure;
use crate::node::descriptors::Descriptors;

/// How long a handshake of TLS may take, from the moment at which the connection was accepted.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long calls may go on after the node was told to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// A pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a connection beyond the bound may take, in all.
const SURPLUS_TIME: Duration = Duration::from_secs(2);
/// Idle time of a connection before the first TCP keep-alive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// Time between two probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Unanswered probes after which the connection is closed.
const KEEPALIVE_RETRIES: u32 = 3;
/// A connection whose client acknowledges nothing of what was sent is closed after so long.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(60);

/// What is answered also while the node opens its folder, and when there are too many connections.
pub const HEALTH: [&str; 3] = ["/healthz", "/startupz", "/readyz"];

/// Takes an address, or says what is in the way.
///
/// # Errors
/// When the address cannot be listened at.
pub async fn bind(address: &ListenAddress) -> Result<Listeners, BindError> {
    let bound = address.bind().await;
    bound.map_err(|error| {
        let is_in_use = error.source.kind() == io::ErrorKind::AddrInUse;
        if is_in_use { BindError::InUse(address.clone()) } else { BindError::Listen(error) }
    })
}

/// Why a node cannot listen for its callers.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process listens there.
    #[error("{0} is in use by another process: stop it, or choose another address with --http")]
    InUse(ListenAddress),
    /// The address cannot be had for another reason.
    #[error(transparent)]
    Listen(ListenError),
}

/// What a node answers: for its health at first, and everything once it is open.
#[derive(Debug)]
pub struct Server {
    pub node: NodeId,
    router: OnceLock<TowerToHyperService<Router>>,
    closing: watch::Sender<bool>,
    pub seats: Seats,
    tls: Option<PortTls>,
    base_path: BasePath,
}

impl Server {
    /// The server of a node that is not open yet. Without `tls` it serves in plain text.
    pub fn new(
        node: NodeId,
        descriptors: Descriptors,
        tls: Option<PortTls>,
        base_path: BasePath,
    ) -> Self {
        Self {
            node,
            tls,
            base_path,
            router: OnceLock::new(),
            closing: watch::Sender::new(false),
            seats: Seats::new(descriptors),
        }
    }

    /// From now on everything is answered.
    pub fn open(&self, router: Router) {
        // It is opened once.
        let _ = self.router.set(TowerToHyperService::new(router));
    }

    /// No connection is accepted any more; those that are there end with the call that is under
    /// way.
    pub fn close(&self) {
        self.closing.send_replace(true);
    }

    /// Serves until it is closed, then lets the calls that are under way end.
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
                Ok((stream, place)) => {
                    is_accepting = true;
                    let closing = closing.clone();
                    let server = Arc::clone(&self);
                    tokio::spawn(async move { server.serve(stream, place, closing).await });
                }
                Err(error) => {
                    if std::mem::take(&mut is_accepting) {
                        tracing::warn!(%error, "no connection can be accepted: tried again every 50 ms");
                    }
                    if is_out_of_descriptors(&error) {
                        self.seats.give_up().await;
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }

        drop((listeners, closing));
        // Each connection watches it, to its end.
        if tokio::time::timeout(STOP_TIMEOUT, self.closing.closed()).await.is_err() {
            tracing::warn!("some calls did not end in time");
        }
    }

    async fn accept(&self, listeners: &Listeners) -> io::Result<(TcpStream, Place)> {
        let (stream, _) = listeners.accept().await?;
        // One that has been closed already refuses it, which is no reason to accept no other.
        if let Err(error) = prepare(&stream) {
            tracing::debug!(%error, "a connection could not be prepared");
        }
        Ok((stream, self.seats.place().await))
    }

    /// Serves one connection to its end.
    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        place: Place,
        closing: watch::Receiver<bool>,
    ) {
        let is_surplus = matches!(place, Place::Surplus(_));
        let served = self.serve_requests(stream, is_surplus, closing);
        if is_surplus {
            // Whether it has got its answer or not.
            let _ = tokio::time::timeout(SURPLUS_TIME, served).await;
        } else {
            served.await;
        }
    }

    async fn serve_requests(
        self: Arc<Self>,
        stream: TcpStream,
        is_surplus: bool,
        mut closing: watch::Receiver<bool>,
    ) {
        let connection = Connection::new(&self.seats.idle);
        let _never_idle = is_surplus.then(|| connection.call());
        let from = stream.peer_addr().ok();
        let secured = tokio::select! {
            biased;
            // In a box: a connection has no room for it while it is served.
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
        // Who says nothing, or has gone, is not waited for.
        let Ok(Ok(is_http2)) = is_http2 else { return };

        let Secured { stream, client, is_refused } = secured;
        let (node, linger) = (self.node, Linger::default());
        let stream = LingeringStream::new(stream, linger.clone());
        let requests = Requests {
            server: self,
            connection: Arc::clone(&connection),
            linger,
            from,
            client,
            is_refused,
            is_surplus,
        };
        let ending = async {
            tokio::select! {
                () = connection.evicted() => {}
                _ = closing.wait_for(|closing| *closing) => {}
            }
        };
        if is_http2 {
            Box::pin(http2::serve(stream, requests, ending)).await;
        } else {
            serve_http1(ExplainingStream::new(stream, node), requests, ending).await;
        }
    }

    /// Shakes hands with a client, if the port has certificates. What it does not like is its own
    /// business.
    async fn secure(&self, stream: TcpStream) -> Option<Secured> {
        let securing = Secured::accept(stream, self.tls.as_ref());
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, securing).await {
            Ok(Ok(secured)) => Some(secured),
            Ok(Err(error)) => {
                let why = ratequeue_tls::reason(&error).unwrap_or_else(|| error.to_string());
                tracing::debug!(why, "a connection could not be secured");
                None
            }
            Err(_late) => None,
        }
    }

    /// What is answered to a request.
    pub(super) async fn answer(
        &self,
        mut request: hyper::Request<Incoming>,
        is_surplus: bool,
    ) -> Response {
        if let Some(elsewhere) = self.base_path.take_off(&mut request) {
            return elsewhere;
        }
        let is_health = HEALTH.contains(&request.uri().path());
        let failure = match self.router.get() {
            Some(router) if is_health || !is_surplus => match router.call(request).await {
                Ok(response) => return response,
                Err(never) => match never {},
            },
            None if request.uri().path() == "/healthz" => {
                return crate::http::ALIVE.into_response();
            }
            None => Failure::new(
                ErrorCode::NoQuorum,
                "This node is opening its data folder: try again in a moment, or at another node.",
            ),
            Some(_) => Failure::too_many_connections(),
        };
        crate::http::refusal(self.node, request.headers(), failure)
    }
}

/// Serves a connection over HTTP/1.1 until its client ends it, or somebody here wants it to end.
async fn serve_http1(
    stream: ExplainingStream,
    requests: Requests,
    ending: impl Future<Output = ()>,
) {
    let mut builder = Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    builder.keep_alive(!requests.is_single());
    builder.max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX);
    let service =
        service_fn(|request| async { Ok::<_, Infallible>(requests.answer_next(request).await) });
    let mut serving = pin!(builder.serve_connection(TokioIo::new(stream), service));

    // A connection that breaks off is its client's business.
    tokio::select! {
        _ = serving.as_mut() => return,
        () = ending => {}
    }
    serving.as_mut().graceful_shutdown();
    let _ = serving.await;
}

/// Has the system find out when the client of a connection is gone.
fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_RETRIES))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX))?;
    Ok(())
}

/// Says whom a request is for as HTTP/1.1 does, so that nobody has to look in two places.
fn name_host(request: &mut hyper::Request<Incoming>) {
    if request.headers().contains_key(header::HOST) {
        return;
    }
    let authority = request.uri().authority().and_then(|host| host.as_str().parse().ok());
    if let Some(host) = authority {
        request.headers_mut().insert(header::HOST, host);
    }
}

/// What is the same for all requests of a connection.
pub struct Requests {
    pub server: Arc<Server>,
    pub connection: Arc<Connection>,
    pub linger: Linger,
    pub from: Option<SocketAddr>,
    pub client: Option<ShownCertificate>,
    pub is_refused: bool,
    pub is_surplus: bool,
}

impl Requests {
    /// Answers one of them.
    pub async fn answer(&self, mut request: hyper::Request<Incoming>) -> Response {
        name_host(&mut request);
        if let Some(from) = self.from {
            request.extensions_mut().insert(from);
        }
        let shown = self.client.as_ref().and_then(|client| client.at(SystemTime::now()));
        if let Some(client) = shown {
            request.extensions_mut().insert(client.clone());
        }

        let response = if self.is_refused {
            crate::http::refusal(self.server.node, request.headers(), plain_refused(&request))
        } else {
            self.server.answer(request, self.is_surplus).await
        };
        if response.headers().contains_key(header::CONNECTION) {
            self.linger.set();
        }
        response
    }

    /// The same over HTTP/1.1, where one comes after the other: the connection is idle once the
    /// response is made; after a stream, once that has ended.
    pub async fn answer_next(&self, request: hyper::Request<Incoming>) -> Response {
        let call = self.connection.call();
        let response = self.answer(request).await;
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _ = &call;
                frame
            }))
        })
    }

    /// Whether the connection ends with its first answer.
    pub fn is_single(&self) -> bool {
        self.is_surplus || self.is_refused
    }
}
