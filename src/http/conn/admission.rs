//! The admission of a new connection on an [overloaded](crate::node::overload) node.
//!
//! Reading the acquires of a surge could take the node's whole capacity, so a new connection waits unread
//! if it begins with a new acquire. At its deadline it is rejected, still unread.
//!
//! Any other request may have to go first, and so may the request behind a TLS handshake. Such a
//! connection is skipped only if its client has gone.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use futures::FutureExt;
use percent_encoding::percent_decode_str;
use ratequeue_api::header::{CANCEL, DEADLINE, IDEMPOTENCY_KEY};
use ratequeue_limiter::{KeyId, LaneName, RequestId, ResourceName};
use serde::Deserialize;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::{http1, is_release};
use crate::http::delivery::{Delivery, HasWaited};
use crate::http::extract::RequestKey;
use crate::http::problem::Failure;
use crate::http::{auth, refusal};
use crate::node::overload::{Flow, Stage};
use crate::service::{Caller, Service};

/// A connection without a deadline is read after this long, because its acquire may be a long poll.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The time that a client has to read a rejection. Closing before it would reset the connection.
const LINGER: Duration = Duration::from_secs(2);
/// The bytes and the headers of a request that are looked at.
const PEEK_BYTES: usize = 2_048;
const HEADERS_MAX: usize = 32;

/// The client has gone, or its acquire has been rejected.
#[derive(Debug)]
pub struct Ended;

/// Waits for admission if the connection needs a ticket.
///
/// # Errors
/// The connection should be closed.
pub async fn wait(stream: &mut TcpStream, service: &Service) -> Result<Option<HasWaited>, Ended> {
    let mut first = [0; PEEK_BYTES];
    let count = stream.peek(&mut first).await.map_err(|_| Ended)?;
    let (path, mut headers, body) = match Start::of(first.get(..count).unwrap_or_default()) {
        Start::Acquire { path, headers, body } => (path, headers, body),
        Start::OtherRequest | Start::NotHttp if closed(stream).now_or_never().is_some() => {
            return Err(Ended);
        }
        Start::Release | Start::OtherRequest | Start::NotHttp => return Ok(None),
    };

    let (control, arrived) = (service.admission_control(), Instant::now());
    let answer_by = Delivery::of_headers(&headers, None).ok().and_then(|it| it.answer_by);
    let key = auth::claimed_key(&mut headers);
    let is_known = || request_id(key, &headers).is_some_and(|it| service.has_lease_for(&it));
    let ticket = control.issue_ticket(flow(key, path, body), 1, Stage::Unread, is_known);
    let Some(mut ticket) = ticket else { return Ok(None) };
    control.report.delayed.fetch_add(u64::from(ticket.must_wait()), Relaxed);
    let waited = tokio::select! {
        biased;
        () = closed(stream) => return Err(Ended),
        waited = ticket.wait(answer_by.unwrap_or(arrived + WAIT_MAX)) => waited,
    };
    drop(ticket);
    // During a stall, the right response depends on the resource.
    let Some(shed) = waited.err().filter(|_| answer_by.is_some() && !service.has_stall()) else {
        return Ok(Some(HasWaited(arrived)));
    };

    control.report.shed.fetch_add(1, Relaxed);
    let response = http1::encode(refusal(service.node_id(), &headers, Failure::shed(shed))).await;
    if stream.write_all(&response).await.is_ok() {
        let _ = timeout(LINGER, closed(stream)).await;
    }
    Err(Ended)
}

/// The first bytes of a connection. They only order the work: the request is checked later.
#[derive(Debug, PartialEq, Eq)]
enum Start<'a> {
    /// An acquire, or a batch with a deadline. A batch without one may be of polls.
    Acquire {
        path: &'a str,
        headers: HeaderMap,
        /// It is empty or incomplete if the rest has not arrived.
        body: &'a [u8],
    },
    /// It is read even if its client has gone.
    Release,
    OtherRequest,
    /// Usually a TLS handshake.
    NotHttp,
}

impl<'a> Start<'a> {
    fn of(first: &'a [u8]) -> Self {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Request::new(&mut headers);
        // The fields are set as far as the bytes go.
        let body = match head.parse(first) {
            Ok(httparse::Status::Complete(length)) => first.get(length..).unwrap_or_default(),
            Ok(httparse::Status::Partial) | Err(_) => &[],
        };
        let (Some(method), Some(path)) = (head.method, head.path) else { return Self::NotHttp };
        let parse = |it: &httparse::Header<'_>| {
            Some((HeaderName::try_from(it.name).ok()?, HeaderValue::from_bytes(it.value).ok()?))
        };
        let headers: HeaderMap = head.headers.iter().filter_map(parse).collect();
        let is_acquire = path.ends_with("/acquire")
            || (path.ends_with("/acquire:batch") && headers.contains_key(DEADLINE));
        if method == "POST" && is_acquire && !headers.contains_key(CANCEL) {
            Self::Acquire { path, headers, body }
        } else if is_release(path) {
            Self::Release
        } else {
            Self::OtherRequest
        }
    }
}

