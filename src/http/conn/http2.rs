//! HTTP/2 connections.
//!
//! Over HTTP/1.1 the connection limit also limits requests, and a client that stops reading blocks
//! the socket and times out. Over HTTP/2 a client can stall each response through flow control (RFC
//! 9113, 5.2). Each response therefore has its own deadlines, and requests beyond the first of each
//! connection share a pool as large as the connection limit.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::{Method, header};
use axum::response::Response;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::time::sleep;

use super::idle::InFlight;
use super::server::Session;
use super::{HEAD_BYTES_MAX, HEAD_TIMEOUT};
use crate::http::problem::Failure;

/// Concurrent requests per connection.
const STREAMS_MAX: u32 = 250;
/// The time allowed for a reply to a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the client may take to read one chunk of a response.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the client may take to read a whole response of known length.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// The size of a chunk.
const CHUNK_BYTES: usize = 16 * 1024;
/// The interval at which the deadlines are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a closing connection stays open after its last response, which may still be in transit.
const CLOSE_DELAY: Duration = Duration::from_secs(2);
/// The interval at which a closing connection checks for remaining requests.
const DRAIN_INTERVAL: Duration = Duration::from_millis(20);
/// How long a closing connection may finish its requests. A long poll takes up to 30 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(35);

/// The requests in flight on a connection.
#[derive(Debug, Default)]
struct Tracker {
    streams: Mutex<Streams>,
    /// New requests are rejected.
    is_closing: AtomicBool,
    answered: Notify,
}

#[derive(Debug, Default)]
struct Streams {
    last: u64,
    waiting: BTreeMap<u64, Deadlines>,
    /// The time at which the last accepted request finished.
    ended: Option<Instant>,
}

/// The deadlines of one response.
#[derive(Debug, Clone, Copy, Default)]
struct Deadlines {
    /// The time since which the response has been waiting for the client, if it is.
    since: Option<Instant>,
    /// The deadline for the whole response.
    until: Option<Instant>,
}

impl Deadlines {
    fn is_late(&self) -> bool {
        self.since.is_some_and(|since| since.elapsed() > CHUNK_TIMEOUT)
            || self.until.is_some_and(|until| Instant::now() > until)
    }
}

/// Serves a connection until the client closes it or `shutdown` resolves.
pub async fn serve<S>(stream: S, session: Session, shutdown: impl Future<Output = ()>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (session, tracker) = (Arc::new(session), Arc::new(Tracker::default()));
    let is_single_use = session.is_single_use();
    let service = {
        let tracker = Arc::clone(&tracker);
        service_fn(move |request| {
            let (session, tracker) = (Arc::clone(&session), Arc::clone(&tracker));
            async move { Ok::<_, Infallible>(respond(&session, &tracker, request).await) }
        })
    };

    let mut builder = Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX);
    // A client may cancel all of its requests while this node stalls. By default, h2 would close the
    // connection after 20, and end its waiting requests.
    builder.max_pending_accept_reset_streams(usize::try_from(STREAMS_MAX).ok());
    builder.max_send_buf_size(CHUNK_BYTES);
    builder.max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));
    builder.keep_alive_interval(HEAD_TIMEOUT).keep_alive_timeout(PING_TIMEOUT);
    let mut serving = pin!(builder.serve_connection(TokioIo::new(stream), service));

    tokio::select! {
        _ = serving.as_mut() => return,
        () = tracker.stuck() => {}
        () = tracker.idle() => {}
        () = tracker.answered.notified(), if is_single_use => {}
        () = shutdown => {}
    }
    tracker.is_closing.store(true, Ordering::Relaxed);
    serving.as_mut().graceful_shutdown();
    // Returning drops the connection, whatever the client does.
    tokio::select! {
        biased;
        _ = serving => {}
        () = tracker.drained() => {}
        () = sleep(DRAIN_TIMEOUT) => {}
    }
}

