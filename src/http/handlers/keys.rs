//! API keys: make, list, rotate, revoke, and what one's own allows.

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
use crate::http::auth::Made;
use crate::http::convert;
use crate::http::extract::{Json, QueryParams, RequestKey};
use crate::http::problem::Failure;
use crate::http::respond::respond;
use crate::http::response::json_response;
use crate::service::{Answered, Caller, KeyDraft, Service};

/// The API key that the path names.
#[derive(Debug)]
pub struct KeyPath(KeyId);

impl<S: Send + Sync> FromRequestParts<S> for KeyPath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let text = Path::<String>::from_request_parts(parts, state).await.ok();
        let id = text.and_then(|Path(text)| text.parse().ok());
        id.map(Self).ok_or_else(|| Failure::new(ErrorCode::NotFound, "No API key has this id."))
    }
}

/// Makes an API key. Its secret is in this answer, and nowhere else.
#[utoipa::path(
    post, path = "/v1/keys", tag = "keys", request_body = CreateKeyRequest,
    params(("Idempotency-Key" = Option<String>, Header, description = "1 to 128 visible ASCII characters")),
    responses(
        (status = 201, description = "The key, shown once", body = NewKey),
        (status = 400, description = "Malformed", body = Problem, content_type = "application/problem+json"),
        (status = 429, description = "There are as many as there may be", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn create(
    State(service): State<Service>,
    RequestKey(request): RequestKey,
    Extension(caller): Extension<Caller>,
    Json(body): Json<CreateKeyRequest>,
) -> Result<Response, Failure> {
    let draft = draft(&body)?;
    // Where keys are asked for, only somebody without one makes the first.
    let is_first = service.requires_keys() && !matches!(caller, Caller::Key(_));
    let can_administer = draft.scopes.iter().any(|scope| scope.action == Action::Cluster);
    if is_first && !can_administer {
        let detail =
            "The first API key needs the scope `cluster`: without one nobody could make another.";
        return Err(Failure::bad_request(detail));
    }
    let made = service.create_key(request, draft, is_first).await?;
    Ok(respond(Answered::Here(made), |(key, secret), _| {
        (StatusCode::CREATED, told(&key, secret)).into_response()
    }))
}

fn draft(body: &CreateKeyRequest) -> Result<KeyDraft, Failure> {
    let patterns: usize = body.scopes.iter().map(|scope| scope.resources.len()).sum();
    if !(1..=KEY_SCOPES_MAX).contains(&body.scopes.len()) || patterns > KEY_PATTERNS_MAX {
        return Err(Failure::bad_request(format!(
            "scopes: a key has 1 to {KEY_SCOPES_MAX} of them, with {KEY_PATTERNS_MAX} patterns in all."
        )));
    }
    let scopes = body.scopes.iter().zip(0..).map(|(wanted, nth)| scope(wanted, nth));
    Ok(KeyDraft {
        name: KeyName::new(&body.name)
            .map_err(|bad| Failure::bad_request(format!("name: {bad}.")))?,
        scopes: scopes.collect::<Result<Vec<_>, _>>()?.into(),
        requests_per_s: body.requests_per_s.and_then(|per_s| u32::try_from(per_s).ok()),
        lives: body.expires_in_ms.map(Duration::from_millis),
    })
}

/// The scope that is wanted, the `nth` of a key.
fn scope(wanted: &KeyScope, nth: usize) -> Result<Scope, Failure> {
    let bad = |text: String| Failure::bad_request(format!("scopes[{nth}].resources: {text}."));
    let action = match wanted.action {
        KeyAction::Acquire => Action::Acquire,
        KeyAction::Read => Action::Read,
        KeyAction::Resources => Action::Resources,
        KeyAction::Cluster => Action::Cluster,
    };
    let patterns = wanted.resources.iter().map(|text| NamePattern::new(text));
    let resources =
        patterns.collect::<Result<Vec<_>, _>>().map_err(|error| bad(error.to_string()))?;
    if resources.is_empty() {
        return Err(bad("give at least one pattern, like openai-*".to_owned()));
    }
    if action == Action::Cluster && !resources.iter().any(NamePattern::covers_all) {
        return Err(bad(
            "the scope cluster is about no resource: leave it out, or say *".to_owned()
        ));
    }
    Ok(Scope { action, resources })
}

/// The parameters of a list of API keys.
#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct KeysParams {
    /// Items on the page, 1 to 1,000; 100 when absent.
    limit: Option<u64>,
    /// `next_cursor` of the page before.
    cursor: Option<String>,
}

/// The API keys, without their secrets, in the order of their ids.
#[utoipa::path(
    get, path = "/v1/keys", tag = "keys", params(KeysParams),
    responses((status = 200, description = "One page", body = List<KeyView>))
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

/// The API key of this call.
#[utoipa::path(
    get, path = "/v1/keys/self", tag = "keys",
    responses(
        (status = 200, description = "What it allows", body = KeyView),
        (status = 404, description = "This node asks for no keys", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn own(Extension(caller): Extension<Caller>) -> Result<Response, Failure> {
    match caller {
        Caller::Key(key) => Ok(json_response(&view(&key))),
        Caller::Anybody | Caller::FirstComer => {
            let detail = "This call needed no API key, so it has none to be shown.";
            Err(Failure::new(ErrorCode::NotFound, detail))
        }
    }
}

/// Gives an API key a new secret, which is in this answer and nowhere else. The present one counts
/// for `overlap_ms` more.
#[utoipa::path(
    post, path = "/v1/keys/{id}/rotate", tag = "keys", request_body = RotateKeyRequest,
    params(("id" = String, Path, description = "The key"),
           ("Idempotency-Key" = Option<String>, Header, description = "1 to 128 visible ASCII characters")),
    responses(
        (status = 200, description = "The key with its new secret, shown once", body = NewKey),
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
    Ok(respond(Answered::Here(rotated), |(key, secret), _| told(&key, secret)))
}

/// Ends an API key: from the log index of the answer on no call with it succeeds.
#[utoipa::path(
    delete, path = "/v1/keys/{id}", tag = "keys",
    params(("id" = String, Path, description = "The key"),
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
    Ok(respond(Answered::Here(revoked), |_, _| StatusCode::NO_CONTENT.into_response()))
}

/// A key with its secret: an answer that nobody on its way may keep.
fn told(key: &ApiKey, secret: Secret) -> Response {
    let mut response = json_response(&NewKey { key: secret, view: view(key) });
    let no_store = http::HeaderValue::from_static("no-store");
    response.headers_mut().insert(http::header::CACHE_CONTROL, no_store);
    response.extensions_mut().insert(Made(key.id.to_string()));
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
