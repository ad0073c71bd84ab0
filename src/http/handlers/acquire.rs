//! Acquire, and waiting for its turn.

use std::fmt::Write;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ratequeue_api::{AcquireRequest, Lease, Problem, header as names};
use ratequeue_limiter::{
    Acquire, LimitUsage, Metadata, Phase, Priority, RequestId, ResourceName, TtlMs, WaitMs,
};

use crate::http::convert;
use crate::http::extract::{BufferedRequest, RequestKey, ResourcePath};
use crate::http::problem::Failure;
use crate::http::respond::respond;
use crate::http::response::json_response;
use crate::service::{Acquired, Service};

/// Room for what is said of a limit in a header; more is made when that is not enough.
const LIMIT_TEXT_LEN: usize = 64;

/// Acquire: granted at once, after a wait in the queue, or not.
#[utoipa::path(
    post, path = "/v1/resources/{name}/acquire", tag = "leases",
    params(("name" = String, Path, description = "The resource"),
           ("Idempotency-Key" = Option<String>, Header, description = "1 to 128 visible ASCII characters")),
    request_body = AcquireRequest,
    responses(
        (status = 200, description = "Granted: it is held now", body = Lease,
         headers(("ratelimit-policy" = String, description = "The limits of the resource"),
                 ("ratelimit" = String, description = "What is left of them"))),
        (status = 202, description = "Still in the queue when hold_ms was over; ask again with the same key", body = Lease,
         headers(("location" = String, description = "Where to look at the lease"))),
        (status = 400, description = "Malformed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "No such resource", body = Problem, content_type = "application/problem+json"),
        (status = 410, description = "The lease of this key has ended", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "The load can never fit, or the key was used before", body = Problem, content_type = "application/problem+json"),
        (status = 429, description = "Not now", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "No quorum, unknown outcome, or the node is stopping", body = Problem, content_type = "application/problem+json"),
        (status = 507, description = "The disk is nearly full", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn acquire(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(request): RequestKey,
    call: BufferedRequest,
) -> Result<Response, Failure> {
    let body: AcquireRequest = call.json()?;
    let hold = Duration::from_millis(body.hold_ms);
    let acquire = asked(request, resource, body)?;

    let answered = service.acquire(&acquire, hold, &call.into_incoming()).await?;
    Ok(respond(answered, |untold, group| acquired(untold.tell(), group)))
}

/// What a call asks for, checked.
pub fn asked(
    request: RequestId,
    resource: ResourceName,
    body: AcquireRequest,
) -> Result<Acquire, Failure> {
    Ok(Acquire {
        request,
        resource,
        load: convert::load(body.load)?,
        priority: Priority::new(body.priority)?,
        wait_ms: WaitMs::new(body.wait_ms)?,
        ttl_ms: body.ttl_ms.map(TtlMs::new).transpose()?,
        metadata: Metadata::new(body.metadata)?,
    })
}

/// 200 for a lease that is held, 202 for one that waits.
pub fn status(acquired: &Acquired) -> StatusCode {
    match acquired.lease.phase {
        Phase::Waiting(_) => StatusCode::ACCEPTED,
        Phase::Held(_) | Phase::Ended(_) => StatusCode::OK,
    }
}

/// The lease as it is told to whoever acquired it.
pub fn told(acquired: &Acquired, group: &str) -> Lease {
    let mut lease = convert::lease(&acquired.lease, group, false);
    convert::take_off(&mut lease, acquired.at.elapsed());
    lease
}

/// 200 with what is left of the limits, or 202 with where to look.
fn acquired(acquired: Acquired, group: &str) -> Response {
    let status = status(&acquired);
    let lease = told(&acquired, group);
    let mut response = (status, json_response(&lease)).into_response();

    let headers = response.headers_mut();
    if status == StatusCode::ACCEPTED {
        let location = HeaderValue::try_from(format!("/v1/leases/{}", lease.id));
        headers.extend(location.ok().map(|location| (header::LOCATION, location)));
    } else if let Some(limits) = &acquired.limits {
        rate_limit_headers(headers, limits);
    }
    response
}

/// The IETF's RateLimit header fields: each limit's policy, and what is left of it.
fn rate_limit_headers(headers: &mut HeaderMap, limits: &[LimitUsage]) {
    let room = LIMIT_TEXT_LEN * limits.len();
    let (mut policy, mut left) = (String::with_capacity(room), String::with_capacity(room));
    for (nth, limit) in limits.iter().enumerate() {
        let comma = if nth == 0 { "" } else { ", " };
        // Text always has room for more.
        let _ = write!(policy, "{comma}\"{}\";q={}", limit.name, limit.quota);
        let _ = write!(left, "{comma}\"{}\";r={}", limit.name, limit.remaining);
        let _ = match limit.window_ms {
            Some(ms) => write!(policy, ";w={}", ms.div_ceil(1000)),
            None => write!(policy, ";qu=\"concurrent-requests\""),
        };
        if let Some(ms) = limit.next_in_ms {
            let _ = write!(left, ";t={}", ms.div_ceil(1000));
        }
    }
    for (name, text) in [(names::RATE_LIMIT_POLICY, policy), (names::RATE_LIMIT, left)] {
        if let Ok(value) = HeaderValue::try_from(text) {
            headers.insert(HeaderName::from_static(name), value);
        }
    }
}
