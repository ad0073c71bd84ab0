//! Handlers for API keys.

use std::time::Duration;

use axum::extract::{FromRequestParts, Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::{Extension, http};
use ratequeue_api::key::{
    CreateKeyRequest, KeyAction, KeyScope, KeyView, NewKey, RotateKeyRequest,
};
use ratequeue_api::{ErrorCode, List, Problem, Secret};
use ratequeue_limiter::caps::{KEY_PATTERNS_MAX, KEY_SCOPES_MAX};
use ratequeue_limiter::{Action, ApiKey, KeyId, KeyName, NamePattern, Scope};
use serde::Deserialize;

use super::leases::{bad_cursor, page_cursor, page_items};
use super::respond;
use crate::auth::{Caller, secret};
use crate::http::audit::Created;
use crate::http::convert;
use crate::http::extract::{Json, QueryParams, RequestKey};
use crate::http::problem::Failure;
use crate::http::response::json_response;
use crate::service::{KeyDraft, Routed, Service};

/// The id of the API key in the path.
#[derive(Debug)]
pub struct KeyPath(KeyId);

impl<S: Send + Sync> FromRequestParts<S> for KeyPath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let text = Path::<String>::from_request_parts(parts, state).await.ok();
        let text = text.map(|Path(text)| text).unwrap_or_default();
        let detail = match secret::parse(&text) {
            Some((id, _)) => format!("The path contains a whole API key. Use only its id, {id}."),
            None => "No API key has this id.".to_owned(),
        };
        text.parse().map(Self).map_err(|_| Failure::new(ErrorCode::NotFound, detail))
    }
}

/// Create an API key
///
/// The secret is returned only in this response.
#[utoipa::path(
    post, path = "/v1/keys", operation_id = "createKey", tag = "keys",
    request_body = CreateKeyRequest,
    params(("Idempotency-Key" = Option<String>, Header, description = "1 to 128 visible ASCII characters")),
    responses(
        (status = 201, description = "The key and its secret", body = NewKey),
        (status = 400, description = "Malformed request", body = Problem, content_type = "application/problem+json"),
        (status = 429, description = "The cluster has the maximum number of keys", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn create(
    State(service): State<Service>,
    RequestKey(request): RequestKey,
    Extension(caller): Extension<Caller>,
    Json(body): Json<CreateKeyRequest>,
) -> Result<Response, Failure> {
    let draft = draft(&body)?;
    // If keys are required, a client without one can only create the first.
    let is_first = service.requires_keys() && caller.key().is_none();
    if is_first {
        service.check_first_key().await?;
    }
    let can_administer = draft.scopes.iter().any(|scope| scope.action == Action::Cluster);
    if is_first && !can_administer {
        let detail =
            "The first API key needs the scope `cluster`, which is required to create more keys.";
        return Err(Failure::bad_request(detail));
    }
    let created = service.create_key(request, draft, is_first).await?;
    Ok(respond(Routed::Local(created), |(key, secret), _| {
        (StatusCode::CREATED, with_secret(&key, secret)).into_response()
    }))
}

fn draft(body: &CreateKeyRequest) -> Result<KeyDraft, Failure> {
    let patterns: usize = body.scopes.iter().map(|scope| scope.resources.len()).sum();
    if !(1..=KEY_SCOPES_MAX).contains(&body.scopes.len()) || patterns > KEY_PATTERNS_MAX {
        return Err(Failure::bad_request(format!(
            "scopes: expected 1 to {KEY_SCOPES_MAX} scopes with at most {KEY_PATTERNS_MAX} patterns in total."
        )));
    }
    let scopes = body.scopes.iter().zip(0..).map(|(requested, nth)| scope(requested, nth));
    Ok(KeyDraft {
        name: KeyName::new(&body.name)
            .map_err(|bad| Failure::bad_request(format!("name: {bad}.")))?,
        scopes: scopes.collect::<Result<Vec<_>, _>>()?.into(),
        requests_per_s: body.requests_per_s.and_then(|per_s| u32::try_from(per_s).ok()),
        lifetime: body.expires_in_ms.map(Duration::from_millis),
    })
}

/// Validates the `nth` scope of a request.
fn scope(requested: &KeyScope, nth: usize) -> Result<Scope, Failure> {
    let bad = |text: String| Failure::bad_request(format!("scopes[{nth}].resources: {text}."));
    let action = match requested.action {
        KeyAction::Acquire => Action::Acquire,
        KeyAction::Read => Action::Read,
        KeyAction::Resources => Action::Resources,
        KeyAction::Cluster => Action::Cluster,
    };
    let patterns = requested.resources.iter().map(|text| NamePattern::new(text));
    let resources =
        patterns.collect::<Result<Vec<_>, _>>().map_err(|error| bad(error.to_string()))?;
    if resources.is_empty() {
        return Err(bad("expected at least one pattern, such as openai-*".to_owned()));
    }
    if action == Action::Cluster && !resources.iter().any(NamePattern::covers_all) {
        return Err(bad(
            "the cluster scope applies to no particular resource; omit the field or use *"
                .to_owned(),
        ));
    }
    Ok(Scope { action, resources })
}

/// The query parameters of the key list.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct KeysParams {
    /// Page size, 1 to 1,000. Default: 100.
    limit: Option<u64>,
    /// The `next_cursor` of the previous page.
    cursor: Option<String>,
}

/// List API keys
///
/// Keys are ordered by id. Secrets are not included.
#[utoipa::path(
    get, path = "/v1/keys", operation_id = "listKeys", tag = "keys", params(KeysParams),
    responses((status = 200, description = "One page of keys", body = List<KeyView>))
)]
pub async fn list(
    State(service): State<Service>,
    QueryParams(params): QueryParams<KeysParams>,
) -> Result<Response, Failure> {
    let max = page_items(params.limit)?;
    let after = page_cursor(params.cursor.as_deref())?.map(str::parse::<KeyId>).transpose();
    let mut keys = service.api_keys(after.map_err(|_| bad_cursor())?, max + 1).await?;

    let more = keys.len() > max;
    keys.truncate(max);
    let next_cursor = keys.last().filter(|_| more).map(|key| key.id.to_string());
    let items: Vec<KeyView> = keys.iter().map(view).collect();
    Ok(json_response(&List { items, next_cursor, unreachable: Vec::new() }))
}

