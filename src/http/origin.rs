//! Protection against requests that a foreign web page sends through a user's browser.
//!
//! Browsers report the origin of a page in `Sec-Fetch-Site` and `Origin`, which the page cannot
//! change. A page that points its own DNS name at this node (DNS rebinding) looks same-origin, and
//! only `Host` gives it away. Such a page has no API key, so `Host` matters only without keys.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderName, Method, header};
use ratequeue_api::{ErrorCode, header as names};
use tower_http::cors::{AllowOrigin, CorsLayer};

use super::auth::X_API_KEY;
use super::problem::Failure;
use crate::node::{NodeOptions, Origin};

/// How long a browser may cache a preflight response.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Domains that no public DNS zone controls, such as that of `host.docker.internal`. All of `local`
/// is not among them, because any machine on the link can claim such a name over multicast DNS.
const PRIVATE_DOMAINS: [&str; 7] =
    ["localhost", "localdomain", "internal", "test", "home.arpa", "svc", "cluster.local"];

const CROSS_ORIGIN: &str = "Cross-origin request rejected. If the dashboard is behind a proxy, \
    start the node with --public-origin set to the URL that browsers use. To allow another web \
    application, use --cors-origin.";
const UNKNOWN_HOST: &str = "Unknown Host header. A node without API keys accepts only IP \
    addresses, local names and configured names, to prevent DNS rebinding. Start the node with \
    --public-origin (RATEQUEUE_PUBLIC_ORIGIN) set to the URL that clients use, such as \
    https://ratequeue.example, or enable API keys with --auth.";

/// Rejects a request that may come from a foreign web page.
pub fn check(options: &NodeOptions, parts: &Parts) -> Result<(), Failure> {
    // A value that is not ASCII must match nothing, not even the rule for names without a dot.
    let text = |name| parts.headers.get(name).map(|value| value.to_str().unwrap_or("?.?"));
    let origin = text(header::ORIGIN);
    let host = text(header::HOST);

    if origin.is_some_and(|origin| options.web.origins().any(|known| known.as_str() == origin)) {
        return Ok(());
    }
    let is_cross_origin = match text(SEC_FETCH_SITE) {
        Some(site) => !matches!(site, "same-origin" | "none"),
        None => origin.is_some_and(|origin| authority(origin) != host),
    };
    if is_cross_origin {
        return Err(Failure::new(ErrorCode::Forbidden, CROSS_ORIGIN));
    }

    // An exposed node has names that it does not know, so only local browsers are checked there.
    let peer = parts.extensions.get::<SocketAddr>();
    let is_local = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
    let names =
        [origin.and_then(authority).filter(|_| is_local), host.filter(|_| !options.is_exposed)];
    if options.requires_keys || names.into_iter().flatten().all(|name| is_own_name(options, name)) {
        return Ok(());
    }
    Err(Failure::new(ErrorCode::Forbidden, UNKNOWN_HOST))
}

/// Returns true if `authority` is a configured name, or one that no public DNS zone controls.
fn is_own_name(options: &NodeOptions, authority_text: &str) -> bool {
    let name = host_of(authority_text);
    let is_local = !name.contains('.') || name.parse::<IpAddr>().is_ok() || is_private(name);
    let is_in = |url: &str| host_of(authority(url).unwrap_or(url)).eq_ignore_ascii_case(name);
    is_local
        || options.web.origins().any(|origin| is_in(origin.as_str()))
        || is_in(&options.own.http)
        || options.cluster.views().any(|node| is_in(&node.http))
}

/// Returns true if `name` is under one of the [`PRIVATE_DOMAINS`].
fn is_private(name: &str) -> bool {
    let mut parents = name.match_indices('.').filter_map(|(dot, _)| name.get(dot + 1..));
    parents.any(|parent| PRIVATE_DOMAINS.iter().any(|domain| parent.eq_ignore_ascii_case(domain)))
}

/// Strips the port, IPv6 brackets and a trailing dot.
fn host_of(authority: &str) -> &str {
    let host = match authority.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => authority.split(':').next(),
    };
    host.unwrap_or_default().trim_end_matches('.')
}

fn authority(origin: &str) -> Option<&str> {
    origin.split_once("://").map(|(_, authority)| authority)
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
