//! Handlers that read, release, extend and list leases.

use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::caps::{CURSOR_LEN_MAX, HOLD_MS_MAX, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use ratequeue_api::{ExtendRequest, Lease, List, ReleaseRequest, Released};
use ratequeue_limiter::{Action, Basis, Extend, Phase, Release, TtlMs};
use serde::Deserialize;

use super::respond;
use crate::http::convert;
use crate::http::extract::{BufferedRequest, LeasePath, QueryParams, ResourcePath};
use crate::http::problem::Failure;
use crate::http::response::{json_response, only};
use crate::service::{
    self, LeaseCursor, LeasePage, LeaseQuery, ListedLease, ReleaseItem, RequestContext, Service,
};

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct GetParams {
    /// Milliseconds to wait for the lease to leave the queue.
    #[serde(default)]
    #[param(maximum = 30000)]
    wait_ms: u64,
    /// Returns only `id`, `resource` and `state`. For another key's lease, this needs `acquire`
    /// instead of `read`.
    #[serde(default)]
    state_only: bool,
}

/// Get a lease
///
/// Returns the lease in any state. With `wait_ms`, this is a long poll that ends when the lease
/// leaves the queue.
#[utoipa::path(
    get, path = "/v1/leases/{id}", operation_id = "getLease", tag = "leases",
    params(("id" = String, Path, description = "The lease id"), GetParams),
    responses(
        (status = 200, description = "The lease", body = Lease),
        (status = 404, description = "The lease does not exist or was evicted"),
        (status = 507, description = "The disk is too full to record the state of the lease"),
    )
)]
pub async fn get(
    State(service): State<Service>,
    lease: LeasePath,
    QueryParams(params): QueryParams<GetParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    if params.wait_ms > HOLD_MS_MAX {
        return Err(Failure::bad_request(format!("wait_ms must be 0 to {HOLD_MS_MAX}.")));
    }

    let hold = Duration::from_millis(params.wait_ms);
    let action = if params.state_only { Action::Acquire } else { Action::Read };
    let context = request.into_context();
    let routed = service.get_lease(&lease.group, lease.id, hold, action, &context).await?;
    Ok(respond(routed, |view, group| {
        let lease = convert::lease(&view, group, true);
        match params.state_only {
            true => json_response(&Lease::new(lease.id, lease.resource, lease.state)),
            false => json_response(&lease),
        }
    }))
}

/// Release a lease
///
/// Releases a held lease or cancels a waiting one, and reports its usage and the provider's
/// feedback.
#[utoipa::path(
    post, path = "/v1/leases/{id}/release", operation_id = "releaseLease", tag = "leases",
    params(("id" = String, Path, description = "The lease id")),
    request_body = ReleaseRequest,
    responses(
        (status = 200, description = "The lease was released or cancelled", body = Released),
        (status = 404, description = "The lease does not exist or was evicted"),
        (status = 409, description = "The request has `if_waiting`, and the lease is not waiting"),
        (status = 410, description = "The lease has expired or ended otherwise"),
    )
)]
pub async fn release(
    State(service): State<Service>,
    lease: LeasePath,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let body: ReleaseRequest = request.json()?;
    let item = release_item(lease, body, request.into_context())?;
    let routed = only(service.release(&[item]).await)?;
    Ok(respond(routed, |released, group| json_response(&convert::released(released, group))))
}

/// Validates a release.
pub fn release_item(
    lease: LeasePath,
    mut body: ReleaseRequest,
    context: RequestContext,
) -> Result<ReleaseItem, Failure> {
    let billed = convert::billing::units(body.billed.take())?;
    let details = convert::billing::details(&mut body)?;
    let counted = body.counted.take().map(convert::load).transpose()?;
    let (counted_window_ms, if_waiting) = (body.counted_window_ms, body.if_waiting);
    let basis = match (body.unused, body.estimated) {
        (Some(true), Some(true)) => {
            return Err(Failure::bad_request("unused cannot be combined with estimated."));
        }
        (Some(true), _) if body.extended == Some(true) => Basis::UnusedExtended,
        (Some(true), _) => Basis::Unused,
        _ if body.extended == Some(true) => {
            return Err(Failure::bad_request("extended is valid only together with unused."));
        }
        (_, Some(true)) => Basis::Estimated,
        (_, Some(false)) => Basis::Measured,
        (_, None) => Basis::Unstated,
    };
    let (used, feedback) = convert::report(body)?;
    let release = Release {
        lease: lease.id,
        used,
        feedback,
        billed,
        counted,
        counted_window_ms,
        basis,
        details,
        if_waiting,
    };
    Ok(ReleaseItem { group: lease.group, release, context })
}

/// Extend a lease
///
/// Sets a new deadline for a held lease, reports its usage so far and the provider's feedback, or
/// both.
#[utoipa::path(
    post, path = "/v1/leases/{id}/extend", operation_id = "extendLease", tag = "leases",
    params(("id" = String, Path, description = "The lease id")),
    request_body = ExtendRequest,
    responses(
        (status = 200, description = "The updated lease", body = Lease),
        (status = 404, description = "The lease does not exist or was evicted"),
        (status = 409, description = "The lease is not held"),
        (status = 410, description = "The lease has expired"),
    )
)]
pub async fn extend(
    State(service): State<Service>,
    lease: LeasePath,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let (ttl_ms, report) = request.json::<ExtendRequest>()?.into_parts();
    let (used, feedback) = convert::report(report)?;
    let ttl_ms = ttl_ms.map(TtlMs::new).transpose()?;
    let extend = Extend { lease: lease.id, ttl_ms, used, feedback };

    let routed = service.extend(&lease.group, &extend, &request.into_context()).await?;
    Ok(respond(routed, |extended, group| {
        let mut lease = convert::lease(&extended.value, group, true);
        lease.warnings = extended.warnings;
        json_response(&lease)
    }))
}

