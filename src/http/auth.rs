//! The middleware that authenticates, admits and authorizes each request before its handler runs.
//!
//! [`ROUTES`] states what each route requires; a route that is missing there is rejected. Handlers
//! find the [`Caller`] in the request extensions and use it to filter lists and check leases.

use axum::body::Body;
use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ratequeue_limiter::{Action, KeyId};
use ratequeue_tls::Role;

use super::audit::AuditRecord;
use super::conn::tls::ClientCertificate;
use super::extract::{self, LeasePath, RequestKey, ResourcePath};
use super::origin;
use super::problem::Failure;
use super::relayed::{CALLER_KEY, Relayed};
use crate::auth::{Caller, Credentials, Denied, KeySlot, Traffic, secret};
use crate::node::NotJoined;
use crate::service::{Service, ServiceError};

/// An alternative to `Authorization`, for clients behind a proxy that uses that header itself.
pub const X_API_KEY: HeaderName = HeaderName::from_static("x-api-key");

/// The permission that a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Nothing,
    /// Any valid key.
    AnyKey,
    /// This scope on the resource in the path.
    Named(Action),
    /// `read` or `acquire` on the resource in the path. Workers read the limits to fall back on.
    ReadOrAcquire,
    /// This scope on at least one resource. The handler omits the other resources.
    Filtered(Action),
    /// `read` on at least one resource, or `cluster`. The handler decides which rows that allows.
    Usage,
    /// This scope on at least one resource. The handler checks it against the template's `match`.
    Template(Action),
    /// `acquire` on at least one resource. The handler checks each resource of the pool.
    Pool,
    /// Any valid key. The handler checks each item like a single acquire.
    AcquireBatch,
    /// Any valid key. The handler checks each item like a single release.
    ReleaseBatch,
    /// The key that acquired the lease, or this scope on its resource. The handler checks it.
    Lease(Action),
    /// `read` on all resources, unless the node runs with `--open-metrics`.
    Metrics,
    /// The `cluster` scope.
    Cluster,
    /// The `cluster` scope, or nothing while the cluster has no keys. The handler that creates keys
    /// accepts a client without one only during a bootstrap.
    Bootstrap,
}

