//! The handler that lists the fullest and the paused instances of a template.

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::template::{InstanceStats, TemplateStats};
use ratequeue_limiter::ResourceName;
use ratequeue_limiter::caps::OPEN_QUOTA;
use serde::Deserialize;

use super::leases::{bad_cursor, page_items};
use super::respond;
use crate::http::convert;
use crate::http::extract::{BufferedRequest, QueryParams, ResourcePath};
use crate::http::money::is_money;
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::relay::whole_ms;
use crate::service::{Examined, Service, StatsCursor, StatsPage, StatsQuery};

const LISTED_DEFAULT: u64 = 20;

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Params {
    /// Maximum number of entries in each list. Defaults to 20.
    limit: Option<u64>,
    /// Lists among the fullest only those with at least this utilization, from 0 to 1.
    min_utilization: Option<f64>,
    /// The `next_cursor` of the previous page.
    cursor: Option<String>,
}

/// Get the fullest and the paused instances of a template
///
/// Scans all its instances and overrides, including idle ones. A node reuses the result for 10 s,
/// unless the template changes.
#[utoipa::path(
    get, path = "/v1/templates/{name}/stats", operation_id = "getTemplateStats", tag = "templates",
    params(("name" = String, Path), Params),
    responses(
        (status = 200, description = "One page of both lists", body = TemplateStats),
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
    let min_utilization = params.min_utilization.unwrap_or_default();
    if !(0.0..=1.0).contains(&min_utilization) {
        return Err(Failure::bad_request("min_utilization must be 0 to 1, such as 0.8 for 80 %."));
    }
    let cursor = params.cursor.as_deref().filter(|text| !text.is_empty());
    let cursor = cursor.map(|text| parse_cursor(text).ok_or_else(bad_cursor)).transpose()?;
    let query = StatsQuery { min_utilization, cursor, max };
    let routed =
        service.template_stats(&name.of_template(), &query, &request.into_context()).await?;
    Ok(respond(routed, |page, _| json_response(&wire_page(&page))))
}

fn parse_cursor(text: &str) -> Option<StatsCursor> {
    match text.split_once('.')? {
        ("after", name) => ResourceName::new(name).ok().map(StatsCursor::After),
        (scan, offset) => {
            Some(StatsCursor::Ranked { scan: scan.parse().ok()?, offset: offset.parse().ok()? })
        }
    }
}

fn cursor_text(cursor: &StatsCursor) -> String {
    match cursor {
        StatsCursor::Ranked { scan, offset } => format!("{scan}.{offset}"),
        StatsCursor::After(name) => format!("after.{name}"),
    }
}

fn wire_page(StatsPage { scan, lists, next }: &StatsPage) -> TemplateStats {
    let mut stats = TemplateStats::default();
    stats.scanned = scan.scanned;
    stats.nearly_exhausted = scan.nearly_exhausted;
    stats.paused_count = scan.paused_count;
    stats.age_ms = whole_ms(scan.ended.elapsed());
    stats.fullest = lists.fullest.iter().map(wire_instance).collect();
    stats.paused = lists.paused.iter().map(wire_instance).collect();
    stats.next_cursor = next.as_ref().map(cursor_text);
    stats
}

fn wire_instance(examined: &Examined) -> InstanceStats {
    let limit = &examined.limit;
    let mut stats = InstanceStats::default();
    stats.name = examined.name.to_string();
    stats.is_override = examined.is_override;
    stats.limit = limit.name.to_string();
    (stats.used, stats.capacity, stats.remaining) = (limit.used, limit.capacity, limit.remaining);
    stats.utilization = examined.utilization();
    stats.open = examined.is_adaptive && limit.quota >= OPEN_QUOTA && limit.pace.is_none();
    stats.counts_spend = is_money(limit.name.as_str(), Some(convert::cost_name(&limit.cost)));
    stats.resets_in_ms = limit.resets_in_ms;
    stats.paused.clone_from(&examined.paused);
    stats
}
