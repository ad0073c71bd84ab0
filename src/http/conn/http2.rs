//! Connections over HTTP/2, on which many calls are under way at a time.
//!
//! HTTP/1.1 has its bounds in the connection: one call at a time, and a reader that takes nothing
//! holds up the socket. Here a client can hold up each answer by itself, by giving it no room (RFC
//! 9113, 5.2). So each answer has a bound of its own, and all calls beyond the first of each
//! connection share as many places as there are connections.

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

use super::head::{HEAD_BYTES_MAX, HEAD_TIMEOUT};
use super::idle::Call;
use super::server::Requests;
use crate::http::problem::Failure;

/// Calls that one connection may have under way.
const STREAMS_MAX: u32 = 250;
/// How long a client may take to answer a sign of life.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a piece of an answer may wait until its reader has taken it ...
const PIECE_TIME_MAX: Duration = Duration::from_secs(30);
/// ... and all of one that has an end.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(120);
/// Bytes of such a piece.
const PIECE_BYTES: usize = 16 * 1024;
/// Pause between two looks whether one waits for longer.
const LOOK_PAUSE: Duration = Duration::from_secs(5);
/// How long a connection that ends is kept after its last answer, which may still be on its way.
const LAST_TIME: Duration = Duration::from_secs(2);
/// Pause between two looks whether it is over.
const OVER_PAUSE: Duration = Duration::from_millis(20);
/// How long a connection that ends may go on with the calls that it has: one that waits in the
/// queue is held open for 30 s at most.
const ENDING_TIME_MAX: Duration = Duration::from_secs(35);

/// What is under way on a connection.
#[derive(Debug, Default)]
struct UnderWay {
    calls: Mutex<Calls>,
    /// No more calls are taken.
    is_ending: AtomicBool,
    answered: Notify,
}

#[derive(Debug, Default)]
struct Calls {
    last: u64,
    waiting: BTreeMap<u64, Waiting>,
    /// When one ended last.
    ended: Option<Instant>,
}

/// How long an answer waits for its reader.
#[derive(Debug, Clone, Copy, Default)]
struct Waiting {
    /// Since when, while it does. Otherwise we work at it.
    since: Option<Instant>,
    /// When all of it must be read.
    until: Option<Instant>,
}

impl Waiting {
    fn is_late(&self) -> bool {
        self.since.is_some_and(|since| since.elapsed() > PIECE_TIME_MAX)
            || self.until.is_some_and(|until| Instant::now() > until)
    }
}

/// Serves a connection until its client ends it, or somebody here wants it to end.
pub async fn serve<S>(stream: S, requests: Requests, ending: impl Future<Output = ()>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (requests, calls) = (Arc::new(requests), Arc::new(UnderWay::default()));
    let is_single = requests.is_single();
    let service = {
        let calls = Arc::clone(&calls);
        service_fn(move |request| {
            let (requests, calls) = (Arc::clone(&requests), Arc::clone(&calls));
            async move { Ok::<_, Infallible>(answer(&requests, &calls, request).await) }
        })
    };

    let mut builder = Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX);
    builder.max_send_buf_size(PIECE_BYTES);
    builder.max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));
    builder.keep_alive_interval(HEAD_TIMEOUT).keep_alive_timeout(PING_TIMEOUT);
    let mut serving = pin!(builder.serve_connection(TokioIo::new(stream), service));

    tokio::select! {
        _ = serving.as_mut() => return,
        () = calls.stuck() => {}
        () = calls.silent() => {}
        () = calls.answered.notified(), if is_single => {}
        () = ending => {}
    }
    calls.is_ending.store(true, Ordering::Relaxed);
    serving.as_mut().graceful_shutdown();
    // What is dropped here is closed, whatever its client still wants.
    tokio::select! {
        biased;
        _ = serving => {}
        () = calls.over() => {}
        () = sleep(ENDING_TIME_MAX) => {}
    }
}

async fn answer(
    requests: &Requests,
    calls: &Arc<UnderWay>,
    request: hyper::Request<Incoming>,
) -> Response {
    let (call, is_head) = (requests.connection.call(), request.method() == Method::HEAD);
    let mut part = Part { number: calls.begin(), calls: Arc::clone(calls), _call: None };
    let more = &requests.server.seats.more_calls;
    let needs_place = !call.is_first && !requests.is_surplus;
    let place = needs_place.then(|| Arc::clone(more).try_acquire_owned()).transpose();

    let response = match place {
        Ok(place) if !calls.is_ending.load(Ordering::Relaxed) => {
            part._call = Some((call, place));
            requests.answer(request).await
        }
        Ok(_) | Err(_) => {
            crate::http::refusal(requests.server.node, request.headers(), Failure::too_many_calls())
        }
    };
    part.waits(true);
    if response.body().size_hint().exact().is_some() {
        part.ends();
    }
    let response = if is_head { without_body(response) } else { response };
    response.map(|body| Body::new(Answer { body, rest: Bytes::new(), has_begun: false, part }))
}

