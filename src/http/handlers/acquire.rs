//! The acquire handlers, for one resource and for a pool.

use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::acquire::PoolRequest;
use ratequeue_api::{AcquireRequest, Lease};
use ratequeue_limiter::{
    Acquire, Action, Bounds, Metadata, Priority, RequestId, ResourceName, TtlMs, WaitMs,
};
use tokio::time::Instant;

use crate::auth::Traffic;
use crate::http::delivery::Delivery;
use crate::http::extract::{BufferedRequest, RequestKey, ResourcePath, unquote};
use crate::http::problem::Failure;
use crate::http::response::{log_index, name_nodes};
use crate::http::{convert, grant, relayed};
use crate::service::{AcquireItem, Decided, RequestContext, Routed, Service};

/// Acquire a lease
///
/// Grants the lease at once, after a wait in the queue, or rejects the request. Only a 200 is a
/// grant: a 202 means that the lease is still waiting.
#[utoipa::path(
    post, path = "/v1/resources/{name}/acquire", operation_id = "acquireLease", tag = "leases",
    params(("name" = String, Path)),
    request_body = AcquireRequest,
    responses(
        (status = 200, description = "The lease is held", body = Lease),
        (status = 202, description = "Not granted: the lease was still waiting when hold_ms ended. Retry with the same Idempotency-Key", body = Lease,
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
    acquire_one(&service, &item_of(key, resource, request)?).await
}

/// Parses an acquire of one resource.
pub fn item_of(
    key: RequestId,
    resource: ResourceName,
    request: BufferedRequest,
) -> Result<AcquireItem, Failure> {
    let (body, delivery) = (request.json()?, Delivery::of(&request.parts)?);
    item(key, (resource, Vec::new()), body, request.into_context(), delivery)
}

/// Acquire a lease from a pool
///
/// Grants a lease of the first resource in `any_of` that can grant at once. Otherwise the request
/// waits in the queue of each, and the first grant wins. `resource` names the one that was charged.
#[utoipa::path(
    post, path = "/v1/acquire", operation_id = "acquireFromPool", tag = "leases",
    request_body = PoolRequest,
    responses(
        (status = 200, description = "The lease is held", body = Lease),
        (status = 202, description = "Not granted: the lease was still waiting when hold_ms ended. Retry with the same Idempotency-Key", body = Lease,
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
    let parsed = request.json::<PoolRequest>();
    let first = parsed.as_ref().ok().and_then(|it| it.any_of.first());
    admit_rate(&service, &request, request.key(), first)?;
    let ((any_of, body), delivery) = (parsed?.into_parts(), Delivery::of(&request.parts)?);
    acquire_one(&service, &item(key, pool(&any_of)?, body, request.into_context(), delivery)?).await
}

/// Counts a pool or a batch against its API key's rate, unless it polls a live lease. `key` and
/// `resource` are those of its first acquire.
pub fn admit_rate(
    service: &Service,
    request: &BufferedRequest,
    key: &str,
    resource: Option<&String>,
) -> Result<(), Failure> {
    let caller = request.caller();
    let key = RequestId::new(unquote(key));
    let traffic = key.map_or(Traffic::General, |key| service.acquire_traffic(&caller, &key));
    let unless_stalled = |error| service.unless_stalled(resource.map_or("", |it| it), error);
    Ok(service.admit_rate(&caller, traffic).map_err(unless_stalled)?)
}

pub async fn acquire_one(service: &Service, item: &AcquireItem) -> Result<Response, Failure> {
    match service.acquire(item).await? {
        Routed::Local(Decided { ref value, ref group, index, ref contact }) => {
            let mut response = grant::response(value, group.name());
            if let Some(index) = index {
                log_index(response.headers_mut(), index);
            }
            let leader = service.leader_url(contact.as_ref().or(Some(group)));
            name_nodes(response.headers_mut(), service.node_id(), leader);
            Ok(response)
        }
        Routed::Relayed(reply) => Ok(relayed::response(reply)),
    }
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
    mut body: AcquireRequest,
    context: RequestContext,
    Delivery { answer_by, cancel, has_waited }: Delivery,
) -> Result<AcquireItem, Failure> {
    if cancel.is_some() && !context.can_retry {
        return Err(Failure::bad_request("RateQueue-Cancel needs the acquire's Idempotency-Key."));
    }
    for name in std::iter::once(&resource).chain(&alternatives) {
        context.caller.check(Action::Acquire, name)?;
    }
    let acquire = Acquire {
        request,
        resource,
        terms: convert::billing::terms(&mut body)?,
        load: convert::load(body.load)?,
        priority: Priority::new(body.priority)?,
        wait_ms: WaitMs::new(body.wait_ms)?,
        ttl_ms: body.ttl_ms.map(TtlMs::new).transpose()?,
        metadata: Metadata::new(body.metadata)?,
        lane: convert::lanes::name(body.lane.as_deref())?,
        alternatives,
        try_in_outage: body.try_in_outage,
    };
    let hold_until = Instant::now() + Duration::from_millis(body.hold_ms);
    let hold_until = answer_by.map_or(hold_until, |by| by.min(hold_until));
    let context = RequestContext { answer_by, ..context };
    Ok(AcquireItem { acquire, context, hold_until, cancel, has_waited, _key_slot: None })
}
