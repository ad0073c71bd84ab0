//! The handler that lists the fullest and the paused instances of a template.

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::template::{InstanceStats, TemplateStats};
use ratequeue_limiter::caps::OPEN_QUOTA;
use serde::Deserialize;

use super::leases::page_items;
use super::respond;
use crate::http::convert;
use crate::http::extract::{BufferedRequest, QueryParams, ResourcePath};
use crate::http::money::is_money;
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::relay::whole_ms;
use crate::service::{Examined, Scan, Service};
use crate::telemetry::stats::ratio;

const LISTED_DEFAULT: u64 = 20;

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Params {
    /// Maximum number of entries in each list. Defaults to 20.
    limit: Option<u64>,
}

/// Get the fullest and the paused instances of a template
///
/// Scans all its instances and overrides, including idle ones. A node reuses the result for 10 s,
/// unless the template changes.
#[utoipa::path(
    get, path = "/v1/templates/{name}/stats", operation_id = "getTemplateStats", tag = "templates",
    params(("name" = String, Path), Params),
    responses(
        (status = 200, description = "The result of the last scan", body = TemplateStats),
        (status = 404, description = "The template does not exist"),
    )
)]
pub async fn get(
    State(service): State<Service>,
    ResourcePath(name): ResourcePath,
    QueryParams(params): QueryParams<Params>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let max = page_items(params.limit.or(Some(LISTED_DEFAULT)))?;
    let routed = service.template_stats(&name.of_template(), &request.into_context()).await?;
    Ok(respond(routed, |scan, _| json_response(&wire_scan(&scan, max))))
}

fn wire_scan(scan: &Scan, max: usize) -> TemplateStats {
    let mut stats = TemplateStats::default();
    stats.scanned = scan.scanned;
    stats.nearly_exhausted = scan.nearly_exhausted;
    stats.paused_count = scan.paused_count;
    stats.age_ms = whole_ms(scan.ended.elapsed());
    stats.fullest = scan.fullest.iter().take(max).map(wire_instance).collect();
    stats.paused = scan.paused.iter().take(max).map(wire_instance).collect();
    stats
}

fn wire_instance(examined: &Examined) -> InstanceStats {
    let limit = &examined.limit;
    let mut stats = InstanceStats::default();
    stats.name = examined.name.to_string();
    stats.is_override = examined.is_override;
    stats.limit = limit.name.to_string();
    (stats.used, stats.capacity, stats.remaining) = (limit.used, limit.capacity, limit.remaining);
    stats.utilization = ratio(limit.used, limit.capacity);
    stats.open = examined.is_adaptive && limit.quota >= OPEN_QUOTA && limit.pace.is_none();
    stats.counts_spend = is_money(limit.name.as_str(), Some(convert::cost_name(&limit.cost)));
    stats.resets_in_ms = limit.resets_in_ms;
    stats.paused.clone_from(&examined.paused);
    stats
}
