//! Serves the dashboard from the files of `dashboard/dist`, which are embedded in the binary.

use std::borrow::Cow;

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ratequeue_api::ErrorCode;
use rust_embed::{EmbeddedFile, RustEmbed};

use crate::http::problem::Failure;

/// The content security policy: only resources from this node, and nothing inline.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";
/// Browsers revalidate the page on every load.
const PAGE_CACHE: &str = "no-cache";
/// Asset names contain a content hash, so assets never change.
const ASSET_CACHE: &str = "public, max-age=31536000, immutable";

#[derive(RustEmbed)]
#[folder = "dashboard/dist"]
struct Dist;

/// Get the dashboard
#[utoipa::path(
    get, path = "/", operation_id = "getDashboard", tag = "monitoring",
    responses(
        (status = 200, description = "The page", body = String, content_type = "text/html"),
        (status = 304, description = "Not modified"),
    )
)]
pub async fn page(headers: HeaderMap) -> Result<Response, Failure> {
    serve("index.html", PAGE_CACHE, &headers)
}

/// Get a dashboard asset
#[utoipa::path(
    get, path = "/assets/{file}", operation_id = "getAsset", tag = "monitoring",
    params(("file" = String, Path, description = "The file name")),
    responses(
        (status = 200, description = "The file", body = String, content_type = "text/javascript"),
        (status = 304, description = "Not modified"),
        (status = 404, description = "No such file", body = ratequeue_api::Problem, content_type = "application/problem+json"),
    )
)]
pub async fn asset(Path(file): Path<String>, headers: HeaderMap) -> Result<Response, Failure> {
    serve(&format!("assets/{file}"), ASSET_CACHE, &headers)
}

fn serve(path: &str, cache: &'static str, headers: &HeaderMap) -> Result<Response, Failure> {
    let file = Dist::get(path).ok_or_else(|| {
        let detail = format!("The dashboard has no {path}. Reload the page.");
        Failure::new(ErrorCode::NotFound, detail)
    })?;

    let etag = etag(&file);
    let is_known = headers.get(header::IF_NONE_MATCH).is_some_and(|known| *known == etag);
    let named = [(header::ETAG, etag), (header::CACHE_CONTROL, HeaderValue::from_static(cache))];
    if is_known {
        return Ok((StatusCode::NOT_MODIFIED, named).into_response());
    }

    let kind = HeaderValue::from_str(file.metadata.mimetype())
        .unwrap_or(HeaderValue::from_static("application/octet-stream"));
    let safe = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY)),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    ];
    let data = match file.data {
        Cow::Borrowed(data) => Bytes::from_static(data),
        Cow::Owned(data) => data.into(),
    };
    Ok((named, safe, data).into_response())
}

fn etag(file: &EmbeddedFile) -> HeaderValue {
    let hash = file.metadata.sha256_hash();
    let hex: String = hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
    // Quoted hex digits are always a valid header value.
    HeaderValue::from_str(&format!("\"{hex}\"")).unwrap_or(HeaderValue::from_static("\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_asset_of_the_dashboard_is_embedded_and_none_is_inline() {
        let page = Dist::get("index.html").unwrap();
        let text = String::from_utf8(page.data.into_owned()).unwrap();
        let loaded: Vec<_> = text
            .split(['"', '\''])
            .filter_map(|part| part.strip_prefix("./"))
            .filter(|path| path.starts_with("assets/"))
            .collect();
        assert!(loaded.len() >= 2, "{text}");
        for path in loaded {
            assert!(Dist::get(path).is_some(), "{path}");
        }
        assert!(!text.contains("<style") && !text.contains("style="), "nothing is inline");
    }
}
