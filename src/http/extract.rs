//! Extractors that validate the names, keys, bodies and queries of a request.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{FromRequest, FromRequestParts, MatchedPath, Path, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, header};
use futures::future::poll_immediate;
use http_body_util::BodyExt;
use percent_encoding::percent_decode_str;
use ratequeue_api::caps::BODY_BYTES_MAX;
use ratequeue_api::currency::WithCurrency;
use ratequeue_api::{ErrorCode, header as names};
use ratequeue_limiter::{Condition, LeaseId, RequestId, ResourceName};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::body;
use super::problem::Failure;
use super::relayed::{self, Relayed};
use super::validate::READ_ONLY;
use crate::document::relaxed::Rules;
use crate::node::peer_calls::ApiCall;
use crate::service::{Caller, Denied, RequestContext, Service};

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static(names::IDEMPOTENCY_KEY);

/// The request id: the client's `Idempotency-Key`, or a generated one. Handlers receive it scoped
/// to the client's API key.
#[derive(Debug, Clone)]
pub struct RequestKey(pub RequestId);

impl RequestKey {
    /// Reads the key from the headers, or generates one.
    ///
    /// # Errors
    /// The header is repeated or malformed.
    pub fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        let mut given = headers.get_all(IDEMPOTENCY_KEY).iter();
        let text = match (given.next(), given.next()) {
            (None, _) => &Self::random_text(),
            (Some(value), None) => unquote(value.to_str().unwrap_or_default()),
            (Some(_), Some(_)) => {
                return Err(Failure::bad_request("Idempotency-Key must be sent only once."));
            }
        };

        let bad = |bad| Failure::bad_request(format!("Idempotency-Key: {bad}."));
        RequestId::new(text).map(Self).map_err(bad)
    }

    /// Generates a unique key.
    pub fn random_text() -> String {
        format!("made-{:032x}", rand::random::<u128>())
    }
}

impl<S: Sync> FromRequestParts<S> for RequestKey {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        // The outermost layer creates the key, so that an error response can report it.
        let key = match parts.extensions.get::<Self>() {
            Some(key) => key.clone(),
            None => Self::of(&parts.headers)?,
        };
        let caller = parts.extensions.get::<Caller>();
        Ok(caller.map_or_else(|| key.clone(), |caller| Self(caller.name_request(&key.0))))
    }
}

/// Removes the quotes that the IETF draft puts around an idempotency key. A key with further quotes
/// or escapes is left unchanged, so that unquoting it again in another region has no effect.
pub fn unquote(key: &str) -> &str {
    let inner = key.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.filter(|inner| !inner.is_empty() && !inner.contains(['"', '\\'])).unwrap_or(key)
}

/// Returns the only parameter of the path, or `None` if it is not valid UTF-8.
async fn path_param(parts: &mut Parts) -> Option<Cow<'_, str>> {
    if parts.extensions.get::<MatchedPath>().is_none() {
        // The routes that skip the router have the form `/v1/{collection}/{parameter}/{action}`.
        return percent_decode_str(parts.uri.path().split('/').nth(3)?).decode_utf8().ok();
    }
    Path::<String>::from_request_parts(parts, &()).await.ok().map(|Path(text)| text.into())
}

/// The resource name in the path.
#[derive(Debug)]
pub struct ResourcePath(pub ResourceName);

impl<S: Send + Sync> FromRequestParts<S> for ResourcePath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        let text = path_param(parts)
            .await
            .ok_or_else(|| Failure::bad_request("The name in the path is not valid UTF-8."))?;
        ResourceName::new(&text).map(Self).map_err(|bad| Failure::bad_request(format!("{bad}.")))
    }
}

/// The lease id in the path, split into its group and its id within the group.
#[derive(Debug)]
pub struct LeasePath {
    pub group: String,
    pub id: LeaseId,
}

impl LeasePath {
    /// Parses a public lease id.
    ///
    /// # Errors
    /// `lease-not-found` if the id is malformed.
    pub fn of(text: &str) -> Result<Self, Failure> {
        let (group, id) = text.rsplit_once('.').ok_or_else(Failure::lease_not_found)?;
        let id = id.parse().map_err(|_| Failure::lease_not_found())?;
        Ok(Self { group: group.to_owned(), id })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for LeasePath {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        Self::of(&path_param(parts).await.ok_or_else(Failure::lease_not_found)?)
    }
}

/// A JSON body. An empty body counts as `{}`.
#[derive(Debug)]
pub struct Json<T>(pub T);

impl<T: DeserializeOwned> FromRequest<Service> for Json<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, service: &Service) -> Result<Self, Failure> {
        let (parts, body) = request.into_parts();
        // Read the body first: a client that is still sending may never see an early response.
        let text = read(service, &parts, body).await?;
        Self::of(&parts.headers, &text)
    }
}

