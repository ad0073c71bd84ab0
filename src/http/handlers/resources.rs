//! Handlers that create, change, pause, read and delete resources.

use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use ratequeue_api::{
    List, PauseCondition, PauseRequest, Resource, ResourcePatch, ResourceView as WireResourceView,
    ResumeRequest,
};
use ratequeue_limiter::{
    Command, IfPause, ManualPause, Pause, PauseChange, ResourceFilter, ResourceName, ResourceView,
    Resume,
};
use ratequeue_raft::Group;
use serde::{Deserialize, Serialize};

use super::edit::{self, DeleteTemplateParams, EditParams, PutParams, Target};
use super::leases::{bad_cursor, page_cursor, page_items};
use super::respond_in;
use crate::http::convert;
use crate::http::extract::{BufferedRequest, QueryParams, RequestKey, ResourcePath};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::{Page, PageQuery, ResourceQuery, Service};

fn resource_response(view: &ResourceView, group: &Group, warnings: Vec<String>) -> Response {
    let mut resource = convert::resource_view(view, group.name());
    resource.warnings = warnings;
    versioned(&resource, view.version)
}

/// Builds a JSON response whose ETag is `version`.
pub fn versioned(body: &impl Serialize, version: u64) -> Response {
    let mut response = json_response(body);
    if let Ok(tag) = HeaderValue::from_str(&format!("\"{version}\"")) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

/// Create or replace a resource
///
/// Current usage carries over. Omitted budgets, prices, lanes, `usage_days`, `regional_copies` and
/// `plan` stay as they are. A name that a template matches becomes an override.
#[utoipa::path(
    put, path = "/v1/resources/{name}", operation_id = "putResource", tag = "resources",
    params(("name" = String, Path), PutParams,
           ("If-None-Match" = Option<String>, Header, description = "`*` to create the resource only if it does not exist"),
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be replaced, or `*`")),
    request_body = Resource,
    responses(
        (status = 200, description = "The resource was replaced", body = WireResourceView),
        (status = 201, description = "The resource was created", body = WireResourceView),
        (status = 409, description = "The resource has a different placement, or usage would be lost"),
        (status = 412, description = "The precondition does not hold"),
        (status = 422, description = "The resource is invalid, or the idempotency key was used for another request"),
    )
)]
pub async fn put(
    State(service): State<Service>,
    target: Target,
    QueryParams(params): QueryParams<PutParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let body: Resource = request.definition()?;
    edit::put(&service, target, (None, &body), params, request, resource_response).await
}

/// Change a resource
///
/// Applies a JSON merge patch. The change takes effect with the next decision. Patching an instance
/// of a template makes it an override, which goes on following the template for all other fields.
#[utoipa::path(
    patch, path = "/v1/resources/{name}", operation_id = "patchResource", tag = "resources",
    params(("name" = String, Path), EditParams,
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be changed, or `*`")),
    request_body = ResourcePatch,
    responses(
        (status = 200, description = "The changed resource", body = WireResourceView),
        (status = 404, description = "The resource does not exist"),
        (status = 409, description = "The resource has a different placement, or usage would be lost"),
        (status = 412, description = "The precondition does not hold"),
        (status = 422, description = "The result would be invalid, or the idempotency key was used for another request"),
    )
)]
pub async fn patch(
    State(service): State<Service>,
    target: Target,
    QueryParams(params): QueryParams<EditParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    edit::patch(&service, target, params, request, resource_response).await
}

/// Pause a resource
///
/// Nothing is granted until the pause ends. Held leases are unaffected, and requests that may wait
/// join the queue.
#[utoipa::path(
    post, path = "/v1/resources/{name}/pause", operation_id = "pauseResource", tag = "resources",
    params(("name" = String, Path)),
    request_body = PauseRequest,
    responses(
        (status = 200, description = "The paused resource", body = WireResourceView),
        (status = 404, description = "The resource does not exist"),
        (status = 409, description = "The resource has a manual pause other than the one in `if_pause`"),
    )
)]
pub async fn pause(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let PauseRequest { for_ms, reason, if_pause, .. } = request.json()?;
    let pause = Pause { request: key, resource: resource.clone(), for_ms, reason };
    change_pause(&service, &resource, pause_command(PauseChange::Pause(pause), if_pause), request)
        .await
}

/// Resume a resource
///
/// Ends a pause of either cause. It also clears the debits from `observed` and resets the adaptive
/// pace, even if the resource is not paused.
#[utoipa::path(
    post, path = "/v1/resources/{name}/resume", operation_id = "resumeResource", tag = "resources",
    params(("name" = String, Path)),
    request_body = ResumeRequest,
    responses(
        (status = 200, description = "The resource", body = WireResourceView),
        (status = 404, description = "The resource does not exist"),
        (status = 409, description = "The resource has a manual pause other than the one in `if_pause`"),
    )
)]
pub async fn resume(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let ResumeRequest { if_pause, .. } = request.json()?;
    let resume = Resume { request: key, resource: resource.clone() };
    change_pause(&service, &resource, pause_command(PauseChange::Resume(resume), if_pause), request)
        .await
}

