//! What handlers take from a request, checked: names, keys, bodies, queries.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use futures::future::poll_immediate;
use http_body_util::BodyExt;
use ratequeue_api::caps::BODY_BYTES_MAX;
use ratequeue_api::object::Object;
use ratequeue_api::{ErrorCode, header as names};
use ratequeue_limiter::{Condition, LeaseId, RequestId, ResourceName};
use serde::de::DeserializeOwned;

use super::problem::Failure;
use super::relayed::{self, Relayed};
use crate::node::peer_calls::ApiCall;
use crate::service::{Caller, Denied, Incoming, Service};

/// How long a body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The id of the request: the caller's `Idempotency-Key`, or one made up for it. Handlers get it
/// as the state knows it: each API key has names of its own.
#[derive(Debug, Clone)]
pub struct RequestKey(pub RequestId);

impl RequestKey {
    /// The key in the headers, or one that is made up when there is none.
    ///
    /// # Errors
    /// When there are several, or the one that is there is malformed.
    pub fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        let mut given = headers.get_all(names::IDEMPOTENCY_KEY).iter();
        let text = match (given.next(), given.next()) {
            (None, _) => Self::random_text(),
            (Some(value), None) => value.to_str().unwrap_or_default().to_owned(),
            (Some(_), Some(_)) => {
                return Err(Failure::bad_request("Idempotency-Key must be there once."));
            }
        };

        let bad = |bad| Failure::bad_request(format!("Idempotency-Key: {bad}."));
        RequestId::new(&text).map(Self).map_err(bad)
    }

    /// The text of a key that nobody else has.
    pub fn random_text() -> String {
        format!("made-{:032x}", rand::random::<u128>())
    }
}

impl<S: Sync> FromRequestParts<S> for RequestKey {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        // Made by the outermost layer, so that the answer can name it.
        let key = match parts.extensions.get::<Self>() {
            Some(key) => key.clone(),
            None => Self::of(&parts.headers)?,
        };
        let caller = parts.extensions.get::<Caller>();
        Ok(caller.map_or_else(|| key.clone(), |caller| Self(caller.name_request(&key.0))))
    }
}

/// The resource that the path names.
#[derive(Debug)]
pub struct ResourcePath(pub ResourceName);

impl<S: Send + Sync> FromRequestParts<S> for ResourcePath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let Path(text) = Path::<String>::from_request_parts(parts, state)
            .await
            .map_err(|_| Failure::bad_request("The name in the path is not valid UTF-8."))?;
        ResourceName::new(&text).map(Self).map_err(|bad| Failure::bad_request(format!("{bad}.")))
    }
}

/// The lease that the path names: its group and its id there.
#[derive(Debug)]
pub struct LeasePath {
    pub group: String,
    pub id: LeaseId,
}

impl LeasePath {
    /// The lease with an id as callers know it.
    ///
    /// # Errors
    /// When no lease can have this id.
    pub fn of(text: &str) -> Result<Self, Failure> {
        let (group, id) = text.rsplit_once('.').ok_or_else(Failure::lease_not_found)?;
        let id = id.parse().map_err(|_| Failure::lease_not_found())?;
        Ok(Self { group: group.to_owned(), id })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for LeasePath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        let text = Path::<String>::from_request_parts(parts, state).await;
        text.map_or_else(|_| Err(Failure::lease_not_found()), |Path(text)| Self::of(&text))
    }
}

/// A JSON body; an empty one counts as `{}`.
#[derive(Debug)]
pub struct Json<T>(pub T);

impl<T: DeserializeOwned> FromRequest<Service> for Json<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, service: &Service) -> Result<Self, Failure> {
        let (parts, body) = request.into_parts();
        // First of all: who is answered in the middle of sending may not get to see the answer.
        let text = read(service, &parts, body).await?;
        Self::of(&parts.headers, &text)
    }
}

impl<T: DeserializeOwned> Json<T> {
    /// The body of a request whose headers are known too.
    ///
    /// # Errors
    /// When it says that it is no JSON, or is none, or not of this type.
    pub fn of(headers: &HeaderMap, text: &[u8]) -> Result<Self, Failure> {
        check_content_type(headers)?;
        Self::parse(text)
    }