/// The state of the leases to list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ListState {
    /// Waiting leases, in queue order.
    Waiting,
    /// Held leases, in order of arrival.
    Held,
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ListParams {
    /// Lists only leases in this state. By default, held leases are followed by waiting ones.
    state: Option<ListState>,
    /// Lists only leases in this lane. A page that has a `next_cursor` may then be short or empty.
    lane: Option<String>,
    /// Page size. Defaults to 100.
    limit: Option<u64>,
    /// The `next_cursor` of the previous page.
    cursor: Option<String>,
}

fn parse_cursor(text: &str) -> Option<LeaseCursor> {
    match *text.split('.').collect::<Vec<_>>().as_slice() {
        ["held", seq] => Some(LeaseCursor::Held(Some(seq.parse().ok()?))),
        ["waiting", priority, seq] => {
            Some(LeaseCursor::Waiting(Some((priority.parse().ok()?, seq.parse().ok()?))))
        }
        _ => None,
    }
}

fn cursor_text(cursor: LeaseCursor) -> String {
    match cursor {
        LeaseCursor::Held(after) => format!("held.{}", after.unwrap_or_default()),
        LeaseCursor::Waiting(after) => {
            let (priority, seq) = after.unwrap_or_default();
            format!("waiting.{priority}.{seq}")
        }
    }
}

fn matches_state(cursor: LeaseCursor, state: Option<ListState>) -> bool {
    match cursor {
        LeaseCursor::Held(_) => state != Some(ListState::Waiting),
        LeaseCursor::Waiting(_) => state != Some(ListState::Held),
    }
}

/// List the leases of a resource
#[utoipa::path(
    get, path = "/v1/resources/{name}/leases", operation_id = "listLeases", tag = "resources",
    params(("name" = String, Path), ListParams),
    responses(
        (status = 200, description = "One page of held and waiting leases", body = List<Lease>),
        (status = 404, description = "The resource does not exist"),
    )
)]
pub async fn list(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    QueryParams(params): QueryParams<ListParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let max = page_items(params.limit)?;
    let from = match (page_cursor(params.cursor.as_deref())?, params.state) {
        (Some(text), state) => parse_cursor(text)
            .filter(|cursor| matches_state(*cursor, state))
            .ok_or_else(bad_cursor)?,
        (None, Some(ListState::Waiting)) => LeaseCursor::Waiting(None),
        (None, Some(ListState::Held) | None) => LeaseCursor::Held(None),
    };
    let state = params.state.map(|state| match state {
        ListState::Waiting => service::ListState::Waiting,
        ListState::Held => service::ListState::Held,
    });

    let lane = convert::lanes::named(params.lane.as_deref())?;
    let query = LeaseQuery { resource, state, lane, from, max };
    let routed = service.list_leases(&query, &request.into_context(), page_response).await?;
    Ok(respond(routed, |response, _| response))
}

fn page_response(page: LeasePage, group: &str) -> Response {
    let items: Vec<_> = page.leases.iter().map(|lease| listed_lease(lease, group)).collect();
    json_response(&List { items, next_cursor: page.next.map(cursor_text), unreachable: Vec::new() })
}

fn listed_lease(listed: &ListedLease, group: &str) -> Lease {
    let mut lease = convert::lease(&listed.view, group, true);
    lease.skipped = listed.is_skipped;
    lease.blocked_by = listed.blockers.as_ref().map(convert::blocked_by).unwrap_or_default();
    match listed.view.phase {
        Phase::Waiting(_) => lease.waited_ms = Some(listed.stage_ms),
        Phase::Held(_) => {
            (lease.held_ms, lease.deferred) = (Some(listed.stage_ms), listed.blockers.is_some());
        }
        Phase::Ended(_) => {}
    }
    lease
}

/// Validates the length of a cursor. An empty cursor means the first page.
pub fn page_cursor(cursor: Option<&str>) -> Result<Option<&str>, Failure> {
    match cursor {
        Some(text) if text.len() > CURSOR_LEN_MAX => Err(bad_cursor()),
        other => Ok(other.filter(|text| !text.is_empty())),
    }
}

pub fn bad_cursor() -> Failure {
    Failure::bad_request("cursor must be the next_cursor of the previous page.")
}

/// Validates a page size.
pub fn page_items(limit: Option<u64>) -> Result<usize, Failure> {
    match limit.unwrap_or(PAGE_ITEMS_DEFAULT) {
        n @ 1..=PAGE_ITEMS_MAX => Ok(usize::try_from(n).unwrap_or(usize::MAX)),
        _ => Err(Failure::bad_request(format!("limit must be 1 to {PAGE_ITEMS_MAX}."))),
    }
}
