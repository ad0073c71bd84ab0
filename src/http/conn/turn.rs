//! The turn of a new connection on an [overloaded](crate::node::overload) node.
//!
//! A client whose request times out closes its connection, and opens another. Reading all those
//! requests could take the node's whole capacity, so a new connection waits unread if it begins with a
//! new acquire. If its client gives up meanwhile, it is closed without further work.
//!
//! Any other request may have to go first, and so may the request behind a TLS handshake.

use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use futures::FutureExt;
use ratequeue_api::header::IDEMPOTENCY_KEY;
use ratequeue_limiter::RequestId;
use tokio::net::TcpStream;

use crate::http::auth;
use crate::http::extract::{HasWaited, RequestKey};
use crate::node::overload::{Attempt, Flow};
use crate::service::{Caller, Service};

/// A connection is read after this long at the latest. The clients give up on an attempt after 4 s.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The bytes and the headers of a request that are looked at.
const PEEK_BYTES: usize = 2_048;
const HEADERS_MAX: usize = 32;

/// The client closed its connection before it was read.
#[derive(Debug)]
pub struct GaveUp;

/// Waits for a turn if the connection needs one.
///
/// # Errors
/// The connection should be closed.
pub async fn wait(
    stream: &TcpStream,
    from: Option<IpAddr>,
    service: &Service,
) -> Result<Option<HasWaited>, GaveUp> {
    let mut first = [0; PEEK_BYTES];
    let count = stream.peek(&mut first).await.map_err(|_| GaveUp)?;
    let first = first.get(..count).unwrap_or_default();
    let waited = async |path: &str, request: Option<RequestId>| {
        let (turns, attempt) =
            (service.turns(), Attempt { request: request.as_ref(), has_token: false });
        let mut turn = turns.ask(Flow::Connections { from, path: path.into() }, 1, attempt);
        turns.report.delayed.fetch_add(u64::from(turn.must_wait()), Relaxed);
        turn.wait(WAIT_MAX).await.then_some(HasWaited)
    };
    match Start::of(first) {
        Start::Acquire { path, request }
            if !request.as_ref().is_some_and(|it| service.has_lease_for(it)) =>
        {
            tokio::select! {
                biased;
                () = closed(stream) => Err(GaveUp),
                waited = waited(path, request) => Ok(waited),
            }
        }
        Start::NotHttp if closed(stream).now_or_never().is_some() => Err(GaveUp),
        Start::Acquire { .. } | Start::OtherRequest | Start::NotHttp => Ok(None),
    }
}

/// The first bytes of a connection. They only order the work: the request is checked later.
#[derive(Debug, PartialEq, Eq)]
enum Start<'a> {
    /// An acquire, or a batch that cannot have a poll. It has this id if its API key is valid.
    Acquire {
        path: &'a str,
        request: Option<RequestId>,
    },
    OtherRequest,
    /// Usually a TLS handshake.
    NotHttp,
}

impl<'a> Start<'a> {
    fn of(first: &'a [u8]) -> Self {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Request::new(&mut headers);
        // The fields are set as far as the bytes go.
        let _ = head.parse(first);
        let (Some(method), Some(path)) = (head.method, head.path) else { return Self::NotHttp };
        let is_zero = |rest: &str| rest.trim_start_matches([':', ' ']).starts_with('0');
        let never_waits =
            || String::from_utf8_lossy(first).split("\"wait_ms\"").skip(1).all(is_zero);
        let is_acquire =
            path.ends_with("/acquire") || (path.ends_with("/acquire:batch") && never_waits());
        if method == "POST" && is_acquire {
            Self::Acquire { path, request: request_id(head.headers) }
        } else {
            Self::OtherRequest
        }
    }
}

fn request_id(headers: &[httparse::Header<'_>]) -> Option<RequestId> {
    let parse = |it: &httparse::Header<'_>| {
        Some((HeaderName::try_from(it.name).ok()?, HeaderValue::from_bytes(it.value).ok()?))
    };
    let mut headers: HeaderMap = headers.iter().filter_map(parse).collect();
    let RequestKey(key) =
        RequestKey::of(&headers).ok().filter(|_| headers.contains_key(IDEMPOTENCY_KEY))?;
    Some(Caller::Unrestricted(auth::claimed_key(&mut headers)).name_request(&key))
}

/// Resolves when the client has closed the connection, even if its data is still unread.
#[cfg(target_os = "linux")]
async fn closed(stream: &TcpStream) {
    // The socket is not registered for urgent data, so only its end satisfies this interest.
    let _ = stream.ready(tokio::io::Interest::PRIORITY).await;
}

/// Only Linux reports that, so the connection is read in its turn.
#[cfg(not(target_os = "linux"))]
async fn closed(_: &TcpStream) {
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use ratequeue_limiter::KeyId;

    use super::*;
    use crate::auth::secret;

    fn acquire_path(first: &str) -> Option<&str> {
        if let Start::Acquire { path, .. } = Start::of(first.as_bytes()) {
            Some(path)
        } else {
            None
        }
    }

    #[test]
    fn a_request_id_is_scoped_to_the_api_key() {
        let (key, _) = secret::generate(KeyId(7));
        let id = |headers: &str| {
            let first = format!("POST /v1/acquire HTTP/1.1\r\n{headers}");
            let Start::Acquire { request, .. } = Start::of(first.as_bytes()) else { panic!() };
            request.map(|id| id.to_string())
        };
        assert_eq!(id("Host: a:1\r\n"), None);
        assert_eq!(id("Idempotency-Key: \"a\"\r\nCut-Of").unwrap(), "a");
        for name in ["Authorization: Bearer", "x-api-key:"] {
            let headers = format!("idempotency-key: a\r\n{name} {}\r\n\r\n{{}}", key.expose());
            assert_eq!(id(&headers).unwrap(), "0000000000000007:a");
        }
    }

    #[test]
    fn only_acquires_wait_and_no_batch_that_may_poll() {
        let request = |path, body| format!("POST {path} HTTP/1.1\r\n\r\n{body}");
        for path in ["/v1/acquire", "/v1/acquire:batch", "/base/v1/resources/a%2Fb/acquire"] {
            for body in ["", r#"{"load":5}"#, r#"{"wait_ms":0}"#, r#"{"wait_ms": 0}"#] {
                assert_eq!(acquire_path(&request(path, body)), Some(path), "{body}");
            }
        }
        let polls = r#"{"items":[{"wait_ms":0},{"wait_ms": 5}]}"#;
        assert_eq!(acquire_path(&request("/v1/acquire:batch", polls)), None);
        for other in [
            "",
            "\x16\x03\x01",
            "GET /readyz HTTP/1.1\r\n",
            "PRI * HTTP/2.0\r\n",
            "PUT /v1/resources/acquire HTTP/1.1\r\n",
            "POST /v1/resources/acquire/pause HTTP/1.1\r\n",
            "POST /v1/leases/eu.1/release HTTP/1.1\r\n",
            "POST /v1/release:batch HTTP/1.1\r\n",
        ] {
            let expected = if other.len() < 4 { Start::NotHttp } else { Start::OtherRequest };
            assert_eq!(Start::of(other.as_bytes()), expected, "{other}");
        }
    }
}