async fn respond(
    session: &Session,
    tracker: &Arc<Tracker>,
    request: hyper::Request<Incoming>,
) -> Response {
    let (call, is_head) = (session.connection.begin_request(), request.method() == Method::HEAD);
    let mut tracked =
        Tracked { number: tracker.begin(), tracker: Arc::clone(tracker), permits: None };
    let more = &session.server.limiter.extra_requests;
    let needs_permit = !call.is_first && !session.is_surplus;
    let permit = needs_permit.then(|| Arc::clone(more).try_acquire_owned()).transpose();

    let response = match permit {
        Ok(permit) if !tracker.is_closing.load(Ordering::Relaxed) => {
            tracked.permits = Some((call, permit));
            session.respond(request).await
        }
        Ok(_) | Err(_) => {
            crate::http::refusal(session.server.node, request.headers(), Failure::too_many_calls())
        }
    };
    tracked.set_blocked(true);
    if response.body().size_hint().exact().is_some() {
        tracked.start_deadline();
    }
    let response = if is_head { without_body(response) } else { response };
    response
        .map(|body| Body::new(ChunkedBody { body, rest: Bytes::new(), has_begun: false, tracked }))
}

/// Removes the body of a response to HEAD, which hyper does not do for HTTP/2.
fn without_body(mut response: Response) -> Response {
    if let Some(length) = response.body().size_hint().exact().filter(|length| *length > 0) {
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    response.map(|_| Body::empty())
}

impl Tracker {
    fn begin(&self) -> u64 {
        let mut streams = self.streams.lock();
        streams.last += 1;
        let number = streams.last;
        streams.waiting.insert(number, Deadlines::default());
        number
    }

    /// Resolves when a response has missed a deadline.
    async fn stuck(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.streams.lock().waiting.values().any(Deadlines::is_late) {
                return;
            }
        }
    }

    /// Resolves when the connection has had no request in flight for [`HEAD_TIMEOUT`].
    async fn idle(&self) {
        let mut left = HEAD_TIMEOUT;
        while !left.is_zero() {
            sleep(left).await;
            let streams = self.streams.lock();
            left = if streams.waiting.is_empty() {
                streams.ended.map_or(Duration::ZERO, |at| HEAD_TIMEOUT.saturating_sub(at.elapsed()))
            } else {
                HEAD_TIMEOUT
            };
        }
    }

    /// Resolves when the current requests have finished and the last response has had time to
    /// arrive. Later requests are rejected and not waited for.
    async fn drained(&self) {
        let upto = self.streams.lock().last;
        loop {
            {
                let streams = self.streams.lock();
                let is_over = streams.waiting.range(..=upto).next().is_none();
                if is_over && streams.ended.is_none_or(|ended| ended.elapsed() > CLOSE_DELAY) {
                    return;
                }
            }
            sleep(DRAIN_INTERVAL).await;
        }
    }
}

/// Tracks a request until its response is read or abandoned.
struct Tracked {
    number: u64,
    tracker: Arc<Tracker>,
    permits: Option<(InFlight, Option<OwnedSemaphorePermit>)>,
}

impl Tracked {
    /// Records whether the response is waiting for the client.
    fn set_blocked(&self, is_blocked: bool) {
        if let Some(waiting) = self.tracker.streams.lock().waiting.get_mut(&self.number) {
            waiting.since = is_blocked.then(Instant::now);
        }
    }

    /// Starts the deadline for the whole response.
    fn start_deadline(&self) {
        if let Some(waiting) = self.tracker.streams.lock().waiting.get_mut(&self.number) {
            waiting.until = Some(Instant::now() + RESPONSE_TIMEOUT);
        }
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        let mut streams = self.tracker.streams.lock();
        streams.waiting.remove(&self.number);
        if self.permits.is_some() {
            streams.ended = Some(Instant::now());
        }
        self.tracker.answered.notify_one();
    }
}

/// A response body that is sent in chunks. hyper polls for the next chunk, and for the end, only
/// when the flow-control window has space, so at most one chunk is buffered for a stalled client.
struct ChunkedBody {
    body: Body,
    /// Data from the body that hyper has not polled yet.
    rest: Bytes,
    has_begun: bool,
    tracked: Tracked,
}