/// Every route and the permission that it requires.
pub const ROUTES: &[(&str, &str, Needs)] = &[
    ("POST", "/v1/resources/{name}/acquire", Needs::Named(Action::Acquire)),
    ("POST", "/v1/acquire", Needs::Pool),
    ("POST", "/v1/leases/{id}/release", Needs::Lease(Action::Resources)),
    ("POST", "/v1/leases/{id}/extend", Needs::Lease(Action::Resources)),
    ("GET", "/v1/leases/{id}", Needs::Lease(Action::Read)),
    ("POST", "/v1/acquire:batch", Needs::AcquireBatch),
    ("POST", "/v1/release:batch", Needs::ReleaseBatch),
    ("GET", "/v1/resources", Needs::Filtered(Action::Read)),
    ("GET", "/v1/resources/{name}", Needs::ReadOrAcquire),
    ("GET", "/v1/resources/{name}/definition", Needs::ReadOrAcquire),
    ("PUT", "/v1/resources/{name}", Needs::Named(Action::Resources)),
    ("PATCH", "/v1/resources/{name}", Needs::Named(Action::Resources)),
    ("DELETE", "/v1/resources/{name}", Needs::Named(Action::Resources)),
    ("POST", "/v1/resources/{name}/pause", Needs::Named(Action::Resources)),
    ("POST", "/v1/resources/{name}/resume", Needs::Named(Action::Resources)),
    ("GET", "/v1/resources/{name}/usage", Needs::Named(Action::Read)),
    ("POST", "/v1/resources/{name}/usage", Needs::Named(Action::Resources)),
    ("GET", "/v1/resources/{name}/leases", Needs::Named(Action::Read)),
    ("GET", "/v1/resources/{name}/stats", Needs::Named(Action::Read)),
    ("GET", "/v1/templates", Needs::Filtered(Action::Read)),
    ("GET", "/v1/templates/{name}", Needs::Template(Action::Read)),
    ("PUT", "/v1/templates/{name}", Needs::Template(Action::Resources)),
    ("PATCH", "/v1/templates/{name}", Needs::Template(Action::Resources)),
    ("DELETE", "/v1/templates/{name}", Needs::Template(Action::Resources)),
    ("GET", "/v1/templates/{name}/stats", Needs::Template(Action::Read)),
    ("GET", "/v1/stats", Needs::Filtered(Action::Read)),
    ("GET", "/v1/overview", Needs::Filtered(Action::Read)),
    ("GET", "/v1/usage", Needs::Usage),
    ("DELETE", "/v1/usage", Needs::Cluster),
    ("GET", "/v1/events", Needs::Filtered(Action::Read)),
    ("GET", "/metrics", Needs::Metrics),
    ("GET", "/v1/cluster", Needs::AnyKey),
    ("GET", "/v1/cluster/health", Needs::AnyKey),
    ("GET", "/v1/cluster/links", Needs::AnyKey),
    ("GET", "/v1/cluster/reports", Needs::AnyKey),
    ("GET", "/v1/cluster/nodes", Needs::Filtered(Action::Read)),
    ("GET", "/v1/cluster/groups/{group}/copy", Needs::Cluster),
    ("POST", "/v1/cluster/form", Needs::Bootstrap),
    ("POST", "/v1/cluster/adopt", Needs::Bootstrap),
    ("POST", "/v1/cluster/changes", Needs::Cluster),
    ("POST", "/v1/cluster/transfer-leader", Needs::Cluster),
    ("POST", "/v1/cluster/drain", Needs::Cluster),
    ("GET", "/v1/keys", Needs::Cluster),
    ("POST", "/v1/keys", Needs::Bootstrap),
    ("GET", "/v1/keys/self", Needs::AnyKey),
    ("DELETE", "/v1/keys/{id}", Needs::Cluster),
    ("POST", "/v1/keys/{id}/rotate", Needs::Cluster),
    ("GET", "/healthz", Needs::Nothing),
    ("GET", "/startupz", Needs::Nothing),
    ("GET", "/readyz", Needs::Nothing),
    ("GET", "/openapi.json", Needs::Nothing),
    ("GET", "/", Needs::Nothing),
    ("GET", "/assets/{file}", Needs::Nothing),
];

impl Needs {
    fn of(method: &Method, path: &str) -> Option<Self> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let route = ROUTES.iter().find(|route| route.1 == path && route.0 == method.as_str());
        route.map(|route| route.2)
    }

    /// Returns true if writes to the route belong in the audit log.
    fn is_administrative(self) -> bool {
        matches!(
            self,
            Self::Named(Action::Resources)
                | Self::Template(Action::Resources)
                | Self::Cluster
                | Self::Bootstrap
        )
    }

    async fn check(self, caller: &Caller, parts: &mut Parts) -> Result<(), Failure> {
        let key = match caller {
            Caller::Unrestricted(_) => return Ok(()),
            Caller::Bootstrap if matches!(self, Self::Bootstrap | Self::AnyKey) => return Ok(()),
            Caller::Bootstrap => return Err(Denied::Unauthenticated.into()),
            Caller::Key(key) => key,
        };
        let (allowed, action) = match self {
            Self::Nothing
            | Self::AnyKey
            | Self::AcquireBatch
            | Self::ReleaseBatch
            | Self::Lease(_) => return Ok(()),
            Self::Named(action) => {
                let ResourcePath(name) = ResourcePath::from_request_parts(parts, &()).await?;
                (key.allows(action, &name), action)
            }
            Self::ReadOrAcquire => {
                let ResourcePath(name) = ResourcePath::from_request_parts(parts, &()).await?;
                (
                    key.allows(Action::Read, &name) || key.allows(Action::Acquire, &name),
                    Action::Read,
                )
            }
            Self::Filtered(action) | Self::Template(action) => (key.allows_on_some(action), action),
            Self::Usage => (
                key.allows_on_some(Action::Read) || key.allows_on_some(Action::Cluster),
                Action::Read,
            ),
            Self::Pool => (key.allows_on_some(Action::Acquire), Action::Acquire),
            Self::Metrics => (key.allows_on_all(Action::Read), Action::Read),
            Self::Cluster | Self::Bootstrap => {
                (key.allows_on_some(Action::Cluster), Action::Cluster)
            }
        };
        if allowed { Ok(()) } else { Err(Denied::Forbidden(action).into()) }
    }

    /// Selects the per-key quotas that a request counts against.
    async fn traffic(self, service: &Service, caller: &Caller, parts: &mut Parts) -> Traffic {
        if self == Self::Named(Action::Acquire) {
            let key = RequestKey::from_request_parts(parts, &()).await;
            return key.map_or(Traffic::General, |key| service.acquire_traffic(caller, &key.0));
        }
        let Self::Lease(action) = self else {
            return if self == Self::ReleaseBatch {
                Traffic::LeaseUpdate
            } else if matches!(self, Self::AcquireBatch | Self::Pool) {
                // The handler counts it against the rate, unless it begins with a poll.
                Traffic::OwnLeaseRead
            } else {
                Traffic::General
            };
        };
        let lease = LeasePath::from_request_parts(parts, &()).await;
        let is_own = lease.is_ok_and(|lease| service.is_own_lease(caller, &lease.group, lease.id));
        match (action == Action::Read, is_own) {
            (true, true) => Traffic::OwnLeaseRead,
            (true, false) => Traffic::General,
            (false, true) => Traffic::OwnLeaseUpdate,
            (false, false) => Traffic::LeaseUpdate,
        }
    }
}

