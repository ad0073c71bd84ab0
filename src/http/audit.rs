//! The audit log: one JSON line for each administrative write.

use std::net::{IpAddr, SocketAddr};

use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use ipnet::IpNet;
use ratequeue_api::header as names;
use ratequeue_limiter::KeyId;
use serde::Serialize;

use crate::service::Service;
use crate::telemetry::stderr;

/// Characters of a path that are logged.
const PATH_LEN_MAX: usize = 300;
/// Characters of a query that are logged: enough for an encoded prefix and lane, and their dates.
const QUERY_LEN_MAX: usize = 1_500;

/// A response extension with the id of the object that the request created.
#[derive(Debug, Clone)]
pub struct Created(pub String);

/// An administrative request. It is logged on drop, so a client cannot hide it by disconnecting.
#[derive(Debug, Serialize)]
pub struct AuditRecord {
    key: Option<String>,
    /// The client's address.
    from: Option<String>,
    /// The trusted proxy that reported `from`.
    #[serde(skip_serializing_if = "Option::is_none")]
    via: Option<SocketAddr>,
    method: String,
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    query: Option<String>,
    /// `None` if the client disconnected before the response.
    status: Option<u16>,
    /// The log index at which the request took effect.
    index: Option<u64>,
    /// The id of the object that the request created.
    #[serde(skip_serializing_if = "Option::is_none")]
    made: Option<String>,
    /// Any client can cause such a record, so they are rate limited. A request counts as denied
    /// until it is authenticated.
    #[serde(skip)]
    is_denied: bool,
    #[serde(skip)]
    service: Service,
}

impl AuditRecord {
    pub fn new(service: &Service, parts: &Parts) -> Self {
        let peer: Option<SocketAddr> = parts.extensions.get().copied();
        let proxies = &service.options().web.trusted_proxies;
        let client = peer.and_then(|peer| forwarded_client(peer.ip(), &parts.headers, proxies));
        Self {
            key: None,
            from: client.map(|ip| ip.to_string()).or_else(|| peer.map(|peer| peer.to_string())),
            via: client.and(peer),
            method: parts.method.to_string(),
            path: parts.uri.path().chars().take(PATH_LEN_MAX).collect(),
            query: parts.uri.query().map(|query| query.chars().take(QUERY_LEN_MAX).collect()),
            status: None,
            index: None,
            made: None,
            is_denied: true,
            service: service.clone(),
        }
    }

    /// Records that the request was authenticated.
    pub fn set_key(&mut self, id: Option<KeyId>) {
        self.key = id.map(|id| id.to_string());
        self.is_denied = false;
    }

    /// Logs the record. Unless the request was denied, waits a bounded time for it to be written.
    pub async fn finish(mut self, response: Response, is_denied: bool) -> Response {
        let index = response.headers().get(names::LOG_INDEX);
        self.status = Some(response.status().as_u16());
        self.index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        self.made = response.extensions().get().map(|Created(id)| id.clone());
        self.is_denied = is_denied;
        drop(self);
        // Some handlers check the scope themselves.
        if !is_denied && response.status() != StatusCode::FORBIDDEN {
            stderr::audit_written().await;
        }
        response
    }
}

impl Drop for AuditRecord {
    fn drop(&mut self) {
        let json = || serde_json::to_string(self).unwrap_or_default();
        if !self.is_denied {
            tracing::info!(name: stderr::AUDIT_EVENT, target: "audit", "{}", json());
        } else if self.service.may_log_denial() {
            // An ordinary event, so that a client without a key cannot displace the other records.
            tracing::info!(target: "audit", "{}", json());
        }
    }
}

/// Returns the client that trusted proxies report in `X-Forwarded-For`.
///
/// Each proxy appends the address of its peer, so the list is read from the right and only as far
/// as the proxies are trusted. The client controls everything before that.
fn forwarded_client(peer: IpAddr, headers: &HeaderMap, trusted: &[IpNet]) -> Option<IpAddr> {
    let is_trusted = |ip: IpAddr| trusted.iter().any(|net| net.contains(&ip.to_canonical()));
    let values = headers.get_all("x-forwarded-for").iter().rev();
    let hops = values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b','));
    let mut client = None;
    for hop in hops {
        let hop = str::from_utf8(hop).unwrap_or_default().trim();
        let ip = hop.parse().or_else(|_| hop.parse().map(|at: SocketAddr| at.ip()));
        match ip {
            Ok(ip) if is_trusted(client.unwrap_or(peer)) => client = Some(ip),
            Ok(_) | Err(_) => break,
        }
    }
    client
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_trusted_proxies_name_the_client() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (peer, header, client) in [
            ("10.0.0.1", "192.0.2.1", Some("192.0.2.1")),
            ("::ffff:10.0.0.1", "192.0.2.1:80", Some("192.0.2.1")),
            ("10.0.0.1", "192.0.2.9, 192.0.2.1, 10.0.0.2", Some("192.0.2.1")),
            ("10.0.0.1", "192.0.2.9, unknown", None),
            ("192.0.2.2", "192.0.2.1", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-for", header.parse().unwrap());
            let found = forwarded_client(peer.parse().unwrap(), &headers, &trusted);
            assert_eq!(found.map(|ip| ip.to_string()).as_deref(), client, "{peer} {header}");
        }
    }
}
