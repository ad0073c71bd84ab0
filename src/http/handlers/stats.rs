//! Handlers for statistics, health checks and metrics.

use std::collections::BTreeMap;

use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ratequeue_api::series::StatsSeries;
use ratequeue_api::watch::{LimitStats, QueueHead, ResourceStats};
use ratequeue_limiter as core;
use serde::Deserialize;

use super::events::resource_names;
use super::leases::page_items;
use super::respond;
use crate::http::ALIVE;
use crate::http::convert;
use crate::http::extract::{BufferedRequest, QueryParams, ResourcePath};
use crate::http::money::is_money;
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::{ResourceStatus, SeriesQuery, SeriesReport, Service, warnings, wire_pause};
use crate::telemetry::stats::{RangeQuery, SortBy, Tier, ratio};

/// Maximum number of buckets in a response over all resources, which is several MiB of JSON.
const BUCKETS_MAX: u64 = 250_000;
/// The ranges beyond six hours, with their days.
const LONG_RANGES: [(&str, u64); 3] = [("24h", 1), ("7d", 7), ("30d", 30)];
/// A quota may differ from the provider's limit by a tenth of it without a warning.
const QUOTA_TOLERANCE_DIVISOR: u64 = 10;

/// Get the statistics of a resource
///
/// Returns its current usage and its activity in the last 10 s.
#[utoipa::path(
    get, path = "/v1/resources/{name}/stats", operation_id = "getResourceStats", tag = "monitoring",
    params(("name" = String, Path, description = "The resource")),
    responses(
        (status = 200, description = "The statistics, as this node sees them", body = ResourceStats),
        (status = 404, description = "The resource does not exist"),
    )
)]
pub async fn stats(
    State(service): State<Service>,
    ResourcePath(name): ResourcePath,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let routed = service.resource_status(&name, &request.into_context()).await?;
    Ok(respond(routed, |status, group| stats_response(&name, status, group)))
}

fn stats_response(name: &core::ResourceName, status: ResourceStatus, group: &str) -> Response {
    let ResourceStatus { usage, spec, head, recent, lanes, lane_limits } = status;
    let lane_limits = lane_limits.iter();
    let lane_limits = lane_limits.map(|(lane, it)| (lane.to_string(), convert::lanes::limits(it)));

    let mut stats = ResourceStats::default();
    stats.queue_depth = usage.queue_depth;
    stats.queue_load = usage.queue_load;
    stats.oldest_wait_ms = usage.oldest_wait_ms;
    stats.held = usage.held;
    stats.blocks = usage.blocks;
    stats.deferred = usage.deferred;
    stats.limits = wire_limits(name, &usage.limits, &spec);
    if let Some(head) = head {
        stats.head = Some(wire_head(&head, group));
        stats.head_lane = head.lane.map(|lane| lane.to_string());
        stats.head_deferred = head.is_deferred;
    }
    stats.throughput = recent.throughput;
    stats.wait_ms = recent.wait_ms;
    stats.paused = usage.paused.as_ref().map(wire_pause);
    stats.outage_ms = usage.outage_ms;
    stats.skipped = usage.skipped;
    stats.recent = recent.counts;
    stats.lanes = lanes;
    stats.lane_limits = lane_limits.collect();
    stats.resets_in_ms = resets_in_ms(&usage.limits);
    json_response(&stats)
}

pub(super) fn resets_in_ms(limits: &[core::LimitUsage]) -> BTreeMap<String, u64> {
    limits.iter().filter_map(|limit| Some((limit.name.to_string(), limit.resets_in_ms?))).collect()
}

pub(super) fn wire_limits(
    resource: &core::ResourceName,
    limits: &[core::LimitUsage],
    spec: &core::ResourceSpec,
) -> BTreeMap<String, LimitStats> {
    let wire =
        |limit: &core::LimitUsage| (limit.name.to_string(), wire_limit(resource, limit, spec));
    limits.iter().map(wire).collect()
}