/// Runs the handler if the request is allowed, and audits administrative writes.
pub async fn guard(service: &Service, request: Request, next: Next) -> Response {
    // An unknown path gets its 404 without a key.
    let Some(path) = request.extensions().get::<MatchedPath>() else {
        return next.run(request).await;
    };
    let Some(needs) = Needs::of(request.method(), path.as_str()) else {
        return super::method_not_allowed(request).await.into_response();
    };
    if needs == Needs::Nothing {
        return next.run(request).await;
    }

    let (mut parts, body) = request.into_parts();
    let is_audited = needs.is_administrative() && !parts.method.is_safe() && !is_relayed(&parts);
    let mut record = is_audited.then(|| AuditRecord::new(service, &parts));
    let (response, is_denied) = match authorize(service, needs, &mut parts, &mut record).await {
        Ok(_slot) => match with_values(service, needs, parts, body, &mut record).await {
            Ok(request) => (next.run(request).await, false),
            Err(failure) => (failure.into_response(), false),
        },
        Err(failure) => (failure.into_response(), true),
    };
    match record {
        Some(record) => record.finish(response, is_denied).await,
        None => response,
    }
}

/// Gives the audit record the values in a request's body. It omits those of a bootstrap or a join,
/// which are the nodes' own messages.
async fn with_values(
    service: &Service,
    needs: Needs,
    parts: Parts,
    mut body: Body,
    record: &mut Option<AuditRecord>,
) -> Result<Request, Failure> {
    if let Some(record) = record
        && !(needs == Needs::Bootstrap && is_cluster_route(&parts))
    {
        let text = extract::read(service, &parts, body).await?;
        record.set_values(&text);
        body = text.into();
    }
    Ok(Request::from_parts(parts, body))
}

