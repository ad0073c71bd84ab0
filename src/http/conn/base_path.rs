//! The path prefix under which a reverse proxy exposes a node.

use std::str::FromStr;

use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, Request, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};

/// The first path segments of the node's routes, which a prefix must not shadow.
const OWN: [&str; 7] = ["v1", "assets", "metrics", "healthz", "startupz", "readyz", "openapi.json"];

/// A prefix such as `/ratequeue`, or the empty prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BasePath(String);

/// The text is not a valid prefix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a path such as /ratequeue, with segments of letters, digits and - _ . ~, that does not start like an API route"
)]
pub struct BadBasePath;

impl FromStr for BasePath {
    type Err = BadBasePath;

    fn from_str(text: &str) -> Result<Self, BadBasePath> {
        let path = text.trim_end_matches('/');
        let is_segment = |segment: &str| {
            let allowed = |c: u8| c.is_ascii_alphanumeric() || b"-_.~".contains(&c);
            !matches!(segment, "" | "." | "..") && segment.bytes().all(allowed)
        };
        let is_path = path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(is_segment));
        let is_own = path.split('/').nth(1).is_some_and(|first| OWN.contains(&first));
        if path.is_empty() || is_path && !is_own {
            Ok(Self(path.to_owned()))
        } else {
            Err(BadBasePath)
        }
    }
}

impl BasePath {
    /// Strips the prefix from a request. Returns a redirect for the bare prefix, because the
    /// dashboard's relative URLs need the trailing slash.
    pub fn strip<B>(&self, request: &mut Request<B>) -> Option<Response> {
        let whole = request.uri().path_and_query()?.as_str();
        let rest = whole.strip_prefix(self.0.as_str()).filter(|_| !self.0.is_empty())?;
        if !rest.starts_with('/') {
            let is_itself = rest.is_empty() || rest.starts_with('?');
            let below = HeaderValue::from_str(&format!("{}/{rest}", self.0)).ok()?;
            let answer = (StatusCode::PERMANENT_REDIRECT, [(header::LOCATION, below)]);
            return is_itself.then(|| answer.into_response());
        }

        let rest = PathAndQuery::from_str(rest).ok()?;
        let mut parts = request.uri().clone().into_parts();
        parts.path_and_query = Some(rest);
        *request.uri_mut() = Uri::from_parts(parts).ok()?;
        None
    }

    /// Adds the prefix to a response's `Location`, so that a client behind the proxy can follow it.
    /// The result also works without the proxy, because the node serves both forms.
    pub fn prefix_location(&self, response: &mut Response) {
        if let Some(location) = response.headers_mut().get_mut(header::LOCATION)
            && location.as_bytes().starts_with(b"/")
            && let Ok(prefixed) =
                HeaderValue::from_bytes(&[self.0.as_bytes(), location.as_bytes()].concat())
        {
            *location = prefixed;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the URI without the base path, or the location to which the client is redirected.
    fn taken_off(base: &str, uri: &str) -> String {
        let base: BasePath = base.parse().unwrap();
        let mut request = Request::builder().uri(uri).body(()).unwrap();
        match base.strip(&mut request) {
            Some(answer) => answer.headers()[header::LOCATION].to_str().unwrap().to_owned(),
            None => request.uri().to_string(),
        }
    }

    #[test]
    fn strips_the_base_path_from_requests() {
        for (base, uri, left) in [
            ("", "/v1/stats?range=1m", "/v1/stats?range=1m"),
            ("/rq", "/rq/v1/stats?range=1m", "/v1/stats?range=1m"),
            ("/rq/", "http://a:1/rq/", "http://a:1/"),
            ("/rq", "/v1/stats", "/v1/stats"),
            ("/rq", "/rqs/x", "/rqs/x"),
            ("/a/b", "/a/b/healthz", "/healthz"),
            ("/rq", "/rq", "/rq/"),
            ("/rq", "/rq?x=1", "/rq/?x=1"),
        ] {
            assert_eq!(taken_off(base, uri), left, "{base} {uri}");
        }
        for bad in ["rq", "/a//b", "/a b", "//evil.example", "/..", "/a%2Fb", "/v1", "/assets/x"] {
            assert_eq!(bad.parse::<BasePath>(), Err(BadBasePath), "{bad}");
        }
    }
}