    /// A value as it came.
    ///
    /// # Errors
    /// When it is no JSON, or not of this type.
    pub fn parse(text: &[u8]) -> Result<Self, Failure> {
        let text: &[u8] = if text.is_empty() { b"{}" } else { text };
        let mut reader = serde_json::Deserializer::from_slice(text);
        let Object(value) = serde_path_to_error::deserialize(&mut reader).map_err(|error| {
            let path = error.path().to_string();
            let at = if path == "." { String::new() } else { format!("{path}: ") };
            Failure::bad_request(format!("{at}{}", error.inner()))
        })?;
        reader.end().map_err(|error| Failure::bad_request(error.to_string()))?;
        Ok(Self(value))
    }
}

fn check_content_type(headers: &HeaderMap) -> Result<(), Failure> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else { return Ok(()) };
    let text = value.to_str().unwrap_or_default();
    let essence = text.split(';').next().unwrap_or_default().trim();
    let suffix = essence.rsplit_once('+').map(|(_, suffix)| suffix);
    if essence.eq_ignore_ascii_case("application/json")
        || suffix.is_some_and(|suffix| suffix.eq_ignore_ascii_case("json"))
    {
        return Ok(());
    }
    let detail = format!(
        "The Content-Type is {text:?}: send application/json (curl: --json instead of -d)."
    );
    Err(Failure::new(ErrorCode::UnsupportedMediaType, detail))
}

/// A request that can be handled, or relayed, more than once.
#[derive(Debug, Clone)]
pub struct BufferedRequest {
    parts: Parts,
    body: Bytes,
}

impl FromRequest<Service> for BufferedRequest {
    type Rejection = Failure;

    async fn from_request(request: Request, service: &Service) -> Result<Self, Failure> {
        let (parts, body) = request.into_parts();
        let body = read(service, &parts, body).await?;
        Ok(Self { parts, body })
    }
}

impl BufferedRequest {
    /// Its body; an empty one counts as `{}`.
    ///
    /// # Errors
    /// When it says that it is no JSON, or is none, or not of this type.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        Json::of(&self.parts.headers, &self.body).map(|Json(value)| value)
    }

    /// What the service has to know of it.
    pub fn into_incoming(self) -> Incoming {
        Incoming {
            can_return: self.parts.headers.contains_key(names::IDEMPOTENCY_KEY),
            is_relayed: self.parts.extensions.get::<Relayed>().is_some(),
            caller: self.caller(),
            to_bytes: Arc::new(move || self.to_call()),
        }
    }

    /// What the service has to know of a call that came in this one with others. `key` is that of
    /// the call, and its caller's own if `is_own`; `alone` gives path and body that it has alone.
    pub fn item(
        self: &Arc<Self>,
        key: &str,
        is_own: bool,
        alone: impl Fn() -> (String, Vec<u8>) + Send + Sync + 'static,
    ) -> Incoming {
        let (batch, key) = (Arc::clone(self), key.to_owned());
        let to_call = move || {
            let (path, body) = alone();
            batch.call_as(&key, &path, &body)
        };
        Incoming {
            can_return: is_own || self.parts.headers.contains_key(names::IDEMPOTENCY_KEY),
            is_relayed: self.parts.extensions.get::<Relayed>().is_some(),
            caller: self.caller(),
            to_bytes: Arc::new(to_call),
        }
    }

    /// Who calls.
    pub fn caller(&self) -> Caller {
        caller(&self.parts)
    }

    /// The key of the call as its caller gave it, or as it was made up.
    pub fn key(&self) -> &str {
        self.parts.extensions.get::<RequestKey>().map_or("", |key| key.0.as_str())
    }

    /// The same call for another node, with the key that was made up for it if its caller gave
    /// none.
    fn to_call(&self) -> ApiCall {
        let path = self.parts.uri.path_and_query().map_or("/", |path| path.as_str());
        self.call_as(self.key(), path, &self.body)
    }

    /// Another call of the same caller, for another node.
    fn call_as(&self, key: &str, path: &str, body: &[u8]) -> ApiCall {
        let mut headers = self.parts.headers.clone();
        key.parse().ok().map(|key| headers.insert(names::IDEMPOTENCY_KEY, key));
        // What a caller says there counts for nothing.
        headers.remove(relayed::CALLER_KEY);
        if let Some(id) = self.caller().key_id()
            && !headers.contains_key(header::AUTHORIZATION)
        {
            let id = id.to_string().parse().ok();
            id.map(|id| headers.insert(relayed::CALLER_KEY, id));
        }
        relayed::call(&self.parts.method, path, &headers, body)
    }
}

