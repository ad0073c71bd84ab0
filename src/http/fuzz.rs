//! What callers send, decoded from any bytes.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use ratequeue_api::batch::{AcquireItem, Batch, ReleaseItem};
use ratequeue_api::cluster::{AdoptRequest, ChangeRequest, TransferLeaderRequest};
use ratequeue_api::header::IDEMPOTENCY_KEY;
use ratequeue_api::key::{CreateKeyRequest, RotateKeyRequest};
use ratequeue_api::resource::{Resource, ResourcePatch};
use ratequeue_api::{AcquireRequest, ExtendRequest, ReleaseRequest};
use ratequeue_limiter::{KeyId, LeaseId, NamePattern, ResourceName};
use serde_json::value::RawValue;

use super::convert;
use super::extract::{Json, RequestKey};
use super::handlers::events;
use super::origin;

/// A body of each call that has one.
pub fn bodies(bytes: &[u8]) {
    let headers = HeaderMap::new();
    if let Ok(Json(resource)) = Json::<Resource>::of(&headers, bytes) {
        let _ = convert::resource_spec(&resource);
    }
    if let Ok(Json(patch)) = Json::<ResourcePatch>::of(&headers, bytes) {
        let _ = convert::resource_patch(&patch);
    }
    if let Ok(Json(acquire)) = Json::<AcquireRequest>::of(&headers, bytes) {
        let _ = convert::load(acquire.load);
    }

    if let Ok(Json(batch)) = Json::<Batch<Box<RawValue>>>::of(&headers, bytes) {
        for item in batch.items {
            let _ = Json::<AcquireItem>::parse(item.get().as_bytes());
            let _ = Json::<ReleaseItem>::parse(item.get().as_bytes());
        }
    }
    let _ = Json::<ReleaseRequest>::of(&headers, bytes);
    let _ = Json::<ExtendRequest>::of(&headers, bytes);
    let _ = Json::<CreateKeyRequest>::of(&headers, bytes);
    let _ = Json::<RotateKeyRequest>::of(&headers, bytes);
    let _ = Json::<AdoptRequest>::of(&headers, bytes);
    let _ = Json::<ChangeRequest>::of(&headers, bytes);
    let _ = Json::<TransferLeaderRequest>::of(&headers, bytes);
}

/// A text that stands in a path, a query or a header: names, ids, keys, places.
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
        let _ = (origin::is_foreign(&headers), origin::is_rebound(&headers, None));
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = (text.parse::<LeaseId>(), text.parse::<KeyId>(), events::resource_names(Some(text)));
    crate::auth::secret::parse(text);
    let Some((pattern, name)) = text.split_once(' ') else { return };
    if let (Ok(pattern), Ok(name)) = (NamePattern::new(pattern), ResourceName::new(name)) {
        let _ = pattern.covers(name.as_str());
    }
}