impl HttpBody for ChunkedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        this.has_begun = true;
        this.tracked.set_blocked(false);
        if this.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                Some(Ok(frame)) => frame.into_data(),
                other => return Poll::Ready(other),
            };
            match frame {
                Ok(data) => this.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }

        // Send the last byte separately: hyper polls as soon as the window has space for one byte,
        // and queues whatever it gets without a limit.
        let length = this.rest.len().saturating_sub(1).clamp(1, CHUNK_BYTES);
        // Copy, because a slice would keep the whole buffer alive.
        let chunk = Bytes::copy_from_slice(&this.rest.split_to(length.min(this.rest.len())));
        this.tracked.set_blocked(true);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        !self.has_begun && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::http::Request;
    use axum::routing::get;
    use ratequeue_test_clock::{bound, simulate};

    use super::*;
    use crate::http::conn::base_path::BasePath;
    use crate::http::conn::idle::{Connection, Idle};
    use crate::http::conn::server::{Server, Session};
    use crate::node::descriptors::Descriptors;

    const LENGTH: usize = 100_000;

    fn session(idle: &Arc<Idle>, is_surplus: bool) -> Session {
        let descriptors = Descriptors::acquire(0).unwrap();
        let server = Server::new(1, descriptors, None, BasePath::default());
        server.open(Router::new().route("/healthz", get(async || vec![b'a'; LENGTH])), None);
        Session {
            server: Arc::new(server),
            connection: Connection::new(idle),
            from: None,
            client: None,
            needs_tls: false,
            has_skipped: false,
            waited: None,
            is_first: true.into(),
            is_surplus,
        }
    }

    /// Sends one request with a flow-control window of `room` bytes. Returns the body bytes
    /// received.
    async fn ask(is_surplus: bool, room: u32, shutdown: impl Future<Output = ()>) -> usize {
        let (client, server) = tokio::io::duplex(1024 * 1024);
        let idle = Arc::default();
        let serving = serve(server, session(&idle, is_surplus), shutdown);
        let asking = async {
            let mut builder = h2::client::Builder::new();
            let built = builder.initial_window_size(room).handshake::<_, Bytes>(client).await;
            let (mut sending, connection) = built.unwrap();
            let driving = tokio::spawn(connection);
            let request = Request::get("http://a/healthz").body(()).unwrap();
            let (answer, _) = sending.send_request(request, true).unwrap();

            let mut body = answer.await.unwrap().into_body();
            let mut read = 0;
            while let Some(Ok(chunk)) = body.data().await {
                read += chunk.len();
                if room > 0 {
                    body.flow_control().release_capacity(chunk.len()).unwrap();
                }
            }
            // The client keeps the connection open, so the server must close it.
            let _ = driving.await;
            drop(sending);
            read
        };
        tokio::join!(serving, asking).1
    }

    #[tokio::test]
    async fn a_connection_drains_without_waiting_for_its_client_to_close() {
        simulate!();
        let began = Instant::now();
        assert_eq!(ask(true, 50_000, std::future::pending()).await, LENGTH);
        assert_eq!(ask(false, 50_000, sleep(DRAIN_INTERVAL)).await, LENGTH);
        assert!(began.elapsed() < bound(CHUNK_TIMEOUT), "nobody had to be given up");
    }

    #[tokio::test]
    async fn a_connection_survives_requests_that_are_cancelled_before_they_are_read() {
        let (client, server) = tokio::io::duplex(1024 * 1024);
        let (mut sending, connection) = h2::client::handshake(client).await.unwrap();
        tokio::spawn(connection);
        let request = || Request::get("http://a/healthz").body(()).unwrap();
        for _ in 0..100 {
            sending = sending.ready().await.unwrap();
            let (_response, mut stream) = sending.send_request(request(), true).unwrap();
            // Lets the connection send the request.
            tokio::task::yield_now().await;
            stream.send_reset(h2::Reason::CANCEL);
        }
        let (response, _) = sending.send_request(request(), true).unwrap();
        tokio::task::yield_now().await;

        tokio::spawn(serve(server, session(&Arc::default(), false), std::future::pending()));
        assert_eq!(response.await.unwrap().status(), 200);
    }

    #[tokio::test]
    async fn detects_a_client_that_stops_reading() {
        simulate!();
        let tracker = Arc::new(Tracker::default());
        let late = Instant::now().checked_sub(CHUNK_TIMEOUT).unwrap();
        let number = tracker.begin();
        let tracked = Tracked { number, tracker: Arc::clone(&tracker), permits: None };
        tracker.streams.lock().waiting.insert(number, Deadlines { since: Some(late), until: None });
        tracker.stuck().await;
        drop(tracked);
        tracker.drained().await;
    }
}
