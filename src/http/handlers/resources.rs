//! Handlers that create, change, pause, read and delete resources.

use axum::extract::State;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ratequeue_api::{List, PauseRequest, ResourceConfig, ResourceDetail, ResourceUpdate};
use ratequeue_limiter::{
    Command, Condition, DeleteResource, PatchResource, Pause, PutResource, RequestId,
    ResourceFilter, ResourceName, ResourceView, Resume,
};
use ratequeue_raft::Group;
use serde::{Deserialize, Serialize};

use super::leases::{bad_cursor, page_cursor, page_items};
use super::{respond, respond_in};
use crate::http::extract::{BufferedRequest, Precondition, QueryParams, RequestKey, ResourcePath};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::http::{convert, money, preset_burst};
use crate::service::{Attempt, Page, PageQuery, ResourceQuery, Service, budget_warnings, warnings};

/// The body of a request that takes no fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Empty {}

/// Builds the response for a resource or template of a group, with these warnings.
type Render = fn(&ResourceView, &Group, Vec<String>) -> Response;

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

/// Tries a change with each condition until one holds. A command carries only one version, and
/// `If-Match` may list several. An idempotency conflict also moves on, because the original request
/// may have succeeded with a later one.
async fn first_match<T, F: Future<Output = Attempt<T>>>(
    Precondition { first, others }: Precondition,
    change: impl Fn(Condition) -> F,
) -> Attempt<T> {
    let mut result = change(first).await;
    for condition in others {
        if !result.as_ref().is_err_and(|error| error.is_conflict()) {
            break;
        }
        result = change(condition).await;
    }
    result
}

/// Create or replace a resource
///
/// Current usage carries over to the limits that keep their names. A name that a template matches
/// becomes an override.
#[utoipa::path(
    put, path = "/v1/resources/{name}", operation_id = "putResource", tag = "resources",
    params(("name" = String, Path),
           ("If-None-Match" = Option<String>, Header, description = "`*` to create the resource only if it does not exist"),
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be replaced, or `*`")),
    request_body = ResourceConfig,
    responses(
        (status = 200, description = "The resource was replaced", body = ResourceDetail),
        (status = 201, description = "The resource was created", body = ResourceDetail),
        (status = 409, description = "The resource has a different placement"),
        (status = 412, description = "The precondition does not hold"),
        (status = 422, description = "The resource is invalid, or the idempotency key was used for another request"),
    )
)]
pub async fn put(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    precondition: Precondition,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let body: ResourceConfig = request.definition()?;
    let spec = convert::resource_spec(&body).map_err(|failure| failure.about(resource.as_str()))?;
    let put =
        PutResource { request: key, resource, spec, condition: Condition::Any, pattern: None };
    put_with(&service, put, &body, precondition, request, resource_response).await
}

/// Puts a resource or a template.
pub async fn put_with(
    service: &Service,
    put: PutResource,
    body: &ResourceConfig,
    precondition: Precondition,
    request: BufferedRequest,
    render: Render,
) -> Result<Response, Failure> {
    let (context, placement) = (request.into_context(), body.placement.as_deref());
    let before = match body.lanes.len() {
        0 | 1 => service.applied_spec(&put.resource),
        _ => service.local_spec(&put.resource).await,
    };
    let change =
        |condition| service.put(PutResource { condition, ..put.clone() }, placement, &context);
    let routed = first_match(precondition, change).await?;
    let unusable = budget_warnings::unusable(service, &routed, |put| &put.resource).await;
    Ok(respond_in(routed, |put, group| {
        let without_cost = body.limits.iter().filter(|(_, limit)| limit.cost.is_none());
        let spec = &put.resource.spec;
        let mut warnings = warnings::of_definition(spec, without_cost.map(|(name, _)| name));
        warnings.extend(warnings::short_windows(spec, group.distance_margin_ms()));
        warnings.extend(warnings::lost_window_bounds(before.as_deref(), spec));
        warnings.extend(preset_burst::warnings(body));
        warnings.extend(money::small_caps(spec, |_| true));
        warnings.extend(warnings::lost_lane_settings(before.as_deref(), spec));
        warnings.extend(budget_warnings::dropped(before.as_deref(), &put.resource));
        warnings.extend(budget_warnings::dropped_copies(before.as_deref(), &put.resource));
        warnings.extend(warnings::dropped_settings(before.as_deref(), &put.resource));
        warnings.extend(budget_warnings::ineligible_cap(&put.resource));
        warnings.extend(unusable);
        warnings.extend(service.unaware_regions(before.as_deref(), spec));
        let status = if put.created { StatusCode::CREATED } else { StatusCode::OK };
        (status, render(&put.resource, group, warnings)).into_response()
    }))
}

/// Change a resource
///
/// Applies a JSON merge patch. The change takes effect with the next decision. Patching an instance
/// of a template makes it an override.
#[utoipa::path(
    patch, path = "/v1/resources/{name}", operation_id = "patchResource", tag = "resources",
    params(("name" = String, Path),
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be changed, or `*`")),
    request_body = ResourceUpdate,
    responses(
        (status = 200, description = "The changed resource", body = ResourceDetail),
        (status = 404, description = "The resource does not exist"),
        (status = 409, description = "The resource has a different placement"),
        (status = 412, description = "The precondition does not hold"),
        (status = 422, description = "The result would be invalid, or the idempotency key was used for another request"),
    )
)]
pub async fn patch(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    precondition: Precondition,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    patch_with(&service, resource, key, precondition, request, resource_response).await
}

