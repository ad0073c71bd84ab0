//! The HTTP server's shared state, and the dispatch of each request.
//!
//! The server runs from the moment the address is bound. Until the node has opened its data
//! directory, it serves health checks and rejects everything else.

use std::future::ready;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use axum::Router;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use ratequeue_api::ErrorCode;
use ratequeue_raft::NodeId;
use ratequeue_tls::PortTls;
use tokio::sync::watch;

use super::base_path::BasePath;
use super::idle::Connection;
use super::limits::ConnectionLimiter;
use super::tls::{PresentedCertificate, tls_required};
use crate::http::delivery::HasWaited;
use crate::http::direct::Direct;
use crate::http::problem::Failure;
use crate::node::descriptors::Descriptors;
use crate::service::Service;

/// The routes that are served during start-up and beyond the connection limit.
pub const HEALTH: [&str; 3] = ["/healthz", "/startupz", "/readyz"];

/// The HTTP server of a node.
#[derive(Debug)]
pub struct Server {
    pub node: NodeId,
    routes: OnceLock<(TowerToHyperService<Router>, Option<Service>)>,
    pub(super) closing: watch::Sender<bool>,
    pub limiter: ConnectionLimiter,
    pub(super) tls: Option<PortTls>,
    base_path: BasePath,
}

impl Server {
    /// Creates a server that has no routes yet. It uses plain text if `tls` is `None`.
    pub fn new(
        node: NodeId,
        descriptors: Descriptors,
        tls: Option<PortTls>,
        base_path: BasePath,
    ) -> Self {
        Self {
            node,
            tls,
            base_path,
            routes: OnceLock::new(),
            closing: watch::Sender::new(false),
            limiter: ConnectionLimiter::new(descriptors),
        }
    }

    /// Starts serving all routes. With a service, acquires and releases skip the router.
    pub fn open(&self, router: Router, service: Option<Service>) {
        let _ = self.routes.set((TowerToHyperService::new(router), service));
    }

    /// Returns the service while its admission control is throttling.
    pub(super) fn throttled_service(&self) -> Option<&Service> {
        self.routes.get()?.1.as_ref().filter(|service| service.admission_control().is_throttled())
    }

    /// Routes a request, or rejects it if the node is starting or the connection is surplus.
    fn respond(
        &self,
        mut request: hyper::Request<Incoming>,
        is_surplus: bool,
    ) -> BoxFuture<'_, Response> {
        if let Some(redirect) = self.base_path.strip(&mut request) {
            return ready(redirect).boxed();
        }
        let is_health = HEALTH.contains(&request.uri().path());
        let failure = match self.routes.get() {
            Some((router, service)) if is_health || !is_surplus => {
                let prefixed = |mut response| {
                    self.base_path.prefix_location(&mut response);
                    response
                };
                let direct = service.as_ref().and_then(|it| Some((it, Direct::of(it, &request)?)));
                return match direct {
                    Some((service, direct)) => {
                        direct.respond(service, request.map(Body::new)).map(prefixed).boxed()
                    }
                    None => {
                        router.call(request).map(move |Ok(response)| prefixed(response)).boxed()
                    }
                };
            }
            None if request.uri().path() == "/healthz" => {
                return ready(crate::http::ALIVE.into_response()).boxed();
            }
            None => Failure::new(
                ErrorCode::NoQuorum,
                "This node is opening its data directory. Retry shortly or use another node.",
            ),
            Some(_) => Failure::too_many_connections(),
        };
        ready(crate::http::refusal(self.node, request.headers(), failure)).boxed()
    }
}

/// Copies the HTTP/2 authority to `Host`, so that later code needs to check only the header.
fn name_host(request: &mut hyper::Request<Incoming>) {
    if request.headers().contains_key(header::HOST) {
        return;
    }
    let authority = request.uri().authority().and_then(|host| host.as_str().parse().ok());
    if let Some(host) = authority {
        request.headers_mut().insert(header::HOST, host);
    }
}

/// The state that all requests of a connection share.
pub struct Session {
    pub server: Arc<Server>,
    pub connection: Arc<Connection>,
    pub from: Option<SocketAddr>,
    pub client: Option<PresentedCertificate>,
    pub needs_tls: bool,
    pub is_surplus: bool,
    /// The connection needed no ticket while others waited. Keeping it would let a later acquire skip them.
    pub has_skipped: bool,
    /// Set if the connection has waited for admission.
    pub waited: Option<HasWaited>,
    /// The first request uses that admission.
    pub is_first: AtomicBool,
}

impl Session {
    /// Handles one request. The future is boxed, so that it is not copied on its way to hyper, and so
    /// that an idle connection does not hold its memory.
    pub fn respond(&self, mut request: hyper::Request<Incoming>) -> BoxFuture<'_, Response> {
        name_host(&mut request);
        if let Some(from) = self.from {
            request.extensions_mut().insert(from);
        }
        if let Some(waited) = self.waited.filter(|_| self.is_first.swap(false, Ordering::Relaxed)) {
            request.extensions_mut().insert(waited);
        }
        let shown = self.client.as_ref().and_then(|client| client.at(SystemTime::now()));
        if let Some(client) = shown {
            request.extensions_mut().insert(client.clone());
        }

        if self.needs_tls {
            self.reject(&request, tls_required(&request))
        } else {
            self.server.respond(request, self.is_surplus)
        }
    }

    /// Responds with an error, without routing the request.
    pub fn reject(
        &self,
        request: &hyper::Request<Incoming>,
        failure: Failure,
    ) -> BoxFuture<'static, Response> {
        ready(crate::http::refusal(self.server.node, request.headers(), failure)).boxed()
    }

    /// Returns true if the connection closes after its first response.
    pub fn is_single_use(&self) -> bool {
        self.is_surplus || self.needs_tls || self.has_skipped
    }
}
