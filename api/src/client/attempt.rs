//! A single attempt of a request, sent to one node.

use std::time::{Duration, Instant};

use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::batch::Item;
use super::error::Unavailable;
use super::nodes::subject_of;
use super::tls::{is_certificate_error, reason};
use super::{Client, ClientError, millis};
use crate::acquire::Cancel;
use crate::error::{ErrorCode, Problem};
use crate::header;

/// A node that has not responded this long after the end of a long poll counts as hung.
const HUNG_AFTER: Duration = Duration::from_millis(500);
/// A timeout is no sign of dead connections if the node has responded this recently.
const RESPONSIVE_FOR: Duration = Duration::from_secs(1);

/// A request, identical in every attempt.
#[derive(Debug)]
pub(super) struct Request<'a> {
    pub method: Method,
    pub path: &'a str,
    /// The resource or group, for routing.
    pub subject: Option<String>,
    pub key: &'a str,
    pub body: Option<Vec<u8>>,
    pub share: TimeShare,
    /// How long the server may keep the request open.
    pub hold: Duration,
    /// The lease is queued, and retries keep its position.
    pub is_queued: bool,
    /// The request as a batch item, if it may be batched.
    pub item: Option<Item>,
    /// The request waits briefly for others to batch with.
    pub lingers: bool,
    /// Sends `RateQueue-Deadline-Ms`.
    pub deadline: Option<Duration>,
    /// Sends `RateQueue-Cancel`.
    pub cancel: Option<Cancel>,
    /// Sends `If-None-Match: *`.
    pub create_only: bool,
    /// Sends `If-Match` with this version.
    pub version: Option<u64>,
}

/// The share of the remaining time that one attempt may use, leaving the rest for other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeShare {
    Half,
    /// For extends, where a failure of all attempts loses the lease.
    Third,
    /// A fixed timeout, for cluster operations that only one node can perform.
    OneNode,
}

impl<'a> Request<'a> {
    pub fn new<B: Serialize>(
        method: Method,
        path: &'a str,
        key: &'a str,
        body: Option<&B>,
        share: TimeShare,
    ) -> Result<Self, ClientError> {
        let body = body.map(serde_json::to_vec).transpose();
        let body = body.map_err(|error| ClientError::Configuration(error.to_string()))?;
        let subject = subject_of(path);
        let hold = Duration::ZERO;
        Ok(Self {
            method,
            path,
            subject,
            key,
            body,
            share,
            hold,
            is_queued: false,
            item: None,
            lingers: false,
            deadline: None,
            cancel: None,
            create_only: false,
            version: None,
        })
    }

    /// Returns true for a request about existing leases, such as an extend or a release.
    fn is_for_lease(&self) -> bool {
        self.path.starts_with("/v1/leases/") || self.path == "/v1/release:batch"
    }
}

pub(super) type AttemptResult = Result<Response, AttemptError>;

/// A successful response.
#[derive(Debug, Clone)]
pub(super) struct Response {
    url: String,
    status: StatusCode,
    pub body: Vec<u8>,
    /// When the attempt was sent.
    pub sent: Instant,
    /// The `RateLimit` header.
    pub ratelimit: Option<String>,
}

impl Response {
    pub fn read<A: DeserializeOwned>(&self) -> Result<A, ClientError> {
        // An empty response parses as `()`.
        let body: &[u8] = if self.status == StatusCode::NO_CONTENT { b"null" } else { &self.body };
        serde_json::from_slice(body)
            .map_err(|error| ClientError::Foreign(self.url.clone(), error.to_string()))
    }

    /// Converts one item of a batch response to the result of a single request.
    pub fn part(&self, item: &RawValue) -> AttemptResult {
        #[derive(Deserialize)]
        struct Part {
            status: u16,
            ratelimit: Option<String>,
        }
        let part = serde_json::from_str::<Part>(item.get()).ok();
        let status = part.as_ref().and_then(|part| StatusCode::from_u16(part.status).ok());
        let ratelimit = part.and_then(|part| part.ratelimit);
        outcome(&self.url, status.unwrap_or(self.status), ratelimit, item.get().into(), self.sent)
    }
}

/// The reason an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// No connection was made, so nothing was sent.
    NotConnected,
    /// No response arrived in time.
    TimedOut,
    /// The connection closed before the response.
    Disconnected,
    /// A proxy responded instead of the node.
    Gateway,
    /// A node returned a transient error.
    Transient { no_effect: bool, is_busy: bool },
    /// A permanent error, a response that is not from a node, or an invalid request.
    Final { no_effect: bool },
}