/// Returns the flow of an acquire, or of the first item of a batch.
fn flow(key: Option<KeyId>, path: &str, body: &[u8]) -> Flow {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Target {
        resource: Option<String>,
        any_of: Vec<String>,
        lane: Option<String>,
        items: Vec<Self>,
    }
    let mut target: Target = serde_json::from_slice(body).unwrap_or_default();
    let Target { resource, any_of, lane, .. } =
        std::mem::take(&mut target.items).into_iter().next().unwrap_or(target);
    let in_path = path.strip_suffix("/acquire").and_then(|it| it.split_once("/v1/resources/"));
    let in_path =
        in_path.map(|(_, name)| percent_decode_str(name).decode_utf8_lossy().into_owned());
    let resource = in_path.or(resource).or(any_of.into_iter().next());
    Flow {
        key,
        resource: resource.and_then(|name| ResourceName::new(&name).ok()),
        lane: lane.and_then(|name| LaneName::new(&name).ok()).unwrap_or(LaneName::DEFAULT),
    }
}

/// Returns the id that a request has if its API key is valid.
fn request_id(key: Option<KeyId>, headers: &HeaderMap) -> Option<RequestId> {
    let RequestKey(request) =
        RequestKey::of(headers).ok().filter(|_| headers.contains_key(IDEMPOTENCY_KEY))?;
    Some(Caller::Unrestricted(key).name_request(&request))
}

/// Resolves when the client has closed the connection, even if its data is still unread.
#[cfg(target_os = "linux")]
async fn closed(stream: &TcpStream) {
    // The socket is not registered for urgent data, so only its end satisfies this interest.
    let _ = stream.ready(tokio::io::Interest::PRIORITY).await;
}

/// Only Linux reports that, so the connection is read once it is admitted.
#[cfg(not(target_os = "linux"))]
async fn closed(_: &TcpStream) {
    std::future::pending().await
}

#[cfg(test)]
mod tests {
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
            let Start::Acquire { mut headers, .. } = Start::of(first.as_bytes()) else { panic!() };
            request_id(auth::claimed_key(&mut headers), &headers).map(|id| id.to_string())
        };
        assert_eq!(id("Host: a:1\r\n"), None);
        assert_eq!(id("Idempotency-Key: \"a\"\r\nCut-Of").unwrap(), "a");
        for name in ["Authorization: Bearer", "x-api-key:"] {
            let headers = format!("idempotency-key: a\r\n{name} {}\r\n\r\n{{}}", key.expose());
            assert_eq!(id(&headers).unwrap(), "0000000000000007:a");
        }
    }

    #[test]
    fn an_unread_acquire_has_the_flow_that_it_will_have_when_it_is_read() {
        for (path, body, expected) in [
            ("/base/v1/resources/a%2Fb/acquire", "", "acquires of a/b in lane default"),
            ("/v1/resources/a/acquire", r#"{"load":5,"lane":"x"}"#, "acquires of a in lane x"),
            ("/v1/acquire", r#"{"any_of":["a","b"]}"#, "acquires of a in lane default"),
            (
                "/v1/acquire:batch",
                r#"{"items":[{"resource":"a","lane":"x"},{}]}"#,
                "acquires of a in lane x",
            ),
            ("/v1/acquire:batch", r#"{"items":[{"resource":"a""#, "unread pools and batches"),
        ] {
            assert_eq!(flow(None, path, body.as_bytes()).to_string(), expected);
        }
    }

    #[test]
    fn only_acquires_wait_and_no_cleanup_or_batch_that_may_poll() {
        let request = |path, header| format!("POST {path} HTTP/1.1\r\n{header}\r\n\r\n");
        for path in ["/v1/acquire", "/v1/acquire:batch", "/base/v1/resources/a%2Fb/acquire"] {
            assert_eq!(acquire_path(&request(path, "RateQueue-Deadline-Ms: 500")), Some(path));
            assert_eq!(acquire_path(&request(path, "RateQueue-Cancel: unused")), None);
            let waits = acquire_path(&request(path, "Host: a")).is_some();
            assert_eq!(waits, !path.ends_with(":batch"), "{path}");
        }
        for other in [
            "",
            "\x16\x03\x01",
            "GET /readyz HTTP/1.1\r\n",
            "PRI * HTTP/2.0\r\n",
            "PUT /v1/resources/acquire HTTP/1.1\r\n",
            "POST /v1/resources/acquire/pause HTTP/1.1\r\n",
            "POST /v1/leases/eu.1/extend HTTP/1.1\r\n",
        ] {
            let expected = if other.len() < 4 { Start::NotHttp } else { Start::OtherRequest };
            assert_eq!(Start::of(other.as_bytes()), expected, "{other}");
        }
        for path in ["/v1/leases/eu.1/release", "/v1/release:batch"] {
            assert_eq!(Start::of(request(path, "Host: a").as_bytes()), Start::Release);
        }
    }
}
