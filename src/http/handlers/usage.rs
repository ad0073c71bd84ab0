//! Handlers that read and set the usage of limits and lanes.

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::usage::{Usage, UsageUpdate};
use ratequeue_limiter::{Command, ResourceName, SetUsage};
use serde::Deserialize;

use super::respond;
use super::stats::{resets_in_ms, wire_limits};
use crate::http::extract::{BufferedRequest, QueryParams, RequestKey, ResourcePath};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::http::{convert, money};
use crate::service::{Service, UsageReport};

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct GetParams {
    /// Also returns the ceilings and reserves of this lane.
    lane: Option<String>,
}

/// Get the usage of a resource or a lane
///
/// The read is linearizable. It also works for a lane or an instance of a template that is not in
/// use, and creates neither. A region that cannot reach the global group reads a budget with regional
/// copies from its copy, and marks the response as `stale`.
#[utoipa::path(
    get, path = "/v1/resources/{name}/usage", operation_id = "getUsage", tag = "resources",
    params(("name" = String, Path), GetParams),
    responses(
        (status = 200, description = "The usage", body = Usage),
        (status = 404, description = "The resource does not exist, and no template matches its name"),
    )
)]
pub async fn get(
    State(service): State<Service>,
    ResourcePath(name): ResourcePath,
    QueryParams(params): QueryParams<GetParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let lane = convert::lanes::named(params.lane.as_deref())?;
    let routed = service.usage(&name, lane.as_ref(), &request.into_context()).await?;
    Ok(respond(routed, |report, _| usage_response(&name, &report, Vec::new())))
}

/// Set the usage of a resource or a lane
///
/// Replaces the usage of rate limits, or of a lane's ceilings, as if exactly these units had been
/// granted now. Leases that are held get no refund. Setting a limit also clears its debits from
/// `observed`. A lane and its limit are set separately.
#[utoipa::path(
    post, path = "/v1/resources/{name}/usage", operation_id = "setUsage", tag = "resources",
    params(("name" = String, Path)),
    request_body = UsageUpdate,
    responses(
        (status = 200, description = "The usage after the change", body = Usage),
        (status = 404, description = "The resource does not exist, and no template matches its name"),
        (status = 422, description = "The idempotency key was used for another request"),
    )
)]
pub async fn set(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let update: UsageUpdate = request.json_with_money()?;
    let used = convert::used_by_limit(&update.used)?;
    let lane = convert::lanes::named(update.lane.as_deref())?;
    let set = SetUsage { request: key, resource, lane, used };
    Command::SetUsage(set.clone()).validate()?;
    let context = request.into_context();
    money::check_usage(&service, &set, &update, &context).await?;
    let routed = service.set_usage(&set, &context).await?;
    Ok(respond(routed, |report, _| {
        usage_response(&set.resource, &report, service.unaware_regions(None, &report.spec))
    }))
}

fn usage_response(name: &ResourceName, report: &UsageReport, warnings: Vec<String>) -> Response {
    let mut usage = Usage::default();
    usage.limits = wire_limits(name, &report.limits, &report.spec);
    usage.resets_in_ms = resets_in_ms(&report.limits);
    usage.regional_copies = report.spec.regional_copies;
    usage.stale = report.is_stale;
    usage.lane = report.lane.as_ref().map(convert::lanes::limits);
    usage.warnings = warnings;
    json_response(&usage)
}
