//! Protection against requests that a web page sends through a user's browser. Such a page needs no
//! provider key to use up the quota.

use hyper::header::{HOST, HeaderName, HeaderValue, ORIGIN};
use hyper::{HeaderMap, StatusCode};
use ratequeue_input::browser::{Foreign, NameChecks, Request, has_host};
use reqwest::Url;

use crate::rejection::Rejection;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

const CROSS_ORIGIN: &str = "the request comes from a web page that is not in --allowed-origin";
const UNKNOWN_HOST: &str = "the request addresses the proxy by an unknown name, as a web page does \
    after DNS rebinding; to accept the name, add its URL to --allowed-origin";

/// The value of `--allowed-origin` that allows no page, like the default.
pub const NONE: &str = "none";

/// Parses `--allowed-origin` into the form that browsers send. Desktop applications and browser
/// extensions have their own schemes.
pub fn parse(text: &str) -> Result<String, &'static str> {
    if text == NONE {
        return Ok(text.to_owned());
    }
    let origin = Url::parse(text).ok().and_then(|url| {
        let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
        let origin = format!("{}://{}{port}", url.scheme(), url.host_str()?);
        (url.as_str().trim_end_matches('/') == origin && !origin.contains('*')).then_some(origin)
    });
    origin.ok_or("expected none, or an origin such as https://app.example, without a path")
}

/// Rejects a request that may come from a page whose origin is not `allowed`. `listen` is the
/// proxy's address, and `is_exposed` is true if other machines can reach it.
pub fn check(
    allowed: &[String],
    listen: &str,
    is_exposed: bool,
    headers: &HeaderMap,
) -> Result<(), Rejection> {
    let value = |name| headers.get(name).map(HeaderValue::as_bytes);
    let request = Request { origin: value(ORIGIN), site: value(SEC_FETCH_SITE), host: value(HOST) };
    let allowed = allowed.iter().map(String::as_str).filter(|origin| *origin != NONE);
    // Unlike a node, the proxy has no pages of its own that remote browsers could use.
    let names = NameChecks { origin: true, host: !is_exposed };
    request.check(allowed, names, |name| has_host(listen, name)).map_err(|foreign| {
        let message = match foreign {
            Foreign::Origin => CROSS_ORIGIN,
            Foreign::Name => UNKNOWN_HOST,
        };
        Rejection::new(StatusCode::FORBIDDEN, "forbidden-origin", message)
    })
}
