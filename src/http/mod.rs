//! The HTTP API. Handlers translate requests into service calls and results into responses; they
//! decide nothing.
//!
//! A request passes through `conn` (connections), `auth` (authentication and authorization) and one
//! of the `handlers`. Errors become responses in `problem`. Acquires and releases skip the router
//! (`direct`).

mod audit;
mod auth;
mod batch_response;
mod body;
pub mod conn;
mod convert;
mod delivery;
mod direct;
mod extract;
#[cfg(fuzzing)]
pub mod fuzz;
mod grant;
mod handlers;
mod loss;
pub mod money;
mod openapi;
mod origin;
pub mod preset_burst;
mod problem;
mod query;
mod rate_limit;
mod relayed;
mod response;
mod text;
pub mod validate;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::http::HeaderMap;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use ratequeue_api::ErrorCode;
use ratequeue_raft::NodeId;

pub use openapi::document;
pub use relayed::Routes;

use crate::service::Service;
use extract::RequestKey;
use problem::Failure;
use response::{DecidedBy, NamedLeader, SERVED_BY, name_nodes};

/// The response body of a successful health check.
const ALIVE: &str = "alive\n";

/// Builds the router with all routes of a node.
pub fn router(service: Service) -> Router {
    let (router, api) = openapi::routes().split_for_parts();
    query::init(&api);
    let router = router
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(service.clone(), annotate));
    let router = match service.options().web.cors_origins.as_slice() {
        [] => router,
        origins => router.layer(origin::cors(origins)),
    };
    router.with_state(service)
}

/// Assigns the request id, and runs the guard and the handler.
async fn annotate(State(service): State<Service>, mut request: Request, next: Next) -> Response {
    let (request_id, response) = match RequestKey::of(request.headers()) {
        Ok(key) => {
            let request_id = key.0.as_str().to_owned();
            request.extensions_mut().insert(key);
            match query::check(&request) {
                Ok(()) => (request_id, auth::guard(&service, request, next).await),
                Err(failure) => (request_id, failure.into_response()),
            }
        }
        // An invalid idempotency key cannot serve as the request id.
        Err(failure) => (RequestKey::random_text(), failure.into_response()),
    };
    finish(&service, response, &request_id)
}

/// Renders a failure as a problem, and adds the headers that name this node and the leader.
fn finish(service: &Service, mut response: Response, request_id: &str) -> Response {
    service.admission_control().count_response();
    if let Some(quotas) = response.extensions().get::<Failure>().and_then(|it| it.quotas.clone()) {
        rate_limit::insert(response.headers_mut(), &mut text::Text::new(), &quotas);
    }
    problem::render(&mut response, request_id);

    // A response from the acquire handler or from another node has the headers already.
    if !response.headers().contains_key(SERVED_BY) {
        let leader = if let Some(NamedLeader(leader)) = response.extensions_mut().remove() {
            leader
        } else {
            let decided_by = response.extensions().get::<DecidedBy>().map(|decided| &decided.0);
            response::leader(service, response.status().as_u16(), decided_by)
        };
        name_nodes(response.headers_mut(), service.node_id(), leader);
    }
    response::name_substitute(response.headers_mut(), service);
    response
}

/// Builds the error response for a request that is rejected before routing.
fn refusal(node: NodeId, headers: &HeaderMap, failure: Failure) -> Response {
    let (request_id, failure) = match RequestKey::of(headers) {
        Ok(key) => (key.0.as_str().to_owned(), failure),
        Err(bad) => (RequestKey::random_text(), bad),
    };
    let mut response = failure.into_response();
    problem::render(&mut response, &request_id);
    name_nodes(response.headers_mut(), node, None);
    response
}

async fn not_found(request: Request) -> Failure {
    let path = request.uri().path();
    let hint = if path.ends_with('/') {
        " Remove the trailing slash."
    } else if path.starts_with("/v1/resources/") || path.starts_with("/v1/templates/") {
        " Encode / in a name as %2F, and check that no proxy decodes the path."
    } else {
        ""
    };
    let detail = format!("No route matches {path}.{hint} The API is described at /openapi.json.");
    Failure::new(ErrorCode::NotFound, detail)
}

async fn method_not_allowed(request: Request) -> Failure {
    let (path, method) = (request.uri().path(), request.method());
    let route = request.extensions().get::<MatchedPath>().map_or(path, MatchedPath::as_str);
    let routes = auth::ROUTES.iter().filter(|(_, known, _)| *known == route);
    let methods: Vec<_> = routes.map(|(method, ..)| *method).collect();
    let mut detail = format!("{path} does not support {method}. Use {}.", methods.join(" or "));
    if ["/v1/resources", "/v1/templates"].contains(&route) {
        detail += &format!(" To create one, use PUT {route}/NAME.");
    }
    Failure::new(ErrorCode::MethodNotAllowed, detail)
}
