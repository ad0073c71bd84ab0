//! Builds HTTP responses from the results of the service.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use ratequeue_api::header as names;
use ratequeue_raft::{Group, NodeId};
use serde::Serialize;

use crate::service::{Attempt, Service, ServiceError};

/// Initial capacity of a body, enough for a lease.
const USUAL_BYTES: usize = 512;

pub const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub const SERVED_BY: HeaderName = HeaderName::from_static(names::SERVED_BY);
const LEADER: HeaderName = HeaderName::from_static(names::LEADER);
const LOG_INDEX: HeaderName = HeaderName::from_static(names::LOG_INDEX);

/// Marks a response with the group that decided it, whose leader the response then names.
#[derive(Debug, Clone)]
pub struct DecidedBy(pub Group);

/// Marks a batch response with the leader that it names.
#[derive(Debug, Clone)]
pub struct NamedLeader(pub Option<String>);

/// Unwraps the result of a batch of one item.
pub fn only<T>(mut results: Vec<Attempt<T>>) -> Attempt<T> {
    results.pop().unwrap_or_else(|| Err(ServiceError::unexpected_reply()))
}

/// Returns the leader URL for a response with this status.
pub fn leader(service: &Service, status: u16, decided_by: Option<&Group>) -> Option<String> {
    // An undecided request, or one for a resource elsewhere, is unrelated to this region's leader.
    let elsewhere =
        [StatusCode::SERVICE_UNAVAILABLE, StatusCode::CONFLICT].map(|status| status.as_u16());
    let is_undecided = decided_by.is_none() && elsewhere.contains(&status);
    if is_undecided { None } else { service.leader_url(decided_by) }
}

pub fn json_response(body: &impl Serialize) -> Response {
    let mut text = Vec::with_capacity(USUAL_BYTES);
    // Wire types consist of strings and numbers, so serialization cannot fail.
    let _ = serde_json::to_writer(&mut text, body);
    ([(header::CONTENT_TYPE, JSON)], text).into_response()
}

/// Adds the log index of the decision.
pub fn log_index(headers: &mut HeaderMap, index: u64) {
    headers.insert(LOG_INDEX, HeaderValue::from(index));
}

/// Adds the id of this node and the URL of the leader.
pub fn name_nodes(headers: &mut HeaderMap, node: NodeId, leader: Option<String>) {
    headers.insert(SERVED_BY, HeaderValue::from(node));
    if let Some(leader) = leader.and_then(|url| HeaderValue::try_from(url).ok()) {
        headers.insert(LEADER, leader);
    }
}

/// On an unhealthy node, names a healthy one of its region as the leader. Clients ignore a leader in
/// another region, so they would otherwise stay here.
pub fn name_substitute(headers: &mut HeaderMap, service: &Service) {
    if let Some(url) = service.substitute_url().and_then(|url| HeaderValue::try_from(url).ok())
        && let Some(leader) = headers.get_mut(LEADER)
    {
        *leader = url;
    }
}