fn pause_command(change: PauseChange, condition: Option<PauseCondition>) -> Command {
    match (change, condition) {
        (PauseChange::Pause(pause), None) => Command::Pause(pause),
        (PauseChange::Resume(resume), None) => Command::Resume(resume),
        (change, Some(PauseCondition { remaining_ms, reason, cause, .. })) => {
            let pause = ManualPause { reason, is_timed: remaining_ms.is_some() };
            let seen = (cause.as_deref() == Some("manual")).then_some(pause);
            Command::IfPause(Box::new(IfPause { seen, change }))
        }
    }
}

async fn change_pause(
    service: &Service,
    resource: &ResourceName,
    command: Command,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    command.validate()?;
    let routed = service.change(resource, command, &request.into_context()).await?;
    Ok(respond_in(routed, |view, group| {
        resource_response(&view, group, service.unaware_regions(None, &view.spec))
    }))
}

/// Get a resource
///
/// The read is linearizable.
#[utoipa::path(
    get, path = "/v1/resources/{name}", operation_id = "getResource", tag = "resources",
    params(("name" = String, Path)),
    responses(
        (status = 200, description = "The resource", body = WireResourceView),
        (status = 404, description = "The resource does not exist"),
    )
)]
pub async fn get(
    State(service): State<Service>,
    ResourcePath(name): ResourcePath,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let routed = service.get(&name, false, &request.into_context()).await?;
    Ok(respond_in(routed, |view, group| resource_response(&view, group, Vec::new())))
}

/// Get the definition that applies to a name
///
/// Returns the resource, or else the instance that an acquire would create from a template.
#[utoipa::path(
    get, path = "/v1/resources/{name}/definition", operation_id = "getDefinition", tag = "resources",
    params(("name" = String, Path)),
    responses(
        (status = 200, description = "The resource or the instance", body = WireResourceView),
        (status = 404, description = "The name has neither a resource nor a template"),
    )
)]
pub async fn definition(
    State(service): State<Service>,
    ResourcePath(name): ResourcePath,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let routed = service.get(&name, true, &request.into_context()).await?;
    Ok(respond_in(routed, |view, group| resource_response(&view, group, Vec::new())))
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ListParams {
    /// Page size. Defaults to 100.
    limit: Option<u64>,
    /// The `next_cursor` of the previous page.
    cursor: Option<String>,
    /// Lists only the names that start with this text.
    prefix: Option<String>,
    /// Lists only the instances of the template with this name, and the resources that have it as
    /// their plan.
    template: Option<String>,
    /// `false` omits the instances of templates. Defaults to true.
    instances: Option<bool>,
}

/// List resources
///
/// Lists the resources of all regions in name order.
#[utoipa::path(
    get, path = "/v1/resources", operation_id = "listResources", tag = "resources",
    params(ListParams),
    responses((status = 200, description = "One page of resources", body = List<WireResourceView>))
)]
pub async fn list(
    State(service): State<Service>,
    QueryParams(params): QueryParams<ListParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let page = PageQuery {
        after: name_cursor(params.cursor.as_deref())?,
        max: page_items(params.limit)?,
        readable: request.caller().readable(),
    };
    let prefix = name_prefix(params.prefix)?;
    let bad = |why| Failure::bad_request(format!("template: {why}."));
    let template = params.template.as_deref().map(ResourceName::new).transpose();
    let template = template.map_err(bad)?.map(|name| name.of_template());

    let no_instances = params.instances == Some(false);
    let query = ResourceQuery { page, filter: ResourceFilter { prefix, template, no_instances } };
    Ok(service.list_resources(query, page_response).await?)
}

/// Validates the `prefix` of a list.
pub fn name_prefix(prefix: Option<String>) -> Result<String, Failure> {
    let prefix = prefix.unwrap_or_default();
    // `.` and `..` are not names, but can start one.
    if !matches!(prefix.as_str(), "" | "." | "..") {
        ResourceName::new(&prefix)
            .map_err(|why| Failure::bad_request(format!("prefix: {why}.")))?;
    }
    Ok(prefix)
}

/// Parses the cursor of a list that is ordered by name.
pub fn name_cursor(cursor: Option<&str>) -> Result<Option<ResourceName>, Failure> {
    page_cursor(cursor)?.map(ResourceName::new).transpose().map_err(|_| bad_cursor())
}

fn page_response(Page { items, more, unreachable }: Page<ResourceView>) -> Response {
    let next_cursor = items.last().filter(|_| more).map(|(view, _)| view.name.to_string());
    let items: Vec<_> =
        items.iter().map(|(view, placement)| convert::resource_view(view, placement)).collect();
    json_response(&List { items, next_cursor, unreachable })
}

/// Delete a resource
///
/// Rejects its waiting leases and discards its held ones. An override instead becomes an instance
/// of its template again, and keeps its leases and usage.
#[utoipa::path(
    delete, path = "/v1/resources/{name}", operation_id = "deleteResource", tag = "resources",
    params(("name" = String, Path), EditParams,
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be deleted, or `*`")),
    responses(
        (status = 204, description = "The resource was deleted"),
        (status = 404, description = "The resource does not exist"),
        (status = 409, description = "The usage or the pause of a name under a template would be lost"),
        (status = 412, description = "The precondition does not hold"),
    )
)]
pub async fn delete(
    State(service): State<Service>,
    target: Target,
    QueryParams(params): QueryParams<EditParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let EditParams { dry_run, discard_usage } = params;
    let params = DeleteTemplateParams { dry_run, discard_usage, force: false };
    edit::delete(&service, target, params, request).await
}