impl Cause {
    /// Returns true if the attempt certainly had no effect.
    pub fn no_effect(self) -> bool {
        match self {
            Self::NotConnected => true,
            Self::Transient { no_effect, .. } | Self::Final { no_effect } => no_effect,
            Self::TimedOut | Self::Disconnected | Self::Gateway => false,
        }
    }

    fn of_transport(error: &reqwest::Error) -> Self {
        if error.is_connect() {
            Self::NotConnected
        } else if error.is_timeout() {
            Self::TimedOut
        } else {
            Self::Disconnected
        }
    }

    pub fn of_problem(problem: &Problem) -> Self {
        let (no_effect, is_busy) =
            (problem.no_effect(), problem.code == ErrorCode::TooManyRequests);
        if problem.status >= 500 || is_busy {
            Self::Transient { no_effect, is_busy }
        } else {
            Self::Final { no_effect }
        }
    }

    /// Classifies a failure without a problem body. A 3xx or 4xx was rejected before it reached a
    /// node.
    fn of_status(status: StatusCode) -> Self {
        if status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT {
            Self::Gateway
        } else {
            Self::Final { no_effect: !status.is_success() }
        }
    }
}

/// A failed attempt.
#[derive(Debug, Clone)]
pub(super) struct AttemptError {
    pub cause: Cause,
    /// Time until the failure.
    pub elapsed: Duration,
    pub error: ClientError,
    /// The HTTP status, if there was a response.
    pub status: Option<StatusCode>,
    /// The `RateLimit` header.
    pub ratelimit: Option<Box<str>>,
}

impl From<ClientError> for AttemptError {
    fn from(error: ClientError) -> Self {
        Self {
            cause: Cause::Final { no_effect: true },
            elapsed: Duration::ZERO,
            error,
            status: None,
            ratelimit: None,
        }
    }
}

/// Marks a node as down when an overdue attempt is dropped, as by the caller's timeout, so that the
/// next request avoids the node.
struct HangDetector<'a> {
    client: &'a Client,
    url: &'a str,
    hung_at: Instant,
    is_over: bool,
}

impl Drop for HangDetector<'_> {
    fn drop(&mut self) {
        if !self.is_over && Instant::now() >= self.hung_at {
            self.client.nodes.silent(self.url);
            self.client.reset_unless_responsive(self.url);
        }
    }
}

impl Client {
    /// Sends a request to one node, once.
    pub(super) async fn attempt(
        &self,
        call: &Request<'_>,
        url: &str,
        timeout: Duration,
    ) -> AttemptResult {
        if self.nodes.take_failback(Instant::now()) {
            tokio::spawn(self.clone().fail_back());
        }
        let sent = Instant::now();
        let hung_at = sent + call.hold + HUNG_AFTER;
        let mut detector = HangDetector { client: self, url, hung_at, is_over: false };
        let outcome = match &call.item {
            Some(item) => self.exchange_batched(call, item, url, timeout, sent).await,
            None => self.exchange(call, url, timeout, sent).await,
        };
        detector.is_over = true;
        match &outcome {
            Ok(response) => self.warnings.emit_from(&response.body),
            Err(AttemptError { cause: Cause::TimedOut, .. }) => self.reset_unless_responsive(url),
            Err(AttemptError { cause: Cause::Disconnected, .. }) => self.connector.reset(),
            Err(AttemptError { cause: Cause::Transient { is_busy: true, .. }, .. }) => {
                self.nodes.record_busy();
            }
            Err(_) => {}
        }
        outcome
    }

    /// Closes the idle connections after a timeout, unless the node is only slow.
    fn reset_unless_responsive(&self, url: &str) {
        if self.nodes.responded(url).is_none_or(|at| at.elapsed() >= RESPONSIVE_FOR) {
            self.connector.reset();
        }
    }