/// Who makes a call that was let through.
fn caller(parts: &Parts) -> Caller {
    parts.extensions.get().cloned().unwrap_or_default()
}

/// The whole body of a request. One that is too large is refused as soon as that is known: by its
/// announced length, or by what has come.
///
/// # Errors
/// When it is too large, or does not arrive in time; and when its caller counts no more at its end.
async fn read(service: &Service, parts: &Parts, body: Body) -> Result<Bytes, Failure> {
    let too_large = || {
        Failure::new(ErrorCode::BodyTooLarge, format!("The body is over {BODY_BYTES_MAX} bytes."))
    };
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }

    let mut collecting = pin!(collect(body));
    // Mostly it has come with the head, and no time has passed.
    let collected = match poll_immediate(&mut collecting).await {
        Some(collected) => collected,
        None => {
            let late = tokio::time::timeout(BODY_TIMEOUT, collecting).await;
            // Who holds its end back must not act as what he was when he began.
            if !service.is_valid(&caller(parts)) {
                return Err(Denied::Unauthenticated.into());
            }
            late.map_err(|_| Failure::bad_request("The body did not arrive within 10 s."))?
        }
    };
    let bad = |error| Failure::bad_request(format!("The body could not be read: {error}."));
    collected.map_err(bad)?.ok_or_else(too_large)
}

/// Collects a body of up to [`BODY_BYTES_MAX`]; gives nothing when it has more.
async fn collect(mut body: Body) -> Result<Option<Bytes>, axum::Error> {
    let mut text = Bytes::new();
    let mut pieces = Vec::new();
    while let Some(frame) = body.frame().await {
        // What is no data are trailers.
        let Ok(data) = frame?.into_data() else { continue };
        if text.len() + pieces.len() + data.len() > BODY_BYTES_MAX {
            return Ok(None);
        }
        if text.is_empty() && pieces.is_empty() {
            text = data;
            continue;
        }
        // A piece would keep the whole buffer into which it was read.
        if pieces.is_empty() {
            pieces.extend_from_slice(&std::mem::take(&mut text));
        }
        pieces.extend_from_slice(&data);
    }
    Ok(Some(if pieces.is_empty() { text } else { pieces.into() }))
}

/// The parameters of a query; one that is not known is an error.
#[derive(Debug)]
pub struct QueryParams<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for QueryParams<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Failure> {
        match Query::<T>::from_request_parts(parts, state).await {
            Ok(Query(params)) => Ok(Self(params)),
            Err(rejection) => Err(Failure::bad_request(format!("{}.", rejection.body_text()))),
        }
    }
}

/// Which version of a resource a change is meant for: `If-Match` and `If-None-Match`.
#[derive(Debug)]
pub struct Precondition(pub Condition);

impl<S: Sync> FromRequestParts<S> for Precondition {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        let text = |name| {
            let mut given = parts.headers.get_all(&name).iter();
            match (given.next(), given.next()) {
                (Some(_), Some(_)) => {
                    Err(Failure::bad_request(format!("{name}: only one may be there.")))
                }
                (given, _) => Ok(given.map(|value| value.to_str().unwrap_or_default().trim())),
            }
        };

        match (text(header::IF_MATCH)?, text(header::IF_NONE_MATCH)?) {
            (None, None) => Ok(Self(Condition::Any)),
            (None, Some("*")) => Ok(Self(Condition::Absent)),
            (None, Some(_)) => Err(Failure::bad_request("If-None-Match must be *.")),
            (Some("*"), None) => Ok(Self(Condition::Present)),
            (Some(tag), None) => {
                let version = tag
                    .strip_prefix('"')
                    .and_then(|tag| tag.strip_suffix('"'))
                    .and_then(|n| n.parse().ok());
                let detail = "If-Match must be an ETag of the resource, like \"7\", or *.";
                version
                    .map(|version| Self(Condition::Version(version)))
                    .ok_or_else(|| Failure::bad_request(detail))
            }
            (Some(_), Some(_)) => {
                Err(Failure::bad_request("Use If-Match or If-None-Match, not both."))
            }
        }
    }
}
