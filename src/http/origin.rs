//! Protection against requests that a foreign web page sends through a user's browser.

use std::net::SocketAddr;
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, header};
use ratequeue_api::{ErrorCode, header as names};
use ratequeue_input::browser::{Foreign, NameChecks, Request, has_host};
use tower_http::cors::{AllowOrigin, CorsLayer};

use super::auth::X_API_KEY;
use super::problem::Failure;
use crate::node::{NodeOptions, Origin};

/// How long a browser may cache a preflight response.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

const CROSS_ORIGIN: &str = "Cross-origin request rejected. If the dashboard is behind a proxy, \
    start the node with --public-origin set to the URL that browsers use. To allow another web \
    application, use --cors-origin.";
const UNKNOWN_HOST: &str = "Unknown Host header. A node without API keys accepts only IP \
    addresses, local names and configured names, to prevent DNS rebinding. To serve other names, \
    require API keys with --auth.";

/// Rejects a request that may come from a foreign web page.
pub fn check(
    options: &NodeOptions,
    parts: &Parts,
    requires_keys: impl FnOnce() -> bool,
) -> Result<(), Failure> {
    let value = |name| parts.headers.get(name).map(HeaderValue::as_bytes);
    let request = Request {
        origin: value(header::ORIGIN),
        site: value(SEC_FETCH_SITE),
        host: value(header::HOST),
    };
    // An exposed node has names that it does not know, so only local browsers are checked there.
    let peer = parts.extensions.get::<SocketAddr>();
    let is_local = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
    let names = NameChecks { origin: is_local, host: !options.is_exposed };
    let is_configured = |name: &str| {
        has_host(&options.own.http, name)
            || options.cluster.views().any(|node| has_host(&node.http, name))
    };

    match request.check(options.web.origins().map(Origin::as_str), names, is_configured) {
        Ok(()) => Ok(()),
        Err(Foreign::Origin) => Err(Failure::new(ErrorCode::Forbidden, CROSS_ORIGIN)),
        // A page that has rebound its name has no API key.
        Err(Foreign::Name) if requires_keys() => Ok(()),
        Err(Foreign::Name) => Err(Failure::new(ErrorCode::Forbidden, UNKNOWN_HOST)),
    }
}

/// Builds the CORS layer that lets pages of these origins send requests and read the responses.
pub fn cors(origins: &[Origin]) -> CorsLayer {
    let origins = origins.iter().filter_map(|origin| origin.as_str().parse().ok());
    let allowed = [
        header::ACCEPT,
        header::AUTHORIZATION,
        header::CONTENT_TYPE,
        header::IF_MATCH,
        header::IF_NONE_MATCH,
        X_API_KEY,
        HeaderName::from_static("last-event-id"),
        HeaderName::from_static(names::IDEMPOTENCY_KEY),
        HeaderName::from_static(names::DEADLINE),
        HeaderName::from_static(names::CANCEL),
    ];
    let exposed = [
        header::ETAG,
        header::LOCATION,
        header::RETRY_AFTER,
        HeaderName::from_static(names::LOG_INDEX),
        HeaderName::from_static(names::LEADER),
        HeaderName::from_static(names::SERVED_BY),
        HeaderName::from_static(names::RATE_LIMIT),
        HeaderName::from_static(names::RATE_LIMIT_POLICY),
    ];
    CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_methods([Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE])
        .allow_headers(allowed)
        .expose_headers(exposed)
        .max_age(PREFLIGHT_MAX_AGE)
}
