//! The acquire handlers, for one resource and for a pool.

use std::fmt::Write;
use std::time::Duration;

use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ratequeue_api::acquire::PoolRequest;
use ratequeue_api::{AcquireOptions, LeaseDetail, header as names};
use ratequeue_limiter::{
    Acquire, Action, Bounds, Cost, LimitUsage, Metadata, Phase, Priority, RequestId, ResourceName,
    TtlMs, WaitMs,
};
use tokio::time::Instant;

use super::respond;
use crate::http::convert;
use crate::http::convert::lanes::CEILING;
use crate::http::extract::{BufferedRequest, RequestKey, ResourcePath};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::{AcquireItem, Acquired, RequestContext, Service};

/// Initial capacity of a `RateLimit` header for each limit.
const BYTES_PER_LIMIT: usize = 64;
/// The largest integer in a structured header field (RFC 9651).
const HEADER_INTEGER_MAX: u64 = 999_999_999_999_999;

/// Acquire a lease
///
/// Grants the lease at once, after a wait in the queue, or rejects the request. Only a 200 is a
/// grant: a 202 means that the lease is still waiting.
#[utoipa::path(
    post, path = "/v1/resources/{name}/acquire", tag = "leases",
    params(("name" = String, Path)),
    request_body = AcquireOptions,
    responses(
        (status = 200, description = "The lease is held", body = LeaseDetail,
         headers(("ratelimit-policy" = String, description = "The limits of the resource, without its budgets"),
                 ("ratelimit" = String, description = "The remaining quota of each limit"))),
        (status = 202, description = "Not granted: the lease was still waiting when hold_ms ended. Retry with the same Idempotency-Key", body = LeaseDetail,
         headers(("location" = String, description = "The path of the lease"))),
        (status = 404, description = "The resource or one of its budgets does not exist, and no template matches its name"),
        (status = 410, description = "The lease of this idempotency key has ended"),
        (status = 422, description = "The load can never fit, a budget is not eligible, or the idempotency key was used for another request"),
        (status = 429, description = "The resource or a budget is exhausted or paused, the queue is full, or the wait timed out"),
    )
)]
pub async fn acquire(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let body: AcquireOptions = request.json()?;
    let item = item(key, (resource, Vec::new()), body, request.into_context())?;
    acquire_one(&service, item).await
}

/// Acquire a lease from a pool
///
/// Grants a lease of the first resource in `any_of` that can grant at once. Otherwise the request
/// waits in the queue of each, and the first grant wins. `resource` names the one that was charged.
#[utoipa::path(
    post, path = "/v1/acquire", tag = "leases",
    request_body = PoolRequest,
    responses(
        (status = 200, description = "The lease is held", body = LeaseDetail,
         headers(("ratelimit-policy" = String, description = "The limits of the resource that granted, without its budgets"),
                 ("ratelimit" = String, description = "The remaining quota of each limit"))),
        (status = 202, description = "Not granted: the lease was still waiting when hold_ms ended. Retry with the same Idempotency-Key", body = LeaseDetail,
         headers(("location" = String, description = "The path of the lease"))),
        (status = 404, description = "One of the resources, or a budget, does not exist"),
        (status = 410, description = "The lease of this idempotency key has ended"),
        (status = 422, description = "The resources have different placements, the load fits none of them, a budget is not eligible, or the idempotency key was used for another request"),
        (status = 429, description = "No resource can grant or queue the request, or the wait timed out"),
    )
)]
pub async fn acquire_any(
    State(service): State<Service>,
    RequestKey(key): RequestKey,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let (any_of, body) = request.json::<PoolRequest>()?.into_parts();
    acquire_one(&service, item(key, pool(&any_of)?, body, request.into_context())?).await
}

async fn acquire_one(service: &Service, item: AcquireItem) -> Result<Response, Failure> {
    let item = AcquireItem { with_limits: true, ..item };
    Ok(respond(service.acquire(&item).await?, acquire_response))
}

/// The resource of an acquire, and the further resources of a pool.
pub type Members = (ResourceName, Vec<ResourceName>);

/// Validates the resources of a pool.
pub fn pool(any_of: &[String]) -> Result<Members, Failure> {
    let bad = |why: String| Failure::bad_request(format!("any_of{why}."));
    if !Bounds::POOL.contains(any_of.len() as u64) {
        return Err(bad(format!(" must name {} resources, not {}", Bounds::POOL, any_of.len())));
    }
    let mut names = Vec::new();
    for (nth, text) in any_of.iter().enumerate() {
        let name = ResourceName::new(text).map_err(|why| bad(format!("[{nth}]: {why}")))?;
        if names.contains(&name) {
            return Err(bad(format!(" names {name} twice")));
        }
        names.push(name);
    }
    Ok((names.remove(0), names))
}