/// The answer to a HEAD: hyper leaves it to us here.
fn without_body(mut response: Response) -> Response {
    if let Some(length) = response.body().size_hint().exact().filter(|length| *length > 0) {
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    response.map(|_| Body::empty())
}

impl UnderWay {
    fn begin(&self) -> u64 {
        let mut calls = self.calls.lock();
        calls.last += 1;
        let number = calls.last;
        calls.waiting.insert(number, Waiting::default());
        number
    }

    /// Resolves when a reader has taken nothing for too long.
    async fn stuck(&self) {
        loop {
            sleep(LOOK_PAUSE).await;
            if self.calls.lock().waiting.values().any(Waiting::is_late) {
                return;
            }
        }
    }

    /// Resolves when no call has come for as long as a head may take.
    async fn silent(&self) {
        sleep(HEAD_TIMEOUT).await;
        if self.calls.lock().last > 0 {
            std::future::pending::<()>().await;
        }
    }

    /// Resolves when the calls are over that there are now, and the last answer had its time. Those
    /// that come later are refused, and not waited for.
    async fn over(&self) {
        let upto = self.calls.lock().last;
        loop {
            {
                let calls = self.calls.lock();
                let is_over = calls.waiting.range(..=upto).next().is_none();
                if is_over && calls.ended.is_none_or(|ended| ended.elapsed() > LAST_TIME) {
                    return;
                }
            }
            sleep(OVER_PAUSE).await;
        }
    }
}

/// A call among those that are under way, until its answer is read or given up.
struct Part {
    number: u64,
    calls: Arc<UnderWay>,
    _call: Option<(Call, Option<OwnedSemaphorePermit>)>,
}

impl Part {
    /// Notes whether it waits for its reader from now on.
    fn waits(&self, waits: bool) {
        if let Some(waiting) = self.calls.calls.lock().waiting.get_mut(&self.number) {
            waiting.since = waits.then(Instant::now);
        }
    }

    /// All of its answer must be read in time: it has an end.
    fn ends(&self) {
        if let Some(waiting) = self.calls.calls.lock().waiting.get_mut(&self.number) {
            waiting.until = Some(Instant::now() + ANSWER_TIME_MAX);
        }
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let mut calls = self.calls.calls.lock();
        calls.waiting.remove(&self.number);
        if self._call.is_some() {
            calls.ended = Some(Instant::now());
        }
        self.calls.answered.notify_one();
    }
}

/// The body of an answer. hyper asks for a piece of it once its reader has room for more than it
/// was given, and for its end as well: so no more than a piece is ever kept for one that takes
/// nothing.
struct Answer {
    body: Body,
    /// What has come of the body, and was not asked for yet.
    rest: Bytes,
    has_begun: bool,
    part: Part,
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        this.has_begun = true;
        this.part.waits(false);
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

        // The last byte by itself: hyper asks for more once there is room for one, and what it was
        // given then is queued without a bound.
        let length = this.rest.len().saturating_sub(1).clamp(1, PIECE_BYTES);
        // A copy: a part of it would keep all of it.
        let piece = Bytes::copy_from_slice(&this.rest.split_to(length.min(this.rest.len())));
        this.part.waits(true);
        Poll::Ready(Some(Ok(Frame::data(piece))))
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

    use super::*;
    use crate::http::conn::base_path::BasePath;
    use crate::http::conn::idle::{Connection, Idle};
    use crate::http::conn::linger::Linger;
    use crate::http::conn::server::{Requests, Server};
    use crate::node::descriptors::Descriptors;

    const LENGTH: usize = 100_000;

    fn requests(idle: &Arc<Idle>, is_surplus: bool) -> Requests {
        let descriptors = Descriptors::acquire(0).unwrap();
        let server = Server::new(1, descriptors, None, BasePath::default());
        server.open(Router::new().route("/healthz", get(async || vec![b'a'; LENGTH])));
        Requests {
            server: Arc::new(server),
            connection: Connection::new(idle),
            linger: Linger::default(),
            from: None,
            client: None,
            is_refused: false,
            is_surplus,
        }
    }

    /// Asks once over a connection with so much room for answers, and reads what comes.
    async fn ask(is_surplus: bool, room: u32, ending: impl Future<Output = ()>) -> usize {
        let (client, server) = tokio::io::duplex(1024 * 1024);
        let idle = Arc::default();
        let serving = serve(server, requests(&idle, is_surplus), ending);
        let asking = async {
            let mut builder = h2::client::Builder::new();
            let built = builder.initial_window_size(room).handshake::<_, Bytes>(client).await;
            let (mut sending, connection) = built.unwrap();
            let driving = tokio::spawn(connection);
            let request = Request::get("http://a/healthz").body(()).unwrap();
            let (answer, _) = sending.send_request(request, true).unwrap();

            let mut body = answer.await.unwrap().into_body();
            let mut read = 0;
            while let Some(Ok(piece)) = body.data().await {
                read += piece.len();
                if room > 0 {
                    body.flow_control().release_capacity(piece.len()).unwrap();
                }
            }
            // The connection is kept, and ends by itself.
            let _ = driving.await;
            drop(sending);
            read
        };
        tokio::join!(serving, asking).1
    }

    #[tokio::test]
    async fn a_connection_ends_with_its_answers_whatever_its_client_wants() {
        let began = Instant::now();
        assert_eq!(ask(true, 50_000, std::future::pending()).await, LENGTH);
        assert_eq!(ask(false, 50_000, sleep(OVER_PAUSE)).await, LENGTH);
        assert!(began.elapsed() < PIECE_TIME_MAX, "nobody had to be given up");
    }

    #[tokio::test]
    async fn a_reader_that_takes_nothing_is_given_up() {
        let calls = Arc::new(UnderWay::default());
        let late = Instant::now().checked_sub(PIECE_TIME_MAX).unwrap();
        let number = calls.begin();
        let part = Part { number, calls: Arc::clone(&calls), _call: None };
        calls.calls.lock().waiting.insert(number, Waiting { since: Some(late), until: None });
        calls.stuck().await;
        drop(part);
        calls.over().await;
    }
}