/// Patches a resource or a template.
pub async fn patch_with(
    service: &Service,
    resource: ResourceName,
    key: RequestId,
    precondition: Precondition,
    request: BufferedRequest,
    render: Render,
) -> Result<Response, Failure> {
    let mut body: ResourceUpdate = request.json()?;
    let before = if matches!(body.lanes, Some(Some(_))) || preset_burst::affects(&body) {
        service.local_spec(&resource).await
    } else {
        service.applied_spec(&resource)
    };
    let of_bursts = before.as_ref().map(|spec| preset_burst::resolve_patch(&mut body, spec));
    let patch =
        convert::resource_patch(&body).map_err(|error| error.about(resource.template_name()))?;
    let patch =
        PatchResource { request: key, resource, patch, condition: Condition::Any, scope: None };

    let (context, placement) = (request.into_context(), body.placement.as_deref());
    let of_instance = service.new_instance_warning(&patch.resource).await;
    let change = |condition| {
        let command = Command::PatchResource(PatchResource { condition, ..patch.clone() });
        service.change(&patch.resource, command, placement, &context)
    };
    let routed = first_match(precondition, change).await?;
    let unusable = budget_warnings::unusable(service, &routed, |view| view).await;
    Ok(respond_in(routed, |view, group| {
        // A patch that sets `kind` defines the limit; one that sets only a quota does not.
        let without_cost = body.limits.iter().filter_map(|(name, limit)| {
            let limit = limit.as_ref()?;
            let is_default = limit.cost.as_ref().map_or(limit.kind.is_some(), Option::is_none);
            is_default.then_some(name)
        });
        let mut warnings = warnings::of_definition(&view.spec, without_cost);
        warnings.extend(money::small_caps(&view.spec, |name| {
            let change = body.limits.get(name).and_then(Option::as_ref);
            change.is_some_and(|it| it.quota.is_some() || it.burst.is_some())
        }));
        warnings.extend(warnings::unscaled_bursts(&view.spec, &patch.patch));
        warnings.extend(warnings::short_windows(&view.spec, group.distance_margin_ms()));
        warnings.extend(of_bursts.unwrap_or_default());
        warnings.extend(warnings::lost_window_bounds(before.as_deref(), &view.spec));
        if body.lanes.is_some() {
            warnings.extend(warnings::lost_lane_settings(before.as_deref(), &view.spec));
        }
        warnings.extend(budget_warnings::ineligible_cap(&view));
        warnings.extend(unusable);
        warnings.extend(service.unaware_regions(before.as_deref(), &view.spec));
        warnings.extend(of_instance);
        render(&view, group, warnings)
    }))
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
        (status = 200, description = "The paused resource", body = ResourceDetail),
        (status = 404, description = "The resource does not exist"),
    )
)]
pub async fn pause(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let PauseRequest { for_ms, reason, .. } = request.json()?;
    let pause = Command::Pause(Pause { request: key, resource: resource.clone(), for_ms, reason });
    pause.validate()?;
    change_pause(&service, &resource, pause, request).await
}

/// Resume a resource
///
/// Ends a pause of either cause. It also clears the debits from `observed` and resets the adaptive
/// pace, even if the resource is not paused.
#[utoipa::path(
    post, path = "/v1/resources/{name}/resume", operation_id = "resumeResource", tag = "resources",
    params(("name" = String, Path)),
    responses(
        (status = 200, description = "The resource", body = ResourceDetail),
        (status = 404, description = "The resource does not exist"),
        (status = 413, description = "The body exceeds 64 KiB"),
        (status = 415, description = "The body is not JSON"),
    )
)]
pub async fn resume(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let Empty {} = request.json()?;
    let resume = Command::Resume(Resume { request: key, resource: resource.clone() });
    change_pause(&service, &resource, resume, request).await
}

async fn change_pause(
    service: &Service,
    resource: &ResourceName,
    command: Command,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let of_instance = service.new_instance_warning(resource).await;
    let routed = service.change(resource, command, None, &request.into_context()).await?;
    Ok(respond_in(routed, |view, group| {
        let warnings = service.unaware_regions(None, &view.spec).into_iter().chain(of_instance);
        resource_response(&view, group, warnings.collect())
    }))
}

/// Get a resource
///
/// The read is linearizable.
#[utoipa::path(
    get, path = "/v1/resources/{name}", operation_id = "getResource", tag = "resources",
    params(("name" = String, Path)),
    responses(
        (status = 200, description = "The resource", body = ResourceDetail),
        (status = 404, description = "The resource does not exist"),
    )
)]
pub async fn get(
    State(service): State<Service>,
    ResourcePath(name): ResourcePath,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let routed = service.get(&name, &request.into_context()).await?;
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
    /// Lists only the instances of the template with this name.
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
    responses((status = 200, description = "One page of resources", body = List<ResourceDetail>))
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
    params(("name" = String, Path),
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be deleted, or `*`")),
    responses(
        (status = 204, description = "The resource was deleted"),
        (status = 404, description = "The resource does not exist"),
        (status = 412, description = "The precondition does not hold"),
    )
)]
pub async fn delete(
    State(service): State<Service>,
    ResourcePath(resource): ResourcePath,
    RequestKey(key): RequestKey,
    precondition: Precondition,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let delete = DeleteResource {
        request: key,
        resource,
        condition: Condition::Any,
        force: false,
        scope: None,
    };
    delete_with(&service, delete, precondition, request).await
}

/// Deletes a resource or a template.
pub async fn delete_with(
    service: &Service,
    delete: DeleteResource,
    precondition: Precondition,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let Empty {} = request.json()?;
    if precondition.first == Condition::Absent {
        return Err(Failure::bad_request("If-None-Match is not valid for DELETE; use If-Match."));
    }

    let context = request.into_context();
    let change =
        |condition| service.delete(DeleteResource { condition, ..delete.clone() }, &context);
    let routed = first_match(precondition, change).await?;
    Ok(respond(routed, |(), _| StatusCode::NO_CONTENT.into_response()))
}
