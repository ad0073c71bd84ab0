//! The audit log: one JSON line for each administrative write.

use std::net::{IpAddr, SocketAddr};

use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::Response;
use ipnet::IpNet;
use ratequeue_api::header as names;
use serde::Serialize;
use serde_json::{Map, Value};

use super::body;
use super::validate::READ_ONLY;
use crate::service::{Caller, Service};
use crate::telemetry::escape::escape_json;
use crate::telemetry::stderr;

/// Characters of a path that are logged.
const PATH_LEN_MAX: usize = 300;
/// Characters of a query that are logged: enough for an encoded prefix and lane, and their dates.
const QUERY_LEN_MAX: usize = 1_500;
/// Bytes of values that are logged: enough for the limits and prices of any resource.
const VALUES_BYTES_MAX: usize = 8 * 1024;
/// The omitted fields that are named, and the characters of each name: enough for any valid body.
const OMITTED_MAX: usize = 16;
const FIELD_LEN_MAX: usize = 32;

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
    #[serde(skip_serializing_if = "Option::is_none")]
    key_name: Option<String>,
    /// The fields of the request's body.
    #[serde(skip_serializing_if = "Map::is_empty")]
    values: Map<String, Value>,
    /// The fields that did not fit into `values`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    omitted: Vec<String>,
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
            key_name: None,
            values: Map::new(),
            omitted: Vec::new(),
            is_denied: true,
            service: service.clone(),
        }
    }

    /// Records that the request was authenticated.
    pub fn set_caller(&mut self, caller: &Caller) {
        self.key = caller.key_id().map(|id| id.to_string());
        self.key_name = caller.key().map(|key| key.name.to_string());
        self.is_denied = false;
    }

    /// Records the body of an authorized request. The largest fields of a large body are omitted, so
    /// that a long list of lanes cannot hide a cap.
    pub fn set_values(&mut self, text: &[u8]) {
        // Such a body is ignored without validation, so it could be any text.
        if self.method == Method::DELETE.as_str() {
            return;
        }
        let parsed = serde_json::from_slice(text).ok().or_else(|| body::tree(text, &[]).ok());
        let Some(Value::Object(fields)) = parsed else { return };
        let is_ignored =
            |name: &str| self.method == Method::PUT.as_str() && READ_ONLY.contains(&name);
        let fields = fields.into_iter().filter(|(name, _)| !is_ignored(name));
        let sized = fields.map(|(name, value)| (name.len() + value.to_string().len(), name, value));
        let mut sized: Vec<_> = sized.collect();
        sized.sort_by_key(|(bytes, ..)| *bytes);
        let mut total = 0;
        for (bytes, name, value) in sized {
            total += bytes;
            if total <= VALUES_BYTES_MAX {
                self.values.insert(name, value);
            } else if self.omitted.len() < OMITTED_MAX {
                self.omitted.push(name.chars().take(FIELD_LEN_MAX).collect());
            }
        }
    }

    /// Logs the record. Unless the request was denied, waits a bounded time for it to be written.
    pub async fn finish(mut self, response: Response, is_denied: bool) -> Response {
        let index = response.headers().get(names::LOG_INDEX);
        self.status = Some(response.status().as_u16());
        self.index = index.and_then(|index| index.to_str().ok()?.parse().ok());
        self.made = response.extensions().get().map(|Created(id)| id.clone());
        self.is_denied = is_denied;
        // A rejected request has set nothing, and its body could be any text, even a secret.
        if is_denied || response.status().is_client_error() {
            (self.values, self.omitted) = Default::default();
        }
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
        let json = || escape_json(&serde_json::to_string(self).unwrap_or_default());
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