/// Checks a request and stores its [`Caller`] in the extensions. The slot must be held until
/// the response is ready.
pub async fn authorize(
    service: &Service,
    needs: Needs,
    parts: &mut Parts,
    record: &mut Option<AuditRecord>,
) -> Result<Option<KeySlot>, Failure> {
    // The node that received a relayed request has checked its origin and counted it.
    let is_relayed = is_relayed(parts);
    if !is_relayed {
        origin::check(service.options(), parts, || service.requires_keys())?;
    }
    if needs == Needs::Metrics && service.options().opens_metrics {
        return Ok(None);
    }

    let is_for_joining = is_cluster_route(parts) && needs != Needs::Cluster;
    if !is_relayed && !is_for_joining && needs != Needs::Metrics {
        service.await_keys(needs == Needs::Bootstrap).await?;
    }

    promote_api_key_header(&mut parts.headers);
    let caller = if is_open_for_joining(service, needs, parts).await {
        Caller::Bootstrap
    } else {
        service.authenticate(credentials(parts, is_relayed)).await?
    };
    if let Some(record) = record {
        record.set_caller(&caller);
    }
    let mut slot = None;
    if !is_relayed && caller.key().is_some() {
        slot = match service.admit_as(&caller, needs.traffic(service, &caller, parts).await) {
            Err(too_many) if needs == Needs::Named(Action::Acquire) => {
                let ResourcePath(name) = ResourcePath::from_request_parts(parts, &()).await?;
                return Err(service.unless_stalled(name.as_str(), too_many).into());
            }
            admitted => admitted?,
        };
    }
    if let Err(denied) = needs.check(&caller, parts).await {
        // The key may be valid once the restore completes, so the client should retry.
        let is_restoring = matches!(caller, Caller::Bootstrap) && service.awaits_restored_nodes();
        return Err(if is_restoring { ServiceError::from(NotJoined).into() } else { denied });
    }
    if !service.has_served_level() && !is_for_operators(needs, parts) {
        // Boxed to keep the common future small.
        Box::pin(service.await_served_level()).await?;
    }
    parts.extensions.insert(caller);
    Ok(slot)
}

/// Returns true for a request of the bootstrap or of a join that would be allowed without a key.
///
/// Its key is ignored, because a node that is not a member yet cannot verify any. Other requests
/// with a key get 503 there, so that their clients try the next node.
async fn is_open_for_joining(service: &Service, needs: Needs, parts: &Parts) -> bool {
    matches!(needs, Needs::Bootstrap | Needs::AnyKey)
        && is_cluster_route(parts)
        && matches!(service.authenticate(Credentials::None).await, Ok(Caller::Bootstrap))
}

/// Returns true for a request that an operator needs in order to finish an upgrade.
fn is_for_operators(needs: Needs, parts: &Parts) -> bool {
    matches!(needs, Needs::AnyKey | Needs::Metrics | Needs::Bootstrap) || is_cluster_route(parts)
}

fn is_cluster_route(parts: &Parts) -> bool {
    parts
        .extensions
        .get::<MatchedPath>()
        .is_some_and(|path| path.as_str().starts_with("/v1/cluster"))
}

fn is_relayed(parts: &Parts) -> bool {
    parts.extensions.get::<Relayed>().is_some()
}

/// Moves a key from `X-API-Key` to `Authorization`, which is relayed to other regions. A gateway
/// may use either header for its own credentials, so only a RateQueue key counts.
fn promote_api_key_header(headers: &mut HeaderMap) {
    let is_key = |text: &&str| text.starts_with(secret::PREFIX);
    let key = headers.get(X_API_KEY).and_then(|value| value.to_str().ok()).filter(is_key);
    if let Some(key) = key
        && bearer(headers).filter(is_key).is_none()
        && let Ok(value) = HeaderValue::from_str(&format!("Bearer {key}"))
    {
        headers.insert(header::AUTHORIZATION, value);
    }
}

