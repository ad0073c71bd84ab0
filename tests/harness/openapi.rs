//! Checks the path, method, status and headers of every response against docs/openapi.json.

use std::sync::LazyLock;

use reqwest::header::HeaderMap;
use serde_json::Value;

/// Read at run time, so that regenerating the document does not rebuild every test binary.
static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
    let text = std::fs::read(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/openapi.json")).unwrap();
    serde_json::from_slice(&text).unwrap()
});

/// The response headers that must be documented, in addition to `ratequeue-*`.
const HEADERS: [&str; 5] = ["retry-after", "location", "etag", "ratelimit", "ratelimit-policy"];

/// Asserts that a response is documented. Responses that no node served, such as a proxy's, are
/// ignored.
pub fn check(method: &str, path: &str, status: u16, headers: &HeaderMap) {
    if !headers.contains_key("ratequeue-served-by") {
        return;
    }
    let path = path.split('?').next().unwrap_or_default();
    let what = format!("{method} {path} returned {status}, and docs/openapi.json");
    // An undocumented path or method may only be rejected: as unknown (404, 405), as malformed
    // (400), or because the node is busy or unavailable (429, 503).
    let Some(item) = path_item(path) else {
        assert!([400, 404, 429, 503].contains(&status), "{what} has no such path");
        return;
    };
    // Every GET route also serves HEAD.
    let name = if method == "HEAD" { "get".to_owned() } else { method.to_ascii_lowercase() };
    let Some(operation) = item.get(name.as_str()) else {
        assert!([400, 405, 429, 503].contains(&status), "{what} has no such method");
        return;
    };

    let response = &operation["responses"][status.to_string()];
    assert!(!response.is_null(), "{what} does not list the status");
    let response = match response["$ref"].as_str() {
        Some(reference) => {
            DOCUMENT.pointer(reference.trim_start_matches('#')).expect("the reference resolves")
        }
        None => response,
    };
    for header in headers.keys().map(|name| name.as_str()) {
        let must_be_documented = HEADERS.contains(&header) || header.starts_with("ratequeue-");
        assert!(
            !must_be_documented || !response["headers"][header].is_null(),
            "{what} does not list the header {header}"
        );
    }
}

/// Returns the path item whose template matches `path`.
fn path_item(path: &str) -> Option<&'static Value> {
    let fits = |template: &str| {
        let (parts, pattern) =
            (path.split('/').collect::<Vec<_>>(), template.split('/').collect::<Vec<_>>());
        let fits = |(part, pattern): (&&str, &&str)| {
            part == pattern || pattern.starts_with('{') && !part.is_empty()
        };
        parts.len() == pattern.len() && parts.iter().zip(&pattern).all(fits)
    };
    let paths = DOCUMENT["paths"].as_object().unwrap();
    paths.iter().find(|(template, _)| fits(template)).map(|(_, item)| item)
}