/// Validates and authorizes an acquire.
pub fn item(
    request: RequestId,
    (resource, alternatives): Members,
    body: AcquireOptions,
    context: RequestContext,
) -> Result<AcquireItem, Failure> {
    for name in std::iter::once(&resource).chain(&alternatives) {
        context.caller.check(Action::Acquire, name)?;
    }
    let acquire = Acquire {
        request,
        resource,
        load: convert::load(body.load)?,
        priority: Priority::new(body.priority)?,
        wait_ms: WaitMs::new(body.wait_ms)?,
        ttl_ms: body.ttl_ms.map(TtlMs::new).transpose()?,
        metadata: Metadata::new(body.metadata)?,
        lane: convert::lanes::name(body.lane.as_deref())?,
        alternatives,
    };
    let hold_until = Instant::now() + Duration::from_millis(body.hold_ms);
    Ok(AcquireItem { acquire, context, hold_until, with_limits: false, _key_slot: None })
}

/// Returns the status and the body for an acquire: 200 if it is held, 202 if it is waiting.
pub fn status_and_body(acquired: Acquired, group: &str) -> (StatusCode, LeaseDetail) {
    let status = match acquired.lease.phase {
        Phase::Waiting(_) => StatusCode::ACCEPTED,
        Phase::Held(_) | Phase::Ended(_) => StatusCode::OK,
    };
    let mut lease = convert::lease(&acquired.lease, group, false);
    lease.warnings = acquired.warnings;
    (status, lease)
}

fn acquire_response(mut acquired: Acquired, group: &str) -> Response {
    let limits = acquired.limits.take();
    let (status, lease) = status_and_body(acquired, group);
    let mut response = (status, json_response(&lease)).into_response();

    let headers = response.headers_mut();
    if status == StatusCode::ACCEPTED {
        let location = HeaderValue::try_from(format!("/v1/leases/{}", lease.id));
        headers.extend(location.ok().map(|location| (header::LOCATION, location)));
    } else if let Some((limits, lane)) = &limits {
        rate_limit_headers(headers, limits, &lane.ceilings);
    }
    response
}

/// Adds the IETF `RateLimit-Policy` and `RateLimit` headers. Each ceiling of the lane is a policy of its
/// own, and also bounds what remains of its limit.
fn rate_limit_headers(headers: &mut HeaderMap, limits: &[LimitUsage], ceilings: &[LimitUsage]) {
    let capacity = BYTES_PER_LIMIT * (limits.len() + ceilings.len());
    let (mut policy, mut left) = (String::with_capacity(capacity), String::with_capacity(capacity));
    let all = limits.iter().map(|it| ("", it)).chain(ceilings.iter().map(|it| (CEILING, it)));
    for (nth, (kind, limit)) in all.enumerate() {
        let (comma, name) = (if nth == 0 { "" } else { ", " }, &limit.name);
        let ceiling = ceilings.iter().find(|it| it.name == *name && it.remaining < limit.remaining);
        let LimitUsage { remaining, next_in_ms, .. } = *ceiling.unwrap_or(limit);
        // Writing to a string cannot fail.
        let _ = write!(policy, "{comma}\"{kind}{name}\";q={}", limit.quota.min(HEADER_INTEGER_MAX));
        let _ = write!(left, "{comma}\"{kind}{name}\";r={}", remaining.min(HEADER_INTEGER_MAX));
        let _ = match limit.window_ms {
            Some(ms) => write!(policy, ";w={}", ms.div_ceil(1000)),
            None => write!(policy, ";qu=\"concurrent-requests\""),
        };
        // The draft's `qu` takes only registered units, so others go into a vendor parameter.
        if limit.cost != Cost::One {
            let _ = write!(policy, ";ratequeue-unit=\"{}\"", convert::cost_name(&limit.cost));
        }
        if let Some(ms) = next_in_ms {
            let _ = write!(left, ";t={}", ms.div_ceil(1000).min(HEADER_INTEGER_MAX));
        }
    }
    for (name, text) in [(names::RATE_LIMIT_POLICY, policy), (names::RATE_LIMIT, left)] {
        if let Ok(value) = HeaderValue::try_from(text) {
            headers.insert(HeaderName::from_static(name), value);
        }
    }
}
