//! Fuzz targets for the parsers of client input.

use std::sync::LazyLock;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, header};
use ratequeue_api::acquire::{AcquireItem, PoolRequest};
use ratequeue_api::batch::Batch;
use ratequeue_api::cluster::{AdoptRequest, ChangeRequest, TransferLeaderRequest};
use ratequeue_api::feedback::ReleaseItem;
use ratequeue_api::header::IDEMPOTENCY_KEY;
use ratequeue_api::key::{CreateKeyRequest, RotateKeyRequest};
use ratequeue_api::{
    AcquireRequest, ExtendRequest, PauseRequest, ReleaseRequest, Resource, ResourcePatch,
    TemplateConfig,
};
use ratequeue_limiter::{KeyId, LeaseId, NamePattern, ResourceName};
use serde_json::value::RawValue;

use super::convert;
use super::extract::{Json, RequestKey};
use super::handlers::events;
use super::origin;

/// Parses the bytes as every kind of request body.
pub fn bodies(bytes: &[u8]) {
    let headers = HeaderMap::new();
    if let Ok(Json(resource)) = Json::<Resource>::of(&headers, bytes) {
        let _ = convert::put(&resource, None, false);
    }
    if let Ok(Json(patch)) = Json::<ResourcePatch>::of(&headers, bytes) {
        let _ = convert::merge_patch(&patch);
    }
    if let Ok(Json(acquire)) = Json::<AcquireRequest>::of(&headers, bytes) {
        let _ = (convert::load(acquire.load), convert::lanes::name(acquire.lane.as_deref()));
    }
    if let Ok(Json(template)) = Json::<TemplateConfig>::of(&headers, bytes) {
        let _ = template.pattern.as_deref().map(convert::template_pattern);
    }
    let _ = Json::<PoolRequest>::of(&headers, bytes);

    if let Ok(Json(batch)) = Json::<Batch<Box<RawValue>>>::of(&headers, bytes) {
        for item in batch.items {
            let _ = Json::<AcquireItem>::parse(item.get().as_bytes());
            let _ = Json::<ReleaseItem>::parse(item.get().as_bytes());
        }
    }
    if let Ok(Json(release)) = Json::<ReleaseRequest>::of(&headers, bytes) {
        let _ = convert::report(release);
    }
    let _ = Json::<PauseRequest>::of(&headers, bytes);
    let _ = Json::<ExtendRequest>::of(&headers, bytes);
    let _ = Json::<CreateKeyRequest>::of(&headers, bytes);
    let _ = Json::<RotateKeyRequest>::of(&headers, bytes);
    let _ = Json::<AdoptRequest>::of(&headers, bytes);
    let _ = Json::<ChangeRequest>::of(&headers, bytes);
    let _ = Json::<TransferLeaderRequest>::of(&headers, bytes);
}

/// Parses the bytes as every kind of name, id, key and cursor.
pub fn texts(bytes: &[u8]) {
    if let Ok(value) = HeaderValue::from_bytes(bytes) {
        let names = [
            header::ORIGIN,
            header::HOST,
            events::LAST_EVENT_ID,
            HeaderName::from_static(IDEMPOTENCY_KEY),
        ];
        let headers: HeaderMap = names.into_iter().map(|name| (name, value.clone())).collect();
        let _ = (RequestKey::of(&headers), events::resume(&headers));
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.headers = headers;
        let _ = origin::check(&NODE.1, &parts, || false);
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = (text.parse::<LeaseId>(), text.parse::<KeyId>(), events::resource_names(Some(text)));
    crate::auth::secret::parse(text);
    let Some((pattern, name)) = text.split_once(' ') else { return };
    if let (Ok(pattern), Ok(name)) = (NamePattern::new(pattern), ResourceName::new(name)) {
        let _ = pattern.covers(name.as_str());
    }
}

/// The options of a loopback node without keys, and the runtime that they refer to.
static NODE: LazyLock<(tokio::runtime::Runtime, crate::node::NodeOptions)> = LazyLock::new(|| {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let address = "127.0.0.1:7600".parse().expect("a valid address");
    let scheme = crate::config::Scheme::Http;
    let options = crate::node::NodeOptions::alone(&address, scheme, runtime.handle().clone());
    (runtime, options)
});
