//! Protection against requests that a web page sends through a user's browser. Such a page needs no
//! provider key to use up the quota.

use hyper::HeaderMap;
use hyper::header::ORIGIN;
use reqwest::Url;

use crate::provider::header;

/// The value of `--allowed-origin` that allows no page.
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

/// Returns true for a request from a page whose origin is not allowed.
pub fn is_foreign(allowed: &[String], headers: &HeaderMap) -> bool {
    if headers.contains_key(ORIGIN) {
        let origin = header(headers, "origin");
        origin == NONE || !allowed.iter().any(|each| each.eq_ignore_ascii_case(origin))
    } else {
        // The GET for an image or a link has no `Origin`.
        matches!(header(headers, "sec-fetch-site"), "cross-site" | "same-site")
    }
}
