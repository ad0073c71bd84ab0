//! Access: which API key each route needs, and the layer that asks for it before any handler runs.
//!
//! ```text
//!   Authorization: Bearer rq_... ──> Caller ──> ROUTES: may it call this route, and what it names?
//!                                                 ──> the handler, with the Caller in its extensions
//! ```
//! What is not in [`ROUTES`] needs the most. What a handler shows of several
//! resources it leaves to the [`Caller`] to choose from.

use std::net::SocketAddr;

use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ratequeue_api::{ErrorCode, header as names};
use ratequeue_limiter::Action;
use ratequeue_tls::Role;
use serde::Serialize;

use super::conn::tls::ClientCertificate;
use super::extract::ResourcePath;
use super::origin;
use super::problem::Failure;
use super::relayed::{CALLER_KEY, Relayed};
use crate::auth::quotas::KeyQuota;
use crate::node::NotJoined;
use crate::service::{Caller, Credentials, Denied, Service, ServiceError};

/// What a call needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Nothing: it is open to all.
    Nothing,
    /// A key, whatever it allows.
    AnyKey,
    /// A key that allows this on the resource that is named.
    Named(Action),
    /// A key that allows this on some resource: the answer speaks of those only.
    Some(Action),
    /// A key. Each call of the batch needs by itself what it would need alone.
    EachItem,
    /// The key that acquired the lease, or one that allows this on its resource.
    Lease(Action),
    /// A key that allows to read all resources, unless the node is told to show this to everybody.
    Metrics,
    /// A key that may change the cluster.
    Cluster,
    /// The same. While there is no key in the cluster: nothing.
    Founding,
}

/// Every route, and what it needs.
pub const ROUTES: &[(&str, &str, Needs)] = &[
    ("POST", "/v1/resources/{name}/acquire", Needs::Named(Action::Acquire)),
    ("POST", "/v1/leases/{id}/release", Needs::Lease(Action::Resources)),
    ("POST", "/v1/leases/{id}/extend", Needs::Lease(Action::Resources)),
    ("GET", "/v1/leases/{id}", Needs::Lease(Action::Read)),
    ("POST", "/v1/acquire:batch", Needs::EachItem),
    ("POST", "/v1/release:batch", Needs::EachItem),
    ("GET", "/v1/resources", Needs::Some(Action::Read)),
    ("GET", "/v1/resources/{name}", Needs::Named(Action::Read)),
    ("PUT", "/v1/resources/{name}", Needs::Named(Action::Resources)),
    ("PATCH", "/v1/resources/{name}", Needs::Named(Action::Resources)),
    ("DELETE", "/v1/resources/{name}", Needs::Named(Action::Resources)),
    ("GET", "/v1/resources/{name}/leases", Needs::Named(Action::Read)),
    ("GET", "/v1/resources/{name}/stats", Needs::Named(Action::Read)),
    ("GET", "/v1/stats", Needs::Some(Action::Read)),
    ("GET", "/v1/events", Needs::Some(Action::Read)),
    ("GET", "/metrics", Needs::Metrics),
    ("GET", "/v1/cluster", Needs::AnyKey),
    ("GET", "/v1/cluster/nodes", Needs::Some(Action::Read)),
    ("GET", "/v1/cluster/groups/{group}/copy", Needs::Cluster),
    ("POST", "/v1/cluster/form", Needs::Founding),
    ("POST", "/v1/cluster/adopt", Needs::Founding),
    ("POST", "/v1/cluster/changes", Needs::Cluster),
    ("POST", "/v1/cluster/transfer-leader", Needs::Cluster),
    ("GET", "/v1/keys", Needs::Cluster),
    ("POST", "/v1/keys", Needs::Founding),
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
    /// Of a route, as it is matched.
    fn of(method: &Method, path: &str) -> Option<Self> {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let mut routes = ROUTES.iter();
        let found = routes.find(|(known, at, _)| *at == path && *known == method.as_str());
        found.map(|(_, _, needs)| *needs)
    }

    /// Whether calls of it that change something are written down.
    fn is_administrative(self) -> bool {
        matches!(self, Self::Named(Action::Resources) | Self::Cluster | Self::Founding)
    }

    /// Checks a caller, and what the path names.
    async fn check(self, caller: &Caller, parts: &mut Parts) -> Result<(), Failure> {
        let key = match caller {
            Caller::Anybody => return Ok(()),
            Caller::FirstComer => None,
            Caller::Key(key) => Some(key),
        };
        let Some(key) = key else {
            let is_open = matches!(self, Self::Founding | Self::AnyKey);
            return if is_open { Ok(()) } else { Err(Denied::Unauthenticated.into()) };
        };

        let (may, action) = match self {
            Self::Nothing | Self::AnyKey | Self::EachItem | Self::Lease(_) => return Ok(()),
            Self::Named(action) => {
                let ResourcePath(name) = ResourcePath::from_request_parts(parts, &()).await?;
                (key.allows(action, &name), action)
            }
            Self::Some(action) => (key.allows_on_some(action), action),
            Self::Metrics => (key.allows_on_all(Action::Read), Action::Read),
            Self::Cluster | Self::Founding => {
                (key.allows_on_some(Action::Cluster), Action::Cluster)
            }
        };
        if may { Ok(()) } else { Err(Denied::Forbidden(action).into()) }
    }
}