/// Returns the id of the API key in the headers, without verifying it.
pub fn claimed_key(headers: &mut HeaderMap) -> Option<KeyId> {
    promote_api_key_header(headers);
    secret::parse(bearer(headers)?).map(|(id, _)| id)
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn credentials(parts: &Parts, is_relayed: bool) -> Credentials<'_> {
    if parts.headers.contains_key(header::AUTHORIZATION) {
        // Any other scheme counts as an invalid key.
        return Credentials::Key(bearer(&parts.headers).unwrap_or_default());
    }
    let name = if is_relayed {
        parts.headers.get(CALLER_KEY).and_then(|id| id.to_str().ok())
    } else {
        match parts.extensions.get() {
            Some(ClientCertificate(Role::Client(name))) => Some(name.as_str()),
            Some(ClientCertificate(Role::Authority | Role::Node(_))) | None => None,
        }
    };
    name.and_then(|name| name.parse().ok()).map_or(Credentials::None, Credentials::Certificate)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use super::*;

    /// Renders [`ROUTES`] as the table in `docs/reference/api-keys.md`.
    fn as_markdown() -> String {
        let name = |action: Action| super::super::convert::key_action(action).as_str();
        let mut text = "| Request | Requires |\n|---|---|\n".to_owned();
        for &(method, path, needs) in ROUTES {
            let needs = match needs {
                Needs::Nothing => "nothing".to_owned(),
                Needs::AnyKey => "any key".to_owned(),
                Needs::Named(action) => format!("`{}` on the resource", name(action)),
                Needs::ReadOrAcquire => "`read` or `acquire` on the resource".to_owned(),
                Needs::Filtered(action) => {
                    format!("`{}` on any resource; others are omitted", name(action))
                }
                Needs::Template(action) => {
                    format!("`{}` on every name that the template matches", name(action))
                }
                Needs::Pool => "`acquire` on every resource of the pool".to_owned(),
                Needs::Metrics => "`read` on `*`".to_owned(),
                Needs::Lease(action) => {
                    format!("the key that acquired it, or `{}` on its resource", name(action))
                }
                Needs::AcquireBatch | Needs::ReleaseBatch => {
                    "any key; each item is checked separately".to_owned()
                }
                Needs::Usage => "`read` on any resource; others are omitted. With `placement`, \
                    `cluster` reads all"
                    .to_owned(),
                Needs::Cluster => "`cluster`".to_owned(),
                Needs::Bootstrap => "`cluster`; nothing during a bootstrap".to_owned(),
            };
            text += &format!("| `{method} {path}` | {needs} |\n");
        }
        text
    }

    #[test]
    fn only_a_peer_may_vouch_for_a_certificate() {
        let (mut parts, ()) = axum::http::Request::new(()).into_parts();
        let id = KeyId(7).to_string();
        parts.headers.insert(CALLER_KEY, id.parse().unwrap());
        assert_eq!(credentials(&parts, false), Credentials::None);
        assert_eq!(credentials(&parts, true), Credentials::Certificate(KeyId(7)));

        parts.extensions.insert(ClientCertificate(Role::Client(KeyId(8).to_string())));
        assert_eq!(credentials(&parts, false), Credentials::Certificate(KeyId(8)));
        parts.extensions.insert(ClientCertificate(Role::Node(1)));
        assert_eq!(credentials(&parts, false), Credentials::None);
        parts.headers.insert(header::AUTHORIZATION, "bearer  k".parse().unwrap());
        assert_eq!(credentials(&parts, false), Credentials::Key("k"));
        parts.headers.insert(header::AUTHORIZATION, "Basic k".parse().unwrap());
        assert_eq!(credentials(&parts, true), Credentials::Key(""));
    }

    #[test]
    fn every_route_has_a_requirement() {
        let (_, api) = super::super::openapi::routes().split_for_parts();
        let mut routes = BTreeSet::new();
        for (path, item) in &api.paths.paths {
            for (method, operation) in [
                ("GET", &item.get),
                ("PUT", &item.put),
                ("POST", &item.post),
                ("PATCH", &item.patch),
                ("DELETE", &item.delete),
            ] {
                operation.as_ref().map(|_| routes.insert((method, path.as_str())));
            }
        }
        let listed: BTreeSet<_> = ROUTES.iter().map(|(method, path, _)| (*method, *path)).collect();
        assert_eq!(listed, routes);
        assert_eq!(listed.len(), ROUTES.len(), "each once");
    }

    #[test]
    fn the_documentation_matches_the_table() {
        let table = as_markdown();
        let api = include_str!("../../docs/reference/api-keys.md");
        assert!(
            api.contains(&table),
            "docs/reference/api-keys.md has to have this table:\n{table}"
        );
    }

    #[test]
    fn head_requires_the_same_permission_as_get() {
        assert_eq!(Needs::of(&Method::HEAD, "/metrics"), Some(Needs::Metrics));
        assert_eq!(Needs::of(&Method::TRACE, "/metrics"), None);
    }
}
