//! The routes, and the OpenAPI document that is generated from them.

mod document;

use std::sync::OnceLock;

use axum::http::{HeaderValue, header};
use axum::response::IntoResponse;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::handlers::{
    acquire, batch, cluster, daily, dashboard, delete_usage, events, keys, leases, overview,
    resources, stats, template_stats, templates, usage,
};
use crate::service::Service;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "RateQueue",
        version = "1",
        description = "A replicated rate limiter with a queue. Durations are integer milliseconds in fields that end in `_ms`.",
        license(name = "Apache-2.0", identifier = "Apache-2.0"),
        contact()
    ),
    tags(
        (name = "resources", description = "Resources and their limits"),
        (name = "templates", description = "One definition for every resource name with a prefix"),
        (name = "leases", description = "Acquiring, extending and releasing leases"),
        (name = "monitoring", description = "Statistics, daily usage, events, health checks and metrics"),
        (name = "cluster", description = "Bootstrap and membership"),
        (name = "keys", description = "API keys and their scopes")
    ),
    components(schemas(ratequeue_api::ErrorCode, ratequeue_api::daily::DailyUsage, leases::ListState))
)]
struct Api;

/// Returns every route with its OpenAPI operation.
pub fn routes() -> OpenApiRouter<Service> {
    OpenApiRouter::with_openapi(Api::openapi())
        .routes(routes!(resources::list))
        .routes(routes!(resources::get, resources::put, resources::patch, resources::delete))
        .routes(routes!(resources::pause))
        .routes(routes!(resources::resume))
        .routes(routes!(usage::get, usage::set))
        .routes(routes!(templates::list))
        .routes(routes!(templates::get, templates::put, templates::patch, templates::delete))
        .routes(routes!(template_stats::get))
        .routes(routes!(acquire::acquire))
        .routes(routes!(acquire::acquire_any))
        .routes(routes!(resources::definition))
        .routes(routes!(leases::list))
        .routes(routes!(stats::stats))
        .routes(routes!(stats::series))
        .routes(routes!(overview::get))
        .routes(routes!(daily::list, delete_usage::delete))
        .routes(routes!(events::events))
        .routes(routes!(leases::get))
        .routes(routes!(leases::release))
        .routes(routes!(leases::extend))
        .routes(routes!(batch::acquire))
        .routes(routes!(batch::release))
        .routes(routes!(cluster::view))
        .routes(routes!(cluster::nodes))
        .routes(routes!(cluster::health))
        .routes(routes!(cluster::links))
        .routes(routes!(cluster::reports))
        .routes(routes!(cluster::copy))
        .routes(routes!(cluster::form))
        .routes(routes!(cluster::adopt))
        .routes(routes!(cluster::change))
        .routes(routes!(cluster::transfer_leader))
        .routes(routes!(cluster::drain))
        .routes(routes!(keys::create, keys::list))
        .routes(routes!(keys::own))
        .routes(routes!(keys::revoke))
        .routes(routes!(keys::rotate))
        .routes(routes!(stats::healthz))
        .routes(routes!(stats::startupz))
        .routes(routes!(stats::readyz))
        .routes(routes!(stats::metrics))
        .routes(routes!(serve))
        .routes(routes!(dashboard::page))
        .routes(routes!(dashboard::asset))
}

/// Renders the OpenAPI document. The output is deterministic.
pub fn document() -> String {
    let mut api = serde_json::to_value(routes().split_for_parts().1).unwrap_or_default();
    document::complete(&mut api);
    format!("{api:#}\n")
}

/// Get this OpenAPI document
#[utoipa::path(
    get, path = "/openapi.json", operation_id = "getOpenApi", tag = "monitoring",
    responses((status = 200, description = "The OpenAPI 3.1 document"))
)]
pub async fn serve() -> impl IntoResponse {
    static DOCUMENT: OnceLock<String> = OnceLock::new();
    let json = [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))];
    (json, DOCUMENT.get_or_init(document).as_str())
}