const FOREIGN: &str = "A web page of another origin may not call this node. Open the dashboard at the address of the node, or start the node with --cors-origin.";
/// What is written down of a path, in characters.
const PATH_SHOWN_MAX: usize = 300;

/// Lets those calls through whose API key allows them, and writes down what they administer.
pub async fn guard(service: &Service, request: Request, next: Next) -> Response {
    let path = request.extensions().get::<MatchedPath>().cloned();
    // What is no route needs no key to be told so.
    let Some(path) = path else { return next.run(request).await };
    let needs = Needs::of(request.method(), path.as_str()).unwrap_or(Needs::Cluster);
    if needs == Needs::Nothing || needs == Needs::Metrics && service.opens_metrics() {
        return next.run(request).await;
    }

    let is_relayed = request.extensions().get::<Relayed>().is_some();
    let administers = needs.is_administrative() && !is_relayed && request.method() != Method::GET;
    let (mut parts, body) = request.into_parts();
    let caller = authenticate(service, &parts, is_relayed).await;
    // Until the response is made, the call counts as one with its key.
    let (caller, _share) = match caller {
        Ok((caller, share)) => (Ok(caller), share),
        Err(failure) => (Err(failure), None),
    };
    let record = administers.then(|| Record::of(service, caller.as_ref().ok(), &parts));

    let response = match admit(service, caller, needs, &mut parts).await {
        Ok(()) => next.run(Request::from_parts(parts, body)).await,
        Err(failure) => failure.into_response(),
    };
    if let Some(record) = record {
        record.finish(&response);
    }
    response
}

/// Checks a caller, and tells the handlers who it is.
async fn admit(
    service: &Service,
    caller: Result<Caller, Failure>,
    needs: Needs,
    parts: &mut Parts,
) -> Result<(), Failure> {
    let caller = caller?;
    let checked = needs.check(&caller, parts).await;
    // A key that counts will count again once the cluster is there.
    let waits = matches!(caller, Caller::FirstComer) && service.waits_for_nodes();
    checked.map_err(|denied| if waits { ServiceError::from(NotJoined).into() } else { denied })?;
    let origin = parts.headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    let is_allowed = origin.is_some_and(|origin| service.allows_origin(origin));
    let is_foreign = origin::is_foreign(&parts.headers)
        || !service.requires_keys() && origin::is_rebound(&parts.headers, from(parts));
    if is_foreign && !is_allowed {
        return Err(Failure::new(ErrorCode::Forbidden, FOREIGN));
    }

    parts.extensions.insert(caller);
    Ok(())
}

async fn authenticate(
    service: &Service,
    parts: &Parts,
    is_relayed: bool,
) -> Result<(Caller, Option<KeyQuota>), Failure> {
    Ok(service.authenticate(shown(parts, is_relayed), is_relayed).await?)
}

/// What a call shows of who makes it: an API key, or a certificate that stands for one.
fn shown(parts: &Parts, is_relayed: bool) -> Credentials<'_> {
    if let Some(value) = parts.headers.get(header::AUTHORIZATION) {
        let bearer = value.to_str().ok().and_then(|text| text.split_once(' '));
        let key = bearer.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        // What cannot be read is a key that does not count.
        return Credentials::Key(key.map_or("", |(_, key)| key.trim()));
    }

    let named = if is_relayed {
        parts.headers.get(CALLER_KEY).and_then(|id| id.to_str().ok())
    } else {
        match parts.extensions.get() {
            Some(ClientCertificate(Role::Client(name))) => Some(name.as_str()),
            Some(ClientCertificate(Role::Authority | Role::Node(_))) | None => None,
        }
    };
    let id = named.and_then(|name| name.parse().ok());
    id.map_or(Credentials::Nothing, Credentials::Certificate)
}

fn from(parts: &Parts) -> Option<SocketAddr> {
    parts.extensions.get().copied()
}

/// The id of what a call has made, in the extensions of its response.
#[derive(Debug, Clone)]
pub struct Made(pub String);

