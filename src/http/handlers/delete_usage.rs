//! The handler that deletes daily and monthly usage.

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::daily::UsageDeletion;
use ratequeue_limiter::{DeleteUsage, DeletedUsage, RowName, UsageCursor, UsageFilter, UsageKey};
use serde::Deserialize;

use super::leases::bad_cursor;
use super::resources::name_prefix;
use super::respond;
use crate::http::convert::{days, lanes};
use crate::http::extract::{BufferedRequest, QueryParams};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::Service;

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DeleteParams {
    /// The region whose rows are deleted, or `global`.
    placement: String,
    /// Deletes only the rows of resources whose names start with this text.
    prefix: Option<String>,
    /// Deletes only the rows of this lane. `default` selects the leases without one.
    lane: Option<String>,
    /// The first UTC day. Defaults to the oldest row.
    #[param(format = Date)]
    from: Option<String>,
    /// The last UTC day, inclusive. Defaults to the newest row.
    #[param(format = Date)]
    to: Option<String>,
    /// If true, only counts the rows.
    dry_run: Option<bool>,
    /// The `next_cursor` of the previous response.
    cursor: Option<String>,
}

/// Delete usage
///
/// Deletes the daily rows that match, and the rows of the months that the dates cover whole. It needs
/// `prefix`, `lane` or `to`, and changes no limit and no budget. Repeat the request with each
/// `next_cursor`, and for each placement. After an error, repeating it is safe.
#[utoipa::path(
    delete, path = "/v1/usage", operation_id = "deleteUsage", tag = "monitoring",
    params(DeleteParams),
    responses((status = 200, description = "The rows that were or would be deleted", body = UsageDeletion))
)]
pub async fn delete(
    State(service): State<Service>,
    QueryParams(params): QueryParams<DeleteParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    if has_fields(&request.body) {
        return Err(Failure::bad_request(
            "This route takes no body. Send its options, such as dry_run=true, in the query. Nothing \
             was deleted.",
        ));
    }
    let (from, to) = days::open_range(params.from.as_deref(), params.to.as_deref())?;
    // An empty variable in a script must not widen the selection.
    for (field, text) in [("prefix", &params.prefix), ("lane", &params.lane)] {
        if text.as_deref() == Some("") {
            return Err(Failure::bad_request(format!("{field} must not be empty.")));
        }
    }
    let (prefix, lane) = (name_prefix(params.prefix)?, lanes::named(params.lane.as_deref())?);
    if prefix.is_empty() && lane.is_none() && params.to.is_none() {
        return Err(Failure::bad_request("Select the rows to delete with prefix, lane or to."));
    }
    let cursor = match params.cursor.as_deref() {
        None | Some("") => UsageCursor::Months(None),
        Some(text) => parse_cursor(text).ok_or_else(bad_cursor)?,
    };
    let delete = DeleteUsage { filter: UsageFilter { prefix, lane, from, to }, from: cursor };
    let (is_dry_run, context) = (params.dry_run.unwrap_or_default(), request.into_context());
    let routed = service.delete_usage(&params.placement, &delete, is_dry_run, &context).await?;
    Ok(respond(routed, |deleted, _| json_response(&wire_deletion(deleted))))
}

/// Returns false for the bodies that HTTP libraries send in place of none, under any content type.
fn has_fields(body: &[u8]) -> bool {
    let text: Vec<u8> = body.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    !matches!(text.as_slice(), b"" | b"{}" | b"[]" | b"null" | b"\"\"")
}

fn wire_deletion(deleted: DeletedUsage) -> UsageDeletion {
    let DeletedUsage { daily_rows, monthly_rows, spend, next } = deleted;
    let mut wire = UsageDeletion::default();
    (wire.daily_rows, wire.monthly_rows, wire.spend) = (daily_rows, monthly_rows, spend);
    wire.next_cursor = next.map(|next| match next {
        UsageCursor::Months(after) => cursor_text("months", after),
        UsageCursor::Days(after) => cursor_text("days", after),
    });
    wire
}

fn cursor_text(table: &str, after: Option<UsageKey>) -> String {
    let after = after.map(|UsageKey { resource, lane, day }| format!(",{resource},{lane},{day}"));
    format!("{table}{}", after.unwrap_or_default())
}

fn parse_cursor(text: &str) -> Option<UsageCursor> {
    let (table, after) = match *text.splitn(4, ',').collect::<Vec<_>>() {
        [table] => (table, None),
        [table, resource, lane, day] => {
            let (resource, lane) = (RowName::new(resource).ok()?, RowName::new(lane).ok()?);
            (table, Some(UsageKey { resource, lane, day: day.parse().ok()? }))
        }
        _ => return None,
    };
    match table {
        "months" => Some(UsageCursor::Months(after)),
        "days" => Some(UsageCursor::Days(after)),
        _ => None,
    }
}