fn wire_limit(
    resource: &core::ResourceName,
    limit: &core::LimitUsage,
    spec: &core::ResourceSpec,
) -> LimitStats {
    let mut stats = LimitStats::default();
    stats.quota = limit.quota;
    stats.capacity = limit.capacity;
    stats.used = limit.used;
    stats.remaining = limit.remaining;
    stats.utilization = ratio(limit.used, limit.capacity);
    stats.quota_used = Some(limit.quota_used);
    stats.quota_utilization = Some(ratio(limit.quota_used, limit.paced_quota()));
    let is_rate = limit.window_ms.is_some() || limit.resets_in_ms.is_some();
    stats.open = spec.feedback.adaptive && is_rate && limit.quota >= core::caps::OPEN_QUOTA;
    stats.counts_spend = is_money(limit.name.as_str(), Some(convert::cost_name(&limit.cost)));
    (stats.reserved, stats.debited) = (limit.reserved, limit.debited);
    (stats.pace, stats.provider_limit) = (limit.pace, limit.provider_limit);
    stats.pace_cause = limit.pace_cause.map(|cause| cause.as_str().to_owned());
    let of_quota = quota_warning(resource, limit).filter(|_| !stats.open);
    stats.warning = of_quota.or_else(|| warnings::never_fast(spec, &limit.name));
    stats
}

/// Returns a warning if the provider reports a limit that differs much from the quota.
fn quota_warning(resource: &core::ResourceName, limit: &core::LimitUsage) -> Option<String> {
    let (name, quota, reported) = (&limit.name, limit.quota, limit.provider_limit?);
    if quota.abs_diff(reported) <= reported / QUOTA_TOLERANCE_DIVISOR {
        return None;
    }
    // A name cannot contain a quote, but a shell expands these characters.
    let quote = if resource.as_str().contains(['[', '~']) { "'" } else { "" };
    let advice = if quota < reported { "Unless it is meant as a share" } else { "To correct it" };
    Some(format!(
        "The quota of {name} is {quota}, but the provider reports {reported}. {advice}, run \
`ratequeue resource set {quote}{resource}{quote} limits.{name}.quota={reported}`."
    ))
}

pub(super) fn wire_head(head: &core::QueueHead, group: &str) -> QueueHead {
    let ceilings = head.ceilings.iter().map(convert::lanes::ceiling);
    QueueHead {
        id: format!("{group}.{}", head.lease),
        load: convert::wire_load(&head.load),
        priority: head.priority,
        waited_ms: head.waited_ms,
        violated: head.violated.iter().map(ToString::to_string).chain(ceilings).collect(),
        needs: convert::amounts(&head.needs),
        fits_in_ms: head.fits_in_ms,
        fits_at_release: head.fits_in_ms.is_none(),
    }
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SeriesParams {
    /// The time range: `1m` to `6h`, such as `90s`, or `24h`, `7d` or `30d`. Buckets are 1 s long up
    /// to `15m`, 10 s up to `6h`, 5 minutes for `24h`, and an hour beyond. Defaults to `15m`.
    range: Option<String>,
    /// Up to 100 comma-separated resource names. Defaults to the first ones in `sort` order.
    resource: Option<String>,
    /// A region or `global`. Defaults to both groups of this node.
    region: Option<String>,
    /// Maximum number of resources. Defaults to 100.
    limit: Option<u64>,
    /// The sort order: `queue_depth` (default), `held`, `granted`, `rejected`, `utilization` or
    /// `name`. Up to `6h` it uses the present values, and beyond that the peak or sum of the range.
    sort: Option<String>,
    /// Returns only buckets that end after this Unix time in milliseconds.
    after_ms: Option<u64>,
}

/// Get time series
#[utoipa::path(
    get, path = "/v1/stats", operation_id = "getStatsSeries", tag = "monitoring",
    params(SeriesParams),
    responses(
        (status = 200, description = "The series that this node has recorded", body = StatsSeries),
        (status = 429, description = "Too many lists are queued"),
    )
)]
pub async fn series(
    State(service): State<Service>,
    QueryParams(params): QueryParams<SeriesParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let request = request.into_context();
    let range_s = range_s(params.range.as_deref().unwrap_or("15m"))?;
    let tier = Tier::covering(range_s);
    let range = RangeQuery {
        names: resource_names(params.resource.as_deref())?,
        readable: request.caller.readable(),
        sort: sort_by(params.sort.as_deref().unwrap_or("queue_depth"))?,
        max: page_items(params.limit)?,
        tier,
        buckets: range_s.div_ceil(tier.step_s),
    };
    let resources = if range.names.is_empty() { range.max } else { range.names.len() };
    let new = params.after_ms.map(|after_ms| service.buckets_after(after_ms, tier));
    let buckets = new.map_or(range.buckets, |new| new.min(range.buckets));
    if buckets.saturating_mul(resources as u64) > BUCKETS_MAX {
        let most = BUCKETS_MAX / buckets.max(1);
        return Err(Failure::bad_request(format!(
            "limit must be at most {most} for this range. Request fewer resources or a shorter range."
        )));
    }

    let query = SeriesQuery { range, region: params.region, after_ms: params.after_ms };
    let routed = service.series(query, &request).await?;
    Ok(respond(routed, |status, _| json_response(&wire_series(status))))
}