    /// Sends a request without batching.
    pub(super) async fn exchange(
        &self,
        call: &Request<'_>,
        url: &str,
        timeout: Duration,
        sent: Instant,
    ) -> AttemptResult {
        let failure = |cause: Cause, error: ClientError| AttemptError {
            cause,
            elapsed: sent.elapsed(),
            error,
            status: None,
            ratelimit: None,
        };
        let lost = |error: reqwest::Error| {
            if error.is_builder() {
                let why = format!("cannot build the request: {}", reason(&error.without_url()));
                return ClientError::Configuration(why).into();
            }
            let cause = Cause::of_transport(&error);
            let why = Unavailable::from_transport(cause.no_effect(), &error, url);
            failure(cause, ClientError::Unavailable(why))
        };

        let response = self.send(|shared| {
            let reserved = call.is_for_lease().then(|| self.connector.reserved()).flatten();
            build(reserved.as_ref().unwrap_or(shared), call, url, timeout)
        });
        let response = response.await.map_err(lost)?;
        let text_of = |name| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
        let (leader, ratelimit) = (text_of(header::LEADER), text_of(header::RATE_LIMIT));
        let status = response.status();
        let body = response.bytes().await.map_err(lost)?.to_vec();

        let outcome = outcome(url, status, ratelimit, body, sent);
        // A gateway's error is no sign of the node behind it.
        if !matches!(outcome, Err(AttemptError { cause: Cause::Gateway, .. })) {
            self.nodes.mark_up(url, sent);
        }
        let is_from_node = outcome.as_ref().err().is_none_or(|it| it.error.code().is_some());
        if is_from_node && !status.is_server_error() {
            self.nodes.record_response(url);
        }
        if let (Some(leader), Some(subject)) = (leader, &call.subject)
            && !self.nodes.is_outdated(sent)
        {
            self.follow_hint(subject, &leader);
        }
        outcome
    }

    /// Sends a request with the API key. If the key or the node's certificate is rejected and the
    /// corresponding file has changed, sends it again; the first attempt had no effect.
    pub(super) async fn send(
        &self,
        build: impl Fn(&reqwest::Client) -> reqwest::RequestBuilder,
    ) -> reqwest::Result<reqwest::Response> {
        let mut reloads_left = 2;
        loop {
            let ((trust, http), api_key) = (self.connector.get(), self.api_key.get());
            let result = match &api_key {
                Some(api_key) => build(&http).bearer_auth(api_key.expose()).send().await,
                None => build(&http).send().await,
            };
            let reloaded = match &result {
                Ok(response) => {
                    response.status() == StatusCode::UNAUTHORIZED
                        && self.api_key.reload(api_key.as_ref())
                }
                Err(error) => is_certificate_error(error) && self.connector.reload(&trust),
            };
            if !reloaded || reloads_left == 0 {
                return result;
            }
            reloads_left -= 1;
        }
    }
}

fn build(
    http: &reqwest::Client,
    call: &Request<'_>,
    url: &str,
    timeout: Duration,
) -> reqwest::RequestBuilder {
    let mut request = http
        .request(call.method.clone(), format!("{url}{}", call.path))
        .timeout(timeout)
        .header(header::IDEMPOTENCY_KEY, call.key);
    if let Some(deadline) = call.deadline {
        request = request.header(header::DEADLINE, millis(deadline));
    }
    if let Some(cancel) = call.cancel {
        request = request.header(header::CANCEL, cancel.as_str());
    }
    if call.create_only {
        request = request.header("if-none-match", "*");
    }
    if let Some(version) = call.version {
        request = request.header("if-match", format!("\"{version}\""));
    }
    if let Some(body) = &call.body {
        request = request.header("content-type", "application/json").body(body.clone());
    }
    request
}

fn outcome(
    url: &str,
    status: StatusCode,
    ratelimit: Option<String>,
    body: Vec<u8>,
    sent: Instant,
) -> AttemptResult {
    if status.is_success() {
        return Ok(Response { url: url.to_owned(), status, body, sent, ratelimit });
    }
    let (cause, error) = rejection(url, status, &body);
    Err(AttemptError {
        cause,
        elapsed: sent.elapsed(),
        error,
        status: Some(status),
        ratelimit: ratelimit.map(Into::into),
    })
}

/// Classifies an error response.
pub(super) fn rejection(url: &str, status: StatusCode, body: &[u8]) -> (Cause, ClientError) {
    match serde_json::from_slice::<Problem>(body).ok() {
        Some(problem) => (Cause::of_problem(&problem), ClientError::Problem(Box::new(problem))),
        None => {
            let error = ClientError::Foreign(url.to_owned(), format!("status {status}"));
            (Cause::of_status(status), error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_response_is_classified_by_its_status() {
        for (status, cause) in [
            (500, Cause::Gateway),
            (502, Cause::Gateway),
            (504, Cause::Gateway),
            (408, Cause::Gateway),
            (404, Cause::Final { no_effect: true }),
            (302, Cause::Final { no_effect: true }),
        ] {
            assert_eq!(Cause::of_status(StatusCode::from_u16(status).unwrap()), cause, "{status}");
        }
    }
}