impl<T: DeserializeOwned> Json<T> {
    /// Checks the content type and parses the body.
    ///
    /// # Errors
    /// The content type is not JSON, or the body is invalid.
    pub fn of(headers: &HeaderMap, text: &[u8]) -> Result<Self, Failure> {
        check_content_type(headers, text)?;
        Self::parse(text)
    }

    /// Parses a JSON object.
    ///
    /// # Errors
    /// The text is not valid JSON of this type.
    pub fn parse(text: &[u8]) -> Result<Self, Failure> {
        body::parse(text, Rules::BODY, &[]).map(Self)
    }
}

/// Checks that a body is declared as JSON. An empty body has no content type.
fn check_content_type(headers: &HeaderMap, body: &[u8]) -> Result<(), Failure> {
    let declared = headers.get(header::CONTENT_TYPE).filter(|_| !body.is_empty());
    let Some(value) = declared.filter(|value| *value != "application/json") else {
        return Ok(());
    };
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

/// A buffered request, which can be handled or relayed more than once.
#[derive(Debug, Clone)]
pub struct BufferedRequest {
    pub(super) parts: Parts,
    pub(super) body: Bytes,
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
    /// Parses the body. An empty body counts as `{}`.
    ///
    /// # Errors
    /// The content type is not JSON, or the body is invalid.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        check_content_type(&self.parts.headers, &self.body)?;
        body::parse(&self.body, self.rules(), &[])
    }

    /// Like [`Self::json`], for a body whose money may be currency.
    ///
    /// # Errors
    /// The content type is not JSON, or the body is invalid.
    pub fn json_with_money<T: WithCurrency>(&self) -> Result<T, Failure> {
        check_content_type(&self.parts.headers, &self.body)?;
        body::parse_money(&self.body, self.rules(), &[])
    }

    fn rules(&self) -> Rules {
        if self.parts.method == Method::PATCH { Rules::PATCH } else { Rules::BODY }
    }

    /// Parses the body of a PUT. Read-only fields are ignored, so a response can be sent back.
    ///
    /// # Errors
    /// The content type is not JSON, or the body is invalid.
    pub fn definition<T: WithCurrency>(&self) -> Result<T, Failure> {
        check_content_type(&self.parts.headers, &self.body)?;
        body::parse_money(&self.body, Rules::BODY, &READ_ONLY)
    }

    pub fn into_context(self) -> RequestContext {
        RequestContext {
            can_retry: self.parts.headers.contains_key(IDEMPOTENCY_KEY),
            is_relayed: self.parts.extensions.get::<Relayed>().is_some(),
            answer_by: None,
            caller: self.caller(),
            to_bytes: Arc::new(move || self.to_call()),
        }
    }

    /// Builds the context of a batch item. `path` and `body` describe the equivalent single request,
    /// which is what another region receives. `is_own` means that the client chose `key`.
    pub fn item_context(
        self: &Arc<Self>,
        key: &str,
        is_own: bool,
        path: impl Fn() -> String + Send + Sync + 'static,
        body: impl Serialize + Send + Sync + 'static,
    ) -> RequestContext {
        let (batch, key) = (Arc::clone(self), key.to_owned());
        let to_call =
            move || batch.call_as(&key, &path(), &serde_json::to_vec(&body).unwrap_or_default());
        RequestContext {
            can_retry: is_own || self.parts.headers.contains_key(IDEMPOTENCY_KEY),
            is_relayed: self.parts.extensions.get::<Relayed>().is_some(),
            answer_by: None,
            caller: self.caller(),
            to_bytes: Arc::new(to_call),
        }
    }

    pub fn caller(&self) -> Caller {
        caller(&self.parts)
    }

    /// Returns the given or generated idempotency key, not scoped to the API key.
    pub fn key(&self) -> &str {
        self.parts.extensions.get::<RequestKey>().map_or("", |key| key.0.as_str())
    }

    /// Serializes the request for relaying, including a generated idempotency key.
    fn to_call(&self) -> ApiCall {
        let path = self.parts.uri.path_and_query().map_or("/", |path| path.as_str());
        self.call_as(self.key(), path, &self.body)
    }

    /// Serializes a request with this one's method and credentials.
    fn call_as(&self, key: &str, path: &str, body: &[u8]) -> ApiCall {
        let mut headers = self.parts.headers.clone();
        key.parse().ok().map(|key| headers.insert(IDEMPOTENCY_KEY, key));
        // A client must not be able to set this header.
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

/// Returns the authenticated client.
fn caller(parts: &Parts) -> Caller {
    parts.extensions.get().cloned().unwrap_or_default()
}

/// Reads the body, rejecting it as soon as its declared or received size is too large.
///
/// # Errors
/// The body is too large or times out, or the API key became invalid while it was arriving.
pub async fn read(service: &Service, parts: &Parts, body: Body) -> Result<Bytes, Failure> {
    let too_large = || {
        Failure::new(ErrorCode::BodyTooLarge, format!("The body is over {BODY_BYTES_MAX} bytes."))
    };
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }

    let mut collecting = pin!(collect(body));
    // The body usually arrives with the headers, which needs no timer.
    let collected = match poll_immediate(&mut collecting).await {
        Some(collected) => collected,
        None => {
            let late = tokio::time::timeout(BODY_TIMEOUT, collecting).await;
            // A client must not outlast the revocation of its key by delaying the body.
            if !service.is_valid(&caller(parts)) {
                return Err(Denied::Unauthenticated.into());
            }
            late.map_err(|_| Failure::bad_request("The body did not arrive within 10 s."))?
        }
    };
    let bad = |error| Failure::bad_request(format!("The body could not be read: {error}."));
    collected.map_err(bad)?.ok_or_else(too_large)
}

/// Collects a body. Returns `None` if it exceeds [`BODY_BYTES_MAX`].
async fn collect(mut body: Body) -> Result<Option<Bytes>, axum::Error> {
    let mut text = Bytes::new();
    let mut copied = Vec::new();
    while let Some(frame) = body.frame().await {
        // Skip trailers.
        let Ok(data) = frame?.into_data() else { continue };
        if text.len() + copied.len() + data.len() > BODY_BYTES_MAX {
            return Ok(None);
        }
        if text.is_empty() && copied.is_empty() {
            text = data;
            continue;
        }
        // Copy the chunks, because each one keeps its whole read buffer alive.
        if copied.is_empty() {
            copied.extend_from_slice(&std::mem::take(&mut text));
        }
        copied.extend_from_slice(&data);
    }
    Ok(Some(if copied.is_empty() { text } else { copied.into() }))
}

/// Query parameters. An unknown parameter is an error.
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

/// The conditions in `If-Match` or `If-None-Match`, of which one must hold.
#[derive(Debug)]
pub struct Precondition {
    pub first: Condition,
    /// Further versions, in ascending order so that a concurrent change cannot skip one.
    pub others: Vec<Condition>,
}

impl Precondition {
    /// Maximum number of ETags in `If-Match`. Each one may cost a log entry.
    const TAGS_MAX: usize = 16;

    fn only(first: Condition) -> Self {
        Self { first, others: Vec::new() }
    }

    /// Parses a list of ETags. A weak ETag is well-formed but never matches (RFC 9110).
    fn any_of(tags: &str) -> Option<Self> {
        let mut versions = BTreeSet::new();
        for tag in tags.split(',').map(str::trim) {
            let opaque =
                tag.strip_prefix("W/").unwrap_or(tag).strip_prefix('"')?.strip_suffix('"')?;
            let version: u64 = opaque.parse().ok()?;
            versions.extend((!tag.starts_with("W/")).then_some(version));
        }
        // No resource has version 0.
        let first = Condition::Version(versions.pop_first().unwrap_or(0));
        let others: Vec<_> = versions.into_iter().map(Condition::Version).collect();
        (others.len() < Self::TAGS_MAX).then_some(Self { first, others })
    }
}

impl<S: Sync> FromRequestParts<S> for Precondition {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        let text = |name| {
            let mut given = parts.headers.get_all(&name).iter();
            match (given.next(), given.next()) {
                (Some(_), Some(_)) => {
                    Err(Failure::bad_request(format!("{name}: only one such header is allowed.")))
                }
                (given, _) => Ok(given.map(|value| value.to_str().unwrap_or_default().trim())),
            }
        };

        match (text(header::IF_MATCH)?, text(header::IF_NONE_MATCH)?) {
            (None, None) => Ok(Self::only(Condition::Any)),
            (None, Some("*")) => Ok(Self::only(Condition::Absent)),
            (None, Some(_)) => Err(Failure::bad_request("If-None-Match must be *.")),
            (Some("*"), None) => Ok(Self::only(Condition::Present)),
            (Some(tags), None) => Self::any_of(tags).ok_or_else(|| {
                let max = Self::TAGS_MAX;
                Failure::bad_request(format!(
                    "If-Match must be *, or up to {max} ETags like \"7\"."
                ))
            }),
            (Some(_), Some(_)) => {
                Err(Failure::bad_request("Use If-Match or If-None-Match, not both."))
            }
        }
    }
}