fn wire_series(SeriesReport { mut series, heads }: SeriesReport) -> StatsSeries {
    let heads = heads.iter().map(|(name, group, head)| (name.to_string(), wire_head(head, group)));
    series.heads = heads.collect();
    series
}

/// Parses a range into seconds.
fn range_s(text: &str) -> Result<u64, Failure> {
    let bad =
        || Failure::bad_request("range must be 1m to 6h (such as 90s or 15m), 24h, 7d or 30d.");
    if let Some((_, days)) = LONG_RANGES.iter().find(|(name, _)| *name == text) {
        return Ok(days * 86_400);
    }
    let (number, factor) = match text.split_at_checked(text.len().saturating_sub(1)) {
        Some((number, "s")) => (number, 1),
        Some((number, "m")) => (number, 60),
        Some((number, "h")) => (number, 3_600),
        Some(_) | None => return Err(bad()),
    };
    let seconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(factor));
    seconds.filter(|seconds| (60..=Tier::TEN_SECONDS.retention_s).contains(seconds)).ok_or_else(bad)
}

fn sort_by(text: &str) -> Result<SortBy, Failure> {
    Ok(match text {
        "queue_depth" => SortBy::QueueDepth,
        "held" => SortBy::Held,
        "granted" => SortBy::Granted,
        "rejected" => SortBy::Rejected,
        "utilization" => SortBy::Utilization,
        "name" => SortBy::Name,
        _ => {
            let detail =
                "sort must be one of queue_depth, held, granted, rejected, utilization, name.";
            return Err(Failure::bad_request(detail));
        }
    })
}

/// Check liveness
#[utoipa::path(
    get, path = "/healthz", operation_id = "getHealth", tag = "monitoring",
    responses((status = 200, description = "Alive"))
)]
pub async fn healthz() -> &'static str {
    ALIVE
}

/// Check startup
///
/// Succeeds once the node has opened its data directory.
#[utoipa::path(
    get, path = "/startupz", operation_id = "getStartup", tag = "monitoring",
    responses(
        (status = 200, description = "Started"),
        (status = 503, description = "The node is opening its data directory"),
    )
)]
pub async fn startupz() -> &'static str {
    "started\n"
}

/// Check readiness
///
/// Succeeds while the node can reach a quorum of its group and has caught up. Fails if its disk
/// hangs or it cannot reach the global leader, while other nodes of its region can serve instead.
#[utoipa::path(
    get, path = "/readyz", operation_id = "getReadiness", tag = "monitoring",
    responses(
        (status = 200, description = "Ready"),
        (status = 503, description = "The node is not ready; the detail gives the reason"),
    )
)]
pub async fn readyz(State(service): State<Service>) -> Result<&'static str, Failure> {
    service.ready().await?;
    Ok("ready\n")
}

/// Get Prometheus metrics
///
/// The values are at most a second old.
#[utoipa::path(
    get, path = "/metrics", operation_id = "getMetrics", tag = "monitoring",
    responses(
        (status = 200, description = "Prometheus text"),
        (status = 429, description = "Too many scrapes are queued"),
    )
)]
pub async fn metrics(State(service): State<Service>) -> Result<Response, Failure> {
    let text = service.metrics().await?;
    let kind = [(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"))];
    Ok((StatusCode::OK, kind, text).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_a_minute_to_six_hours_or_one_of_three_long_ones() {
        let of = |text: &str| range_s(text).ok();
        assert_eq!([of("1m"), of("90s"), of("6h")], [Some(60), Some(90), Some(21_600)]);
        assert_eq!([of("24h"), of("30d")], [Some(86_400), Some(2_592_000)]);
        for bad in ["", "31d", "m", "59s", "7h", "1d", "-1m", "99999999999999999999h", "1é"] {
            assert_eq!(of(bad), None, "{bad}");
        }
    }
}
