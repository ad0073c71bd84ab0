//! Handlers that create, change, read and delete templates. The service treats a template as a
//! resource with a reserved name.

use axum::extract::State;
use axum::response::Response;
use ratequeue_api::{List, ResourcePatch, TemplateConfig, TemplateView as WireTemplateView};
use ratequeue_limiter::{Action, NamePattern, ResourceView};
use ratequeue_raft::Group;
use serde::Deserialize;

use super::edit::{self, DeleteTemplateParams, EditParams, PutParams, Target};
use super::leases::page_items;
use super::resources::{name_cursor, versioned};
use super::respond_in;
use crate::http::convert;
use crate::http::extract::{BufferedRequest, QueryParams, ResourcePath};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::node::peer_calls::TemplateView;
use crate::service::{Page, PageQuery, Service, template_view};

fn detail(TemplateView { view, instances }: &TemplateView, placement: &str) -> WireTemplateView {
    let mut template = WireTemplateView::default();
    template.base = convert::resource_view(view, placement);
    template.pattern = view.pattern.as_ref().map(ToString::to_string);
    template.instances = *instances;
    template
}

fn template_response(view: &ResourceView, group: &Group, warnings: Vec<String>) -> Response {
    let counted = group.read(|state| template_view(state, view.clone()));
    let mut template = detail(&counted, group.name());
    template.warnings = warnings;
    versioned(&template, view.version)
}

/// Create or replace a template
///
/// The first acquire of a name that matches creates an instance. A change applies to all instances
/// at once, and their usage carries over. Overrides and nested templates follow it for the fields
/// that they do not set. A template without `match` is a plan.
#[utoipa::path(
    put, path = "/v1/templates/{name}", operation_id = "putTemplate", tag = "templates",
    params(("name" = String, Path), PutParams,
           ("If-None-Match" = Option<String>, Header, description = "`*` to create the template only if it does not exist"),
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be replaced, or `*`")),
    request_body = TemplateConfig,
    responses(
        (status = 200, description = "The template was replaced", body = WireTemplateView),
        (status = 201, description = "The template was created", body = WireTemplateView),
        (status = 409, description = "The match is taken or would change, a name under it has another placement or would become invalid, or usage would be lost"),
        (status = 412, description = "The precondition does not hold"),
        (status = 422, description = "The template is invalid, or the idempotency key was used for another request"),
    )
)]
pub async fn put(
    State(service): State<Service>,
    target: Target,
    QueryParams(params): QueryParams<PutParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let (pattern, body) = request.definition::<TemplateConfig>()?.into_parts();
    let pattern = pattern.as_deref().map(convert::template_pattern).transpose()?;
    request.caller().check_all(Action::Resources, pattern.as_ref().unwrap_or(&NamePattern::ALL))?;
    edit::put(&service, target.template(), (pattern, &body), params, request, template_response)
        .await
}

/// Change a template
///
/// Applies a JSON merge patch to the template and, at the same log index, to all its instances.
#[utoipa::path(
    patch, path = "/v1/templates/{name}", operation_id = "patchTemplate", tag = "templates",
    params(("name" = String, Path), EditParams,
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be changed, or `*`")),
    request_body = ResourcePatch,
    responses(
        (status = 200, description = "The changed template", body = WireTemplateView),
        (status = 404, description = "The template does not exist"),
        (status = 409, description = "The template has a different placement, a definition that follows it would become invalid, or usage would be lost"),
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
    edit::patch(&service, target.template(), params, request, template_response).await
}

/// Get a template
///
/// The read is linearizable.
#[utoipa::path(
    get, path = "/v1/templates/{name}", operation_id = "getTemplate", tag = "templates",
    params(("name" = String, Path)),
    responses(
        (status = 200, description = "The template", body = WireTemplateView),
        (status = 404, description = "The template does not exist"),
    )
)]
pub async fn get(
    State(service): State<Service>,
    ResourcePath(name): ResourcePath,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let routed = service.get(&name.of_template(), false, &request.into_context()).await?;
    Ok(respond_in(routed, |view, group| template_response(&view, group, Vec::new())))
}

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ListParams {
    /// Page size. Defaults to 100.
    limit: Option<u64>,
    /// The `next_cursor` of the previous page.
    cursor: Option<String>,
}

/// List templates
///
/// Lists the templates of all regions in name order.
#[utoipa::path(
    get, path = "/v1/templates", operation_id = "listTemplates", tag = "templates",
    params(ListParams),
    responses((status = 200, description = "One page of templates", body = List<WireTemplateView>))
)]
pub async fn list(
    State(service): State<Service>,
    QueryParams(params): QueryParams<ListParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    let query = PageQuery {
        after: name_cursor(params.cursor.as_deref())?.map(|name| name.of_template()),
        max: page_items(params.limit)?,
        readable: request.caller().readable(),
    };
    Ok(service.list_templates(query, page_response).await?)
}

fn page_response(Page { items, more, unreachable }: Page<TemplateView>) -> Response {
    let items: Vec<_> = items.iter().map(|(view, placement)| detail(view, placement)).collect();
    let next_cursor = items.last().filter(|_| more).map(|last| last.name.clone());
    json_response(&List { items, next_cursor, unreachable })
}

/// Delete a template
///
/// Its instances return to the enclosing template, with their leases, usage and pauses. Without one
/// they are deleted too. The definitions that followed it keep their settings.
#[utoipa::path(
    delete, path = "/v1/templates/{name}", operation_id = "deleteTemplate", tag = "templates",
    params(("name" = String, Path), DeleteTemplateParams,
           ("If-Match" = Option<String>, Header, description = "The ETags of the versions that may be deleted, or `*`")),
    responses(
        (status = 204, description = "The template was deleted"),
        (status = 404, description = "The template does not exist"),
        (status = 409, description = "Instances of the template have leases, or usage or pauses that would be lost"),
        (status = 412, description = "The precondition does not hold"),
    )
)]
pub async fn delete(
    State(service): State<Service>,
    target: Target,
    QueryParams(params): QueryParams<DeleteTemplateParams>,
    request: BufferedRequest,
) -> Result<Response, Failure> {
    edit::delete(&service, target.template(), params, request).await
}