/// Get the API key of this request
#[utoipa::path(
    get, path = "/v1/keys/self", operation_id = "getCurrentKey", tag = "keys",
    responses(
        (status = 200, description = "The key, without its secret", body = KeyView),
        (status = 404, description = "This node does not require API keys", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn own(Extension(caller): Extension<Caller>) -> Result<Response, Failure> {
    match caller {
        Caller::Key(key) => Ok(json_response(&view(&key))),
        Caller::Unrestricted(_) | Caller::Bootstrap => {
            let detail = "This request was not authenticated, because no API key was required.";
            Err(Failure::new(ErrorCode::NotFound, detail))
        }
    }
}

/// Rotate an API key
///
/// The new secret is returned only in this response. The current one stays valid for `overlap_ms`.
/// The key keeps its expiry, and an expired key gets 400.
#[utoipa::path(
    post, path = "/v1/keys/{id}/rotate", operation_id = "rotateKey", tag = "keys",
    request_body = RotateKeyRequest,
    params(("id" = String, Path, description = "The id of the key"),
           ("Idempotency-Key" = Option<String>, Header, description = "1 to 128 visible ASCII characters")),
    responses(
        (status = 200, description = "The key and its new secret", body = NewKey),
        (status = 404, description = "No such key", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn rotate(
    State(service): State<Service>,
    KeyPath(id): KeyPath,
    RequestKey(request): RequestKey,
    Json(body): Json<RotateKeyRequest>,
) -> Result<Response, Failure> {
    let overlap = Duration::from_millis(body.overlap_ms);
    let rotated = service.rotate_key(request, id, overlap).await?;
    Ok(respond(Routed::Local(rotated), |(key, secret), _| with_secret(&key, secret)))
}

/// Revoke an API key
///
/// Each node rejects the key once it has applied the log index of the response.
#[utoipa::path(
    delete, path = "/v1/keys/{id}", operation_id = "revokeKey", tag = "keys",
    params(("id" = String, Path, description = "The id of the key"),
           ("Idempotency-Key" = Option<String>, Header, description = "1 to 128 visible ASCII characters")),
    responses(
        (status = 204, description = "Revoked"),
        (status = 404, description = "No such key", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn revoke(
    State(service): State<Service>,
    KeyPath(id): KeyPath,
    RequestKey(request): RequestKey,
) -> Result<Response, Failure> {
    let revoked = service.revoke_key(request, id).await?;
    Ok(respond(Routed::Local(revoked), |_, _| StatusCode::NO_CONTENT.into_response()))
}

/// Builds a response that contains a secret and must not be cached.
fn with_secret(key: &ApiKey, secret: Secret) -> Response {
    let mut response = json_response(&NewKey { key: secret, view: view(key) });
    let no_store = http::HeaderValue::from_static("no-store");
    response.headers_mut().insert(http::header::CACHE_CONTROL, no_store);
    response.extensions_mut().insert(Created(key.id.to_string()));
    response
}

fn view(key: &ApiKey) -> KeyView {
    let scopes = key.scopes.iter().map(|scope| KeyScope {
        action: convert::key_action(scope.action),
        resources: scope.resources.iter().map(ToString::to_string).collect(),
    });
    KeyView {
        id: key.id.to_string(),
        name: key.name.to_string(),
        scopes: scopes.collect(),
        requests_per_s: key.requests_per_s.map(u64::from),
        created_at_ms: key.created_at_ms,
        expires_at_ms: key.expires_at_ms,
        previous_until_ms: key.previous.iter().map(|(_, until_ms)| *until_ms).max(),
    }
}
