//! Rejects query parameters on writes that take none, where ignoring them would hide a mistake
//! such as `acquire?load=5000`. A read that takes none ignores them, because clients add one to
//! bypass caches, as in `stats?_=1700000000`. The other routes check theirs in
//! `extract::QueryParams`.

use std::sync::OnceLock;

use axum::extract::{MatchedPath, Request};
use axum::http::Method;
use utoipa::openapi::OpenApi;

use super::problem::Failure;

/// Maximum number of characters of a parameter name that an error quotes.
const NAME_CHARS_MAX: usize = 64;

/// The method and path of each write that declares no query parameter.
static WITHOUT_QUERY: OnceLock<Vec<(Method, String)>> = OnceLock::new();

/// Collects the routes to check from their description.
pub fn init(api: &OpenApi) {
    WITHOUT_QUERY.get_or_init(|| {
        let mut routes = Vec::new();
        for (path, item) in api.paths.paths.iter().filter(|(path, _)| path.starts_with("/v1/")) {
            for (method, operation) in [
                (Method::PUT, &item.put),
                (Method::POST, &item.post),
                (Method::PATCH, &item.patch),
                (Method::DELETE, &item.delete),
            ] {
                let Some(operation) = operation else { continue };
                let mut parameters = operation.parameters.iter().flatten();
                if !parameters.any(|parameter| {
                    serde_json::json!(parameter).get("in") == Some(&"query".into())
                }) {
                    routes.push((method, path.clone()));
                }
            }
        }
        routes
    });
}

/// Checks the query of a request.
///
/// # Errors
/// The request has a query parameter, and is a write that takes none.
pub fn check(request: &Request) -> Result<(), Failure> {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    let Some(parameter) = parameters.find(|parameter| !parameter.is_empty()) else { return Ok(()) };
    let matched = request.extensions().get::<MatchedPath>().map_or("", MatchedPath::as_str);
    let mut routes = WITHOUT_QUERY.get().into_iter().flatten();
    if !routes.any(|(method, path)| method == request.method() && path == matched) {
        return Ok(());
    }

    let name: String = parameter.chars().take_while(|c| *c != '=').take(NAME_CHARS_MAX).collect();
    let has_body = [Method::POST, Method::PUT, Method::PATCH].contains(request.method());
    let hint = if has_body { " Send fields in the JSON body." } else { "" };
    Err(Failure::bad_request(format!(
        "Unknown query parameter `{name}`: this route takes none.{hint}"
    )))
}
