//! Calls that a web page of elsewhere makes, through the browser of somebody who may call.
//!
//! A browser says by itself from where the page is: `Sec-Fetch-Site` (W3C, "Fetch Metadata Request
//! Headers"), and `Origin` where that is missing. No page can change either.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, Method, header};
use ratequeue_api::header as names;
use tower_http::cors::{AllowOrigin, CorsLayer};

use super::handlers::events::LAST_EVENT_ID;
use crate::node::Origin;

/// How long a browser may remember that it may call.
const REMEMBERED: Duration = Duration::from_secs(600);
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Whether a page of elsewhere calls.
pub fn is_foreign(headers: &HeaderMap) -> bool {
    let text = |name: &HeaderName| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let Some(origin) = text(&header::ORIGIN) else { return false };
    if let Some(site) = text(&SEC_FETCH_SITE) {
        return !matches!(site, "same-origin" | "none");
    }
    authority(origin) != text(&header::HOST)
}

/// Whether a page may have given its own name our address: the browser is on this machine and calls
/// by a name that is not of this machine. A node that asks for no key is open to such a page.
pub fn is_rebound(headers: &HeaderMap, from: Option<SocketAddr>) -> bool {
    let is_here = from.is_some_and(|from| from.ip().to_canonical().is_loopback());
    let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    let Some(authority) = origin.and_then(authority).filter(|_| is_here) else { return false };

    let host = authority.rsplit_once(':').map_or(authority, |(host, port)| {
        if port.bytes().all(|c| c.is_ascii_digit()) { host } else { authority }
    });
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    !is_address && host != "localhost" && !host.ends_with(".localhost")
}

/// Tells browsers that pages of these origins may call, and read what they are answered (WHATWG
/// Fetch, "CORS protocol").
pub fn allow(origins: &[Origin]) -> CorsLayer {
    let origins = origins.iter().filter_map(|origin| origin.as_str().parse().ok());
    let asked = [
        header::ACCEPT,
        header::AUTHORIZATION,
        header::CONTENT_TYPE,
        header::IF_MATCH,
        header::IF_NONE_MATCH,
        LAST_EVENT_ID,
        HeaderName::from_static(names::IDEMPOTENCY_KEY),
    ];
    let told = [
        names::LOG_INDEX,
        names::LEADER,
        names::SERVED_BY,
        names::RATE_LIMIT,
        names::RATE_LIMIT_POLICY,
    ];
    let told = told.map(HeaderName::from_static).into_iter();

    CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_methods([Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE])
        .allow_headers(asked)
        .expose_headers(told.chain([header::ETAG, header::RETRY_AFTER]).collect::<Vec<_>>())
        .max_age(REMEMBERED)
}

fn authority(origin: &str) -> Option<&str> {
    origin.split_once("://").map(|(_, authority)| authority)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn headers(given: &[(HeaderName, &str)]) -> HeaderMap {
        given.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect()
    }

    #[test]
    fn a_page_of_elsewhere_is_known_by_what_its_browser_says() {
        let (host, origin) = (header::HOST, header::ORIGIN);
        let call = |from: &str| headers(&[(host.clone(), "a:1"), (origin.clone(), from)]);
        assert!(!is_foreign(&headers(&[(host.clone(), "a:1")])));
        assert!(!is_foreign(&call("http://a:1")));
        assert!(is_foreign(&call("http://a:2")) && is_foreign(&call("null")));

        for (site, expected) in [("same-origin", false), ("same-site", true), ("cross-site", true)]
        {
            let mut headers = call("https://proxy");
            headers.insert(SEC_FETCH_SITE, site.parse().unwrap());
            assert_eq!(is_foreign(&headers), expected, "{site}");
        }
    }

    #[test]
    fn a_name_that_is_not_of_this_machine_is_rebound() {
        let (here, away) = ("127.0.0.1:5".parse().unwrap(), "10.0.0.1:5".parse().unwrap());
        let is = |origin: &str, from| is_rebound(&headers(&[(header::ORIGIN, origin)]), Some(from));
        for own in
            ["http://127.0.0.1:7600", "http://localhost:7600", "http://[::1]:7600", "http://[::1]"]
        {
            assert!(!is(own, here), "{own}");
        }
        assert!(is("http://evil.example:7600", here) && is("http://evil.example", here));
        assert!(!is("http://nodes.example", away) && !is_rebound(&HeaderMap::new(), Some(here)));
    }
}
