//! The handler that lists the present state of all resources.

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::overview::Overview;
use serde::Deserialize;

use super::leases::page_items;
use super::stats::wire_head;
use crate::http::extract::{BufferedRequest, QueryParams};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::{OverviewQuery, OverviewSort, OverviewState, Service};

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Params {
    /// A region or `global`. Defaults to all placements.
    region: Option<String>,
    /// Lists only the names that contain this text, in any case. It also finds up to 50 idle
    /// instances of each placement, by the exact start of their name or of their id.
    search: Option<String>,
    /// Lists only the resources in this state.
    #[param(inline)]
    state: Option<OverviewState>,
    /// The order. Defaults to `busiest`.
    #[param(inline)]
    sort: Option<OverviewSort>,
    /// Page size. Defaults to 100.
    limit: Option<u64>,
    /// The `next_cursor` of the previous page.
    cursor: Option<String>,
}

/// List the present state of the resources
///
/// Covers the resources and the active instances of all regions. A placement that is unreachable or
/// has no majority is listed with the names of its resources, but without figures.
#[utoipa::path(
    get, path = "/v1/overview", operation_id = "getOverview", tag = "monitoring",
    params(Params),
    responses(
        (status = 200, description = "One page of resources, and the totals", body = Overview),
        (status = 429, description = "Too many lists are queued"),
    )
)]
pub async fn get(
    State(service): State<Service>,
    QueryParams(params): QueryParams<Params>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let request = request.into_context();
    let query = OverviewQuery {
        region: params.region,
        search: params.search.unwrap_or_default(),
        state: params.state,
        sort: params.sort.unwrap_or_default(),
        after: params.cursor.unwrap_or_default(),
        max: page_items(params.limit)?,
        readable: request.caller.readable(),
        wire_head,
    };
    Ok(json_response(&service.overview(query, &request).await?))
}
