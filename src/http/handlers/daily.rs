//! The handler that lists daily and monthly usage.

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::daily::{DailyUsage, UsageList};
use ratequeue_limiter::{
    Action, GapCause, NamePattern, RegionRemoval, RowKind, RowName, UsageFilter, UsageGap,
    UsageKey, UsagePeriod, UsageRow,
};
use serde::Deserialize;
use time::{Date, OffsetDateTime};

use super::leases::{bad_cursor, page_items};
use super::resources::name_prefix;
use crate::http::convert::{days, lanes};
use crate::http::extract::{BufferedRequest, QueryParams};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::{Caller, Denied, Service, UsagePage, UsageQuery};

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ListParams {
    /// Lists only the resources whose names start with this text.
    prefix: Option<String>,
    /// Lists only this lane. `default` selects the leases without one.
    lane: Option<String>,
    /// The first UTC day. Defaults to the start of the current month, or of the month of `to` if
    /// that is earlier.
    #[param(format = Date)]
    from: Option<String>,
    /// The last UTC day, inclusive. Defaults to the end of the current month, or of the month of
    /// `from` if that is later.
    #[param(format = Date)]
    to: Option<String>,
    /// Page size. Defaults to 100.
    limit: Option<u64>,
    /// The `next_cursor` of the previous page.
    cursor: Option<String>,
    /// `day`, the default; `month`, for every month that has one of the days; or `auto`, for whole
    /// months plus the daily rows that they do not include.
    period: Option<String>,
    /// Lists only the rows of this region, or of `global`.
    placement: Option<String>,
}

/// List daily usage
///
/// Lists one row for each resource, lane and UTC day or month, in that order, from all regions. Daily
/// rows need `usage_days`. Monthly rows need prices, and are kept for 13 months. A page includes every
/// release that was acknowledged before it was requested, unless it has `unreachable` or `warnings`.
/// The row `(other)` needs `read` on `*`.
#[utoipa::path(
    get, path = "/v1/usage", operation_id = "listDailyUsage", tag = "monitoring",
    params(ListParams),
    responses((status = 200, description = "One page of rows", body = UsageList))
)]
pub async fn list(
    State(service): State<Service>,
    QueryParams(params): QueryParams<ListParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let readable = readable(&request.caller(), params.placement.is_some())?;
    let cursor = params.cursor.as_deref().filter(|text| !text.is_empty());
    let (after, today) =
        cursor.map(|text| parse_cursor(text).ok_or_else(bad_cursor)).transpose()?.unzip();
    let today = today.unwrap_or_else(|| OffsetDateTime::now_utc().date());
    let (from, to) = days::range(params.from.as_deref(), params.to.as_deref(), today)?;
    let (prefix, lane) = (name_prefix(params.prefix)?, lanes::named(params.lane.as_deref())?);
    let period = match params.period.as_deref() {
        None | Some("day") => UsagePeriod::Day,
        Some("month") => UsagePeriod::Month,
        Some("auto") => UsagePeriod::Auto,
        Some(_) => return Err(Failure::bad_request("period must be day, month or auto.")),
    };
    let query = UsageQuery {
        filter: UsageFilter { prefix, lane, from, to },
        after,
        max: page_items(params.limit)?,
        readable,
    };
    Ok(service
        .list_usage(period, params.placement.as_deref(), query, move |page| {
            page_response(page, today)
        })
        .await?)
}

/// Returns the patterns of the resources to list, or `None` for all. A key that may remove a region may
/// also save its rows.
fn readable(caller: &Caller, has_placement: bool) -> Result<Option<Vec<NamePattern>>, Denied> {
    if has_placement && caller.allows_somewhere(Action::Cluster) {
        Ok(None)
    } else if caller.allows_somewhere(Action::Read) {
        Ok(caller.readable())
    } else {
        Err(Denied::Forbidden(Action::Read))
    }
}

/// A cursor has the date of the first page, so that the default month cannot change between pages.
fn cursor_text(UsageKey { resource, lane, day }: &UsageKey, today: Date) -> String {
    format!("{resource},{lane},{day},{today}")
}

fn parse_cursor(text: &str) -> Option<(UsageKey, Date)> {
    let [resource, lane, day, today] = *text.splitn(4, ',').collect::<Vec<_>>() else {
        return None;
    };
    let (resource, lane) = (RowName::new(resource).ok()?, RowName::new(lane).ok()?);
    Some((UsageKey { resource, lane, day: day.parse().ok()? }, days::parse(today)?))
}

fn page_response(page: UsagePage, today: Date) -> Response {
    let UsagePage { rows, more, unreachable, gaps, removals, restores } = page;
    let mut list = UsageList::default();
    list.next_cursor = rows.last().filter(|_| more).map(|row| cursor_text(&row.key, today));
    list.items = rows.into_iter().map(wire_row).collect();
    (list.unreachable, list.warnings) = (unreachable, gaps.into_iter().map(warning).collect());
    list.warnings.extend(removals.iter().map(|RegionRemoval { region, day }| {
        let day = days::format(*day);
        format!("usage up to {day} may be incomplete: region {region} was removed on that day, with its rows")
    }));
    list.warnings.extend(restores.iter().map(|restore| {
        let (from, to) = (days::format(restore.backup_day), days::format(restore.day));
        let restored =
            if restore.is_of_cluster() { "the cluster".to_owned() } else { format!("region {}", restore.region) };
        format!("usage from {from} to {to} may be incomplete: {restored} was restored from a backup of {from}")
    }));
    json_response(&list)
}

fn wire_row(row: UsageRow) -> DailyUsage {
    let UsageRow {
        key,
        leases,
        used,
        dimensions,
        spend,
        estimated,
        estimated_spend,
        kind,
        billed,
        unpriced,
    } = row;
    let mut row = DailyUsage::default();
    (row.billed, row.unpriced) = (billed, unpriced.into_iter().collect());
    row.day = days::format(key.day);
    row.month = row.day.strip_suffix("-01").filter(|_| kind == RowKind::Month).map(str::to_owned);
    (row.resource, row.lane) = (key.resource.to_string(), key.lane.to_string());
    (row.leases, row.estimated, row.estimated_spend) = (leases, estimated, estimated_spend);
    (row.used, row.dimensions, row.spend) = (used, dimensions, spend);
    row
}

fn warning(UsageGap { cause, from, to }: UsageGap) -> String {
    let why = match cause {
        GapCause::DaysExpired => {
            "daily rows have expired after usage_days. Only whole months of resources with prices are kept for longer"
        }
        GapCause::DaysFull => "the daily table was full, so new rows went to (other)",
        GapCause::DaysNotKept => {
            "a resource with prices had no usage_days, so it has only monthly rows"
        }
        GapCause::MonthsExpired => "monthly rows have expired after 13 months",
        GapCause::MonthsFull => "the monthly table was full, so new rows went to (other)",
        GapCause::BeforeMonths => {
            "months include usage from before feature level 6 only if it still had daily rows"
        }
        GapCause::MonthsPending => "monthly rows are available shortly after an upgrade",
    };
    format!("usage from {} to {} may be incomplete: {why}", days::format(from), days::format(to))
}