/// A call that administers something, as it is written into the log of the process: one JSON
/// object, also when its caller has gone before the answer.
#[derive(Debug, Serialize)]
struct Record {
    /// The id of its API key.
    key: Option<String>,
    from: Option<SocketAddr>,
    method: String,
    path: String,
    /// `None` when nobody was there to be answered.
    status: Option<u16>,
    /// The log index at which it took effect, when a group decided it.
    index: Option<u64>,
    /// The id of what it has made.
    #[serde(skip_serializing_if = "Option::is_none")]
    made: Option<String>,
    #[serde(skip)]
    service: Service,
}

impl Record {
    fn of(service: &Service, caller: Option<&Caller>, parts: &Parts) -> Self {
        let key = if let Some(Caller::Key(key)) = caller { Some(key.id.to_string()) } else { None };
        Self {
            key,
            from: from(parts),
            method: parts.method.to_string(),
            path: parts.uri.path().chars().take(PATH_SHOWN_MAX).collect(),
            status: None,
            index: None,
            made: None,
            service: service.clone(),
        }
    }

    fn finish(mut self, response: &Response) {
        let index = response.headers().get(names::LOG_INDEX);
        self.status = Some(response.status().as_u16());
        self.index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        self.made = response.extensions().get().map(|Made(id)| id.clone());
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let is_denied = self.status == Some(ErrorCode::Unauthenticated.status());
        if !is_denied || self.service.tells_denial() {
            tracing::info!(target: "audit", "{}", serde_json::to_string(self).unwrap_or_default());
        }
    }
}

/// The table of [`ROUTES`], as `docs/api.md` has it.
#[cfg(test)]
fn as_markdown() -> String {
    let mut text = "| call | needs |\n|---|---|\n".to_owned();
    for (method, path, needs) in ROUTES {
        let name = |action: Action| super::convert::key_action(action).as_str();

        let needs = match needs {
            Needs::Nothing => "nothing".to_owned(),
            Needs::AnyKey => "any key".to_owned(),
            Needs::Named(action) => format!("`{}` on the resource", name(*action)),
            Needs::Some(action) => {
                format!("`{}` on some resource; it speaks of those", name(*action))
            }
            Needs::Metrics => format!("`{}` on `*`", name(Action::Read)),
            Needs::Lease(action) => {
                format!("the key that acquired it, or `{}` on its resource", name(*action))
            }
            Needs::EachItem => "any key; each item what its call needs alone".to_owned(),
            Needs::Cluster => "`cluster`".to_owned(),
            Needs::Founding => "`cluster`; nothing while there is no key".to_owned(),
        };
        text += &format!("| `{method} {path}` | {needs} |\n");
    }
    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use ratequeue_limiter::KeyId;

    use super::*;

    #[test]
    fn only_another_node_says_for_which_key_a_certificate_stands() {
        let (mut parts, ()) = axum::http::Request::new(()).into_parts();
        let id = KeyId(7).to_string();
        parts.headers.insert(CALLER_KEY, id.parse().unwrap());
        assert_eq!(shown(&parts, false), Credentials::Nothing);
        assert_eq!(shown(&parts, true), Credentials::Certificate(KeyId(7)));

        parts.extensions.insert(ClientCertificate(Role::Client(KeyId(8).to_string())));
        assert_eq!(shown(&parts, false), Credentials::Certificate(KeyId(8)));
        parts.extensions.insert(ClientCertificate(Role::Node(1)));
        assert_eq!(shown(&parts, false), Credentials::Nothing);
        parts.headers.insert(header::AUTHORIZATION, "bearer  k".parse().unwrap());
        assert_eq!(shown(&parts, false), Credentials::Key("k"));
        parts.headers.insert(header::AUTHORIZATION, "Basic k".parse().unwrap());
        assert_eq!(shown(&parts, true), Credentials::Key(""));
    }

    #[test]
    fn every_route_says_what_it_needs() {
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
        let said: BTreeSet<_> = ROUTES.iter().map(|(method, path, _)| (*method, *path)).collect();
        assert_eq!(said, routes);
        assert_eq!(said.len(), ROUTES.len(), "each once");
    }

    #[test]
    fn the_documentation_says_the_same() {
        let table = as_markdown();
        let api = include_str!("../../docs/api.md");
        assert!(api.contains(&table), "docs/api.md has to have this table:\n{table}");
    }

    #[test]
    fn a_head_request_needs_what_a_get_needs() {
        assert_eq!(Needs::of(&Method::HEAD, "/metrics"), Some(Needs::Metrics));
        assert_eq!(Needs::of(&Method::TRACE, "/metrics"), None);
    }
}
