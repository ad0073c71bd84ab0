//! HTTP: handlers that translate. They take a call apart, call the service, and put the answer
//! together; they decide nothing.
//!
//! ```text
//!   openapi.rs   the routes                 extract.rs   what is taken from a request
//!   acquire.rs leases.rs batch.rs resources.rs watch.rs events.rs cluster.rs keys.rs   the handlers
//!   dashboard.rs   the files of the dashboard
//!   access.rs    which API key each route needs, and the layer that asks for it; origin.rs: web pages of elsewhere
//!   convert.rs   between wire and core      respond.rs problem.rs denied.rs   answers and errors of the service
//!   relayed.rs   calls and replies that cross to another region
//!   server.rs    connections: seats.rs http2.rs head.rs secure.rs explain.rs idle.rs linger.rs stall.rs
//! ```

mod auth;
pub mod conn;
mod convert;
mod denied;
mod extract;
#[cfg(fuzzing)]
pub mod fuzz;
mod handlers;
mod openapi;
mod origin;
mod problem;
mod relayed;
mod respond;
mod response;
mod shared;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use ratequeue_api::{ErrorCode, header as names};
use ratequeue_raft::NodeId;

pub use openapi::document;
pub use relayed::Routes;

use crate::service::Service;
use extract::RequestKey;
use problem::Failure;
use response::{DecidedBy, NamedLeader};

/// The body of a healthy node.
const ALIVE: &str = "alive\n";

/// All paths of a node.
pub fn router(service: Service) -> Router {
    let (router, _) = openapi::routes().split_for_parts();
    let router = router
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn_with_state(service.clone(), annotate));
    let router = match service.origins() {
        [] => router,
        origins => router.layer(origin::allow(origins)),
    };
    router.with_state(service)
}

/// Annotates every call with its key, has it guarded, and annotates every answer with who served it
/// and who leads; renders failures as problems.
async fn annotate(State(service): State<Service>, mut request: Request, next: Next) -> Response {
    let (request_id, mut response) = match RequestKey::of(request.headers()) {
        Ok(key) => {
            let request_id = key.0.as_str().to_owned();
            request.extensions_mut().insert(key);
            (request_id, auth::guard(&service, request, next).await)
        }
        // A key that is refused names no request: the problem is found by a name of its own.
        Err(failure) => (RequestKey::random_text(), failure.into_response()),
    };
    problem::render(&mut response, request_id);

    if response.headers().contains_key(names::SERVED_BY) {
        // Another node has answered, and has said so.
        return response;
    }

    let leader = if let Some(NamedLeader(leader)) = response.extensions_mut().remove() {
        leader
    } else {
        let decided_by = response.extensions().get::<DecidedBy>().map(|decided| &decided.0);
        response::leader(&service, response.status().as_u16(), decided_by)
    };

    let headers = response.headers_mut();
    headers.insert(HeaderName::from_static(names::SERVED_BY), HeaderValue::from(service.node_id()));
    if let Some(leader) = leader.and_then(|url| HeaderValue::from_str(&url).ok()) {
        headers.insert(HeaderName::from_static(names::LEADER), leader);
    }
    response
}

/// Builds the error response for a request that is refused before routing.
fn refusal(node: NodeId, headers: &HeaderMap, failure: Failure) -> Response {
    let (request_id, failure) = match RequestKey::of(headers) {
        Ok(key) => (key.0.as_str().to_owned(), failure),
        Err(bad) => (RequestKey::random_text(), bad),
    };
    let mut response = failure.into_response();
    problem::render(&mut response, request_id);
    response
        .headers_mut()
        .insert(HeaderName::from_static(names::SERVED_BY), HeaderValue::from(node));
    response
}

async fn not_found(request: Request) -> Failure {
    let path = request.uri().path();
    let slash = if path.starts_with("/v1/resources/") {
        " In the name of a resource, / is written %2F."
    } else {
        ""
    };
    let detail = format!("There is no {path}.{slash} The API is described at /openapi.json.");
    Failure::new(ErrorCode::NotFound, detail)
}

async fn method_not_allowed(request: Request) -> Failure {
    let detail = format!("{} has no {}.", request.uri().path(), request.method());
    Failure::new(ErrorCode::MethodNotAllowed, detail)
}
