//! The application logic behind the HTTP handlers.
//!
//! The service routes each request to the Raft group that owns its resource or lease. The result is
//! [`Routed`]: either [`Decided`] by a group of this node, or the reply of another region, which is
//! passed on unchanged.

mod acquire;
mod batch;
pub mod budget_warnings;
mod cluster;
pub mod copies;
mod current;
mod daily;
mod delete_usage;
mod disconnect;
mod edit;
pub mod error;
mod events;
mod fast;
mod first;
mod health;
mod keys;
mod leases;
mod lists;
mod overview;
mod peers;
mod put;
pub mod relay;
mod resources;
mod revocation;
mod router;
mod served;
mod stats;
mod template_stats;
mod templates;
mod unnamed;
mod usage;
mod wait;
pub mod warnings;

use std::fmt;
use std::sync::Arc;

use ratequeue_raft::{Group, NodeId};

pub use crate::auth::{Caller, Denied};
pub use acquire::{AcquireItem, Acquired};
pub use current::Current;
pub use daily::{UsagePage, UsageQuery};
pub use error::{Cause, ServiceError};
pub use events::{EventCursor, EventQuery, EventStream, StreamItem, wire_pause};
pub use keys::KeyDraft;
pub use leases::{
    LeaseCursor, LeasePage, LeaseQuery, ListState, ListedLease, ReleaseItem, Updated,
};
pub use lists::{Page, PageQuery, ResourceQuery};
pub use overview::{OverviewQuery, OverviewSort, OverviewState};
pub use peers::{ApiHandler, peer_handler};
pub use router::Attempt;
pub use stats::{ResourceStatus, SeriesQuery, SeriesReport};
pub use template_stats::{Examined, StatsCursor, StatsPage, StatsQuery};
pub use templates::template_view;
pub use usage::UsageReport;

use crate::node::Node;
use crate::node::overload::AdmissionControl;
use crate::node::peer_calls::ApiCall;
use relay::RelayReply;

/// The operations of a node, independent of HTTP.
#[derive(Debug, Clone)]
pub struct Service {
    node: Arc<Node>,
    watched_keys: Arc<revocation::WatchedKeys>,
    unnamed: Arc<unnamed::UnnamedDimensions>,
    scans: Arc<template_stats::Scans>,
}

/// A result from a group of this node.
#[derive(Debug)]
pub struct Decided<T> {
    pub value: T,
    pub group: Group,
    /// The log index of the decision, or `None` for a read.
    pub index: Option<u64>,
    /// The group whose leader the client should contact next, if that is not `group`.
    pub contact: Option<Group>,
}

impl<T> Decided<T> {
    fn new(value: T, group: &Group, index: Option<u64>) -> Self {
        Self { value, group: group.clone(), index, contact: None }
    }

    fn map<U>(self, map: impl FnOnce(T) -> U) -> Decided<U> {
        let Self { value, group, index, contact } = self;
        Decided { value: map(value), group, index, contact }
    }
}

/// The result of a routed request.
#[derive(Debug)]
pub enum Routed<T> {
    Local(Decided<T>),
    /// The reply of another region.
    Relayed(RelayReply),
}

/// The properties of a request that matter for routing and authorization.
#[derive(Clone)]
pub struct RequestContext {
    /// The request has an idempotency key, so its client or the relaying node can retry it.
    pub can_retry: bool,
    /// Another node relayed the request here.
    pub is_relayed: bool,
    /// The time by which an acquire must be answered, so that the response meets its client's deadline.
    pub answer_by: Option<tokio::time::Instant>,
    pub caller: Caller,
    /// Serializes the request for relaying.
    pub to_bytes: Arc<dyn Fn() -> ApiCall + Send + Sync>,
}

impl fmt::Debug for RequestContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { can_retry, is_relayed, answer_by, caller, to_bytes: _ } = self;
        f.debug_struct("RequestContext")
            .field("can_retry", can_retry)
            .field("is_relayed", is_relayed)
            .field("answer_by", answer_by)
            .field("caller", caller)
            .finish()
    }
}

impl Service {
    pub fn new(node: Arc<Node>) -> Self {
        Self { node, watched_keys: Arc::default(), unnamed: Arc::default(), scans: Arc::default() }
    }

    pub fn node_id(&self) -> NodeId {
        self.node.options.id
    }

    pub fn admission_control(&self) -> &Arc<AdmissionControl> {
        &self.node.admission_control
    }

    /// Returns the URL of a group's leader, if known. The default group is that of this node's
    /// region.
    pub fn leader_url(&self, group: Option<&Group>) -> Option<String> {
        let member = self.node.member()?;
        member.leader_url(group.unwrap_or(&member.region))
    }

    /// Returns the URL of the node that clients should use while this one is unhealthy.
    pub fn substitute_url(&self) -> Option<String> {
        let regions = &self.node.member()?.regions;
        let substitute = *regions.health.substitute.read();
        regions.url_of(substitute?)
    }
}
