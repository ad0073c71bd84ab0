//! HTTP/1.1 connections.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::Response;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use ratequeue_api::{ErrorCode, header as names};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;

use super::head_timer::HeadTimer;
use super::idle::InFlight;
use super::server::Session;
use super::tls::ClientStream;
use super::{HEAD_BYTES_MAX, HEAD_TIMEOUT, is_release};
use crate::http::problem::Failure;

/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 64;
/// Bounds of [`linger`]: bytes, total time, and time without data.
const LINGER_BYTES_MAX: u64 = 16 * 1024 * 1024;
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);
const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves a connection until the client closes it or `shutdown` resolves.
pub async fn serve(stream: ClientStream, session: Session, shutdown: impl Future<Output = ()>) {
    let (has_unread_body, is_releasing) = (AtomicBool::new(false), &AtomicBool::new(false));
    let mut io = Intercepted { stream, parse_error: None, is_releasing };
    let service = service_fn(|request: hyper::Request<Incoming>| {
        let (in_flight, has_unread_body) = (session.connection.begin_request(), &has_unread_body);
        is_releasing.store(is_release(request.uri().path()), Ordering::Relaxed);
        // With `max_headers` set, hyper would copy two large arrays for each request.
        let responding = match request.headers().len() {
            ..=HEADERS_MAX => session.respond(request),
            _ => session.reject(&request, head_too_large()),
        };
        let is_tls = session.server.tls.is_some();
        responding.map(move |mut response| {
            is_releasing.store(false, Ordering::Relaxed);
            // A new connection would not wait unread, and would cost a handshake.
            if is_tls && response.status() == StatusCode::TOO_MANY_REQUESTS {
                response.headers_mut().remove(header::CONNECTION);
            }
            // Handlers set `Connection: close` when they respond without reading the body.
            has_unread_body
                .store(response.headers().contains_key(header::CONNECTION), Ordering::Relaxed);
            Ok::<_, Infallible>(busy_while_streaming(response, in_flight))
        })
    });

    let mut builder = Builder::new();
    builder.timer(HeadTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    builder.keep_alive(!session.is_single_use());
    builder.max_buf_size(HEAD_BYTES_MAX);

    let is_intact = {
        let mut serving = pin!(builder.serve_connection(TokioIo::new(&mut io), service));
        // Polling the shutdown signal takes locks, so this wrapper polls it only after a wakeup.
        let mut shutdown = FuturesUnordered::from_iter([shutdown]);
        tokio::select! {
            biased;
            _ = shutdown.next() => {
                serving.as_mut().graceful_shutdown();
                serving.await.is_ok()
            }
            result = serving.as_mut() => result.is_ok(),
        }
    };

    // Errors from here on mean that the client is gone.
    let Intercepted { mut stream, parse_error, .. } = io;
    if let Some(failure) = parse_error {
        let response = crate::http::refusal(session.server.node, &HeaderMap::new(), failure);
        let _ = stream.write_all(&encode(response).await).await;
    } else if !is_intact {
        return;
    }
    if stream.shutdown().await.is_ok() && has_unread_body.load(Ordering::Relaxed) {
        let _ = timeout(LINGER_TIMEOUT, linger(stream)).await;
    }
}

fn head_too_large() -> Failure {
    let detail = format!(
        "The request line and headers exceed {HEAD_BYTES_MAX} bytes or {HEADERS_MAX} headers."
    );
    Failure::new(ErrorCode::HeadTooLarge, detail)
}

/// Keeps the connection from counting as idle until a streaming response has ended.
fn busy_while_streaming(response: Response, in_flight: InFlight) -> Response {
    if response.body().size_hint().exact().is_some() {
        return response;
    }
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _ = &in_flight;
            frame
        }))
    })
}

/// Discards the rest of a rejected request. Closing with unread data would send a TCP reset, which
/// the client would see instead of the response.
async fn linger(stream: ClientStream) {
    let (mut stream, mut buffer) = (stream.take(LINGER_BYTES_MAX), vec![0; 16 * 1024]);
    while let Ok(Ok(1..)) = timeout(LINGER_IDLE_TIMEOUT, stream.read(&mut buffer)).await {}
}

/// Serializes the last response of a connection.
pub async fn encode(response: Response) -> Vec<u8> {
    let (mut parts, body) = response.into_parts();
    parts.headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let mut head = format!("HTTP/1.1 {}\r\n", parts.status);
    for (name, value) in &parts.headers {
        head += &format!("{name}: {}\r\n", value.to_str().unwrap_or_default());
    }
    head += &format!("content-length: {}\r\n\r\n", body.len());
    [head.as_bytes(), &body].concat()
}

/// The stream as hyper sees it. hyper responds to a malformed request with an empty 400 or 431 and
/// offers no hook to change that, so this wrapper withholds that response and the shutdown.
/// [`serve`] then sends a problem document in its place.
///
/// hyper also drops a request when the stream ends, so the end is withheld until a release has its
/// response.
struct Intercepted<'a> {
    stream: ClientStream,
    parse_error: Option<Failure>,
    is_releasing: &'a AtomicBool,
}

impl Intercepted<'_> {
    /// Returns true, and records the cause, if `bytes` is a response that hyper generated. All
    /// other responses have the served-by header.
    fn withholds(&mut self, bytes: &[u8]) -> bool {
        let is_too_large = bytes.starts_with(b"HTTP/1.1 431 ");
        let served_by = names::SERVED_BY.as_bytes();
        let is_generated = (is_too_large || bytes.starts_with(b"HTTP/1.1 400 "))
            && bytes.ends_with(b"\r\n\r\n")
            && !bytes.windows(served_by.len()).any(|name| name.eq_ignore_ascii_case(served_by));
        if is_generated {
            self.parse_error = Some(if is_too_large {
                head_too_large()
            } else {
                Failure::bad_request("The request line or a header is not valid HTTP/1.1.")
            });
        }
        is_generated
    }
}

impl AsyncRead for Intercepted<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
        // The release runs in this task, so its progress causes the next read.
        if buffer.filled().len() == filled && self.is_releasing.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for Intercepted<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.withholds(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [bytes] = slices
            && self.withholds(bytes)
        {
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
