//! The short path of acquires and releases.
//!
//! The router's layers box and clone several services for each request. These two routes skip them,
//! and call the same authorization and the same handlers. A request that is unusual in any way goes
//! through the router, which reports the error.

use axum::extract::{FromRequestParts, Request, State};
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use ratequeue_limiter::Action;

use super::auth::{self, Needs};
use super::extract::{self, BufferedRequest, LeasePath, RequestKey, ResourcePath};
use super::handlers::{acquire, leases};
use super::problem::Failure;
use crate::service::Service;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    Acquire,
    Release,
}

impl Route {
    /// Returns the route of a path, and its undecoded parameter.
    fn of(path: &str) -> Option<(Self, &str)> {
        let between = |prefix, suffix| path.strip_prefix(prefix)?.strip_suffix(suffix);
        let found = match between("/v1/resources/", "/acquire") {
            Some(name) => (Self::Acquire, name),
            None => (Self::Release, between("/v1/leases/", "/release")?),
        };
        Some(found).filter(|(_, param)| !param.is_empty() && !param.contains('/'))
    }

    fn needs(self) -> Needs {
        match self {
            Self::Acquire => Needs::Named(Action::Acquire),
            Self::Release => Needs::Lease(Action::Resources),
        }
    }
}

/// A request that qualifies for the short path.
#[derive(Debug)]
pub struct Direct {
    route: Route,
    key: RequestKey,
}

impl Direct {
    /// Returns `None` if the request must go through the router.
    pub fn of<B>(service: &Service, request: &axum::http::Request<B>) -> Option<Self> {
        let is_plain = request.method() == Method::POST
            && request.uri().query().is_none()
            && service.options().web.cors_origins.is_empty();
        let (route, _) = Route::of(request.uri().path()).filter(|_| is_plain)?;
        Some(Self { route, key: RequestKey::of(request.headers()).ok()? })
    }

    /// Handles the request.
    pub fn respond(self, service: &Service, request: Request) -> impl Future<Output = Response> {
        let (Self { route, key }, (mut parts, body)) = (self, request.into_parts());
        parts.extensions.insert(key.clone());
        // A block, because each async fn that takes the request would store another copy of it.
        let handling = async move {
            let _key_slot = auth::authorize(service, route.needs(), &mut parts, &mut None).await?;
            match route {
                Route::Acquire => {
                    let ResourcePath(name) =
                        ResourcePath::from_request_parts(&mut parts, &()).await?;
                    let RequestKey(key) = RequestKey::from_request_parts(&mut parts, &()).await?;
                    let body = extract::read(service, &parts, body).await?;
                    let item = acquire::item_of(key, name, BufferedRequest { parts, body })?;
                    acquire::acquire_one(service, &item).await
                }
                Route::Release => {
                    let lease = LeasePath::from_request_parts(&mut parts, &()).await?;
                    let body = extract::read(service, &parts, body).await?;
                    let request = BufferedRequest { parts, body };
                    // Boxed, because its future is larger than that of an acquire.
                    Box::pin(leases::release(State(service.clone()), lease, request)).await
                }
            }
        };
        handling.map(move |handled| {
            super::finish(service, handled.unwrap_or_else(Failure::into_response), key.0.as_str())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn needs_the_same_permissions_as_the_router() {
        let direct = auth::ROUTES.iter().filter_map(|&(method, path, needs)| {
            Route::of(path).map(|(route, _)| (method, route, route.needs() == needs))
        });
        let expected = [("POST", Route::Acquire, true), ("POST", Route::Release, true)];
        assert_eq!(direct.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn takes_exactly_one_segment() {
        assert_eq!(Route::of("/v1/resources/a%2Fb/acquire"), Some((Route::Acquire, "a%2Fb")));
        for path in [
            "/v1/resources/acquire",
            "/v1/resources//acquire",
            "/v1/resources/a/b/acquire",
            "/v1/resources/a/acquire/",
            "/v1/leases/a/acquire",
        ] {
            assert_eq!(Route::of(path), None, "{path}");
        }
    }
}
