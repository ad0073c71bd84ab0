//! Typed node-level requests over the peer link, outside of consensus.
//!
//! ```text
//!  Regions::call_node ── PeerCall ══ Channel::Call ══> service/relay.rs on another node
//!                     <─ PeerAnswer ═══════════════
//! ```
//! A relayed API request is sent as the client's original bytes ([`ApiCall`]). If the client
//! disconnects, the link cancels the request on the other node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ratequeue_api::cluster::{ChangeAnswer, ChangeRequest, ClusterView, NodeReport, NodeView};
use ratequeue_api::event::EventKind;
use ratequeue_codec::{self as codec, CodecError, schema};
use ratequeue_limiter::{
    NamePattern, NameSample, ResourceFilter, ResourceName, ResourceView, UsageFilter, UsageGap,
    UsageKey, UsagePeriod, UsageRow,
};
use ratequeue_raft::TransportError;
use serde::{Deserialize, Serialize};

use super::candidacy::Standing;
use super::regions::{Regions, address};

/// The number of a region's nodes that are tried in turn.
pub const NODES_TRIED_MAX: usize = 3;

/// A request to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerCall {
    /// Handles an API request for one of the node's groups.
    Relay(ApiCall),
    /// Returns the node's view of the cluster.
    View,
    /// Validates and records a membership change on the global leader.
    Change(#[serde(with = "as_json")] ChangeRequest),
    /// Releases a name reserved for one of the node's groups, unless its resource exists.
    GiveBack(ResourceName),
    /// Checks whether a resource exists in the node's region.
    Exists(ResourceName),
    /// Keeps the numbers of the later variants.
    Unused5,
    /// Returns the events of one of the node's groups.
    Events(EventsCall),
    /// Returns the node's report on itself.
    Report,
    /// Lists the region's resources.
    Matching(ResourceQuery),
    /// Lists the region's templates.
    Templates(PageQuery),
    /// Keeps the numbers of the later variants.
    Unused10,
    /// Lists the region's usage by day or month, with its gaps.
    UsageBy(UsagePeriod, UsageQuery),
    /// Returns the node's fitness to lead.
    Standing,
    /// Tells the node that an operator has made it a leader.
    Appoint { global_term: Option<u64> },
    /// Returns the age of the region's unconfirmed report to the global budgets.
    ReportAge,
    /// Checks whether the node is to restore its region from a backup.
    RestoresRegion,
    /// Returns the state of that restore.
    RestoreStatus,
}

/// A query for one page of a list in name order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageQuery {
    pub after: Option<ResourceName>,
    /// The page size.
    pub max: usize,
    /// If set, only what one of these patterns covers.
    pub readable: Option<Vec<NamePattern>>,
}

/// A query for one page of resources.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceQuery {
    pub page: PageQuery,
    pub filter: ResourceFilter,
}

/// A query for one page of usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageQuery {
    pub filter: UsageFilter,
    pub after: Option<UsageKey>,
    /// The page size.
    pub max: usize,
    /// If set, only the resources that one of these patterns covers.
    pub readable: Option<Vec<NamePattern>>,
}

/// A buffered API request, which can be resent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiCall {
    pub method: String,
    /// Path and query.
    pub path: String,
    pub headers: Vec<(String, Vec<u8>)>,
    pub body: Vec<u8>,
}

/// A response from another node.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerAnswer {
    Relayed(RelayAnswer),
    View(#[serde(with = "as_json")] ClusterView),
    Change(#[serde(with = "as_json")] ChangeAnswer),
    GivenBack,
    Exists(bool),
    Resources(RegionPage),
    /// The request was rejected for this reason.
    Refused(String),
    /// The request failed with an unknown outcome.
    Failed,
    Events(EventsPage),
    Report(#[serde(with = "as_json")] NodeReport),
    Templates(RegionPage<TemplateView>),
    /// Keeps the numbers of the later variants.
    Unused11,
    UsageBy(GroupUsage),
    Standing(Standing),
    Appointed,
    ReportAge(Duration),
    RestoresRegion(bool),
    RestoreStatus(RestoreStatus),
}

/// The state of a region's restore, on the node with the backup.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// The reason why the restore waits for the operator.
    pub obstacle: Option<String>,
    /// The restored templates that the catalog no longer had.
    pub returned: NameSample,
}

/// A page of a group's usage, and the days for which it may be incomplete.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupUsage {
    pub page: RegionPage<UsageRow>,
    pub gaps: Vec<UsageGap>,
}

/// A template and its number of instances.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateView {
    pub view: ResourceView,
    pub instances: u64,
}

/// A page of a region's resources, templates or daily usage, in name order.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionPage<T = ResourceView> {
    pub items: Vec<T>,
    /// More pages follow.
    pub more: bool,
}

/// The response to a relayed API request.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayAnswer {
    pub verdict: Verdict,
    /// The time spent on the handling node, in microseconds.
    pub handled_us: u64,
    pub reply: ApiReply,
}

/// The classification of a response, for the relaying node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The request succeeded.
    Done,
    /// The resource does not exist.
    NotFound,
    /// The request was rejected, as it would be on any node.
    Refused,
    /// The node's disk is full.
    StorageFull,
    /// The node could not decide the request. With `no_effect`, it certainly changed nothing.
    Unavailable { no_effect: bool },
    /// The resource belongs to another region.
    WrongRegion,
}

/// An API response, as the client receives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiReply {
    pub status: u16,
    pub headers: Vec<(String, Vec<u8>)>,
    pub body: Vec<u8>,
}

/// A failed request to another node.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// This node has no peer link.
    #[error("this node was started with a single-node cluster file")]
    Alone,
    /// This node has not joined a cluster.
    #[error("this node has not joined a cluster")]
    NotJoined,
    /// The request cannot be encoded.
    #[error("cannot encode the request: {0}")]
    Unsendable(#[source] CodecError),
    /// The node did not respond.
    #[error(transparent)]
    Link(#[from] TransportError),
    /// The response cannot be decoded.
    #[error("cannot decode the response: {0}")]
    Unreadable(#[source] CodecError),
    /// The node rejected the request.
    #[error("{0}")]
    Refused(String),
    /// The request failed there, or got an unexpected response.
    #[error("the request failed")]
    Failed,
}

/// The reason why a request to another region has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lost {
    /// The node is unreachable, so the request had no effect.
    Unreachable,
    /// The connection was lost, so the outcome is unknown.
    Unknown,
}

/// Requests a page of a group's events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsCall {
    pub group: String,
    /// The log index to read after. `None` requests only the current position.
    pub after: Option<u64>,
    pub filter: EventFilter,
    /// Longest wait for a matching event.
    pub hold_ms: u64,
}

/// Selects events by resource and kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventFilter {
    /// Empty means all resources.
    pub resources: BTreeSet<ResourceName>,
    /// Empty means all kinds.
    pub kinds: BTreeSet<EventKind>,
}

impl EventFilter {
    /// Returns true if an event matches. `resource` is `None` for an event about the group.
    pub fn passes(&self, kind: EventKind, resource: Option<&ResourceName>) -> bool {
        let of_kind = self.kinds.is_empty() || self.kinds.contains(&kind);
        of_kind
            && resource.map_or(self.resources.is_empty(), |name| {
                self.resources.is_empty() || self.resources.contains(name)
            })
    }
}

/// A serialized event, with the fields that are needed to filter it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedEvent {
    pub kind: EventKind,
    /// `None` for an event about the group.
    pub resource: Option<ResourceName>,
    pub index: u64,
    /// The position among the events of the log entry, from 1.
    pub ordinal: u32,
    pub json: Arc<str>,
}

/// A page of a group's events.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsPage {
    pub events: Vec<PublishedEvent>,
    /// The log index that was read up to.
    pub after: u64,
    /// Set if the requested position is no longer retained: the first available log index.
    pub gap: Option<u64>,
}

impl PeerCall {
    /// Encodes the request.
    ///
    /// # Errors
    /// If it is too large.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode(schema::NODE_CALL, self).map(Bytes::from)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// If the frame is invalid.
    pub fn decode(frame: &[u8]) -> Result<Self, CodecError> {
        codec::decode(schema::NODE_CALL, frame)
    }
}

impl PeerAnswer {
    /// Encodes the response.
    ///
    /// # Errors
    /// If it is too large.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode(schema::NODE_ANSWER, self).map(Bytes::from)
    }

    /// Converts rejections and failures to errors.
    fn done(self) -> Result<Self, PeerError> {
        match self {
            Self::Refused(why) => Err(PeerError::Refused(why)),
            Self::Failed => Err(PeerError::Failed),
            Self::Relayed(_)
            | Self::View(_)
            | Self::Change(_)
            | Self::GivenBack
            | Self::Exists(_)
            | Self::Resources(_)
            | Self::Templates(_)
            | Self::Unused11
            | Self::UsageBy(_)
            | Self::Standing(_)
            | Self::Appointed
            | Self::ReportAge(_)
            | Self::RestoresRegion(_)
            | Self::RestoreStatus(_)
            | Self::Events(_)
            | Self::Report(_) => Ok(self),
        }
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// If the frame is invalid.
    pub fn decode(frame: &[u8]) -> Result<Self, CodecError> {
        codec::decode(schema::NODE_ANSWER, frame)
    }
}

impl Regions {
    /// Sends a request to one node.
    ///
    /// # Errors
    /// See [`PeerError`].
    pub async fn call_node(
        &self,
        node: &NodeView,
        call: &PeerCall,
        within: Duration,
    ) -> Result<PeerAnswer, PeerError> {
        let peers = self.peers().ok_or(PeerError::Alone)?;
        let frame = call.encode().map_err(PeerError::Unsendable)?;
        let answer = peers.call_node(node.id, &address(node), frame, within).await?;

        PeerAnswer::decode(&answer).map_err(PeerError::Unreadable)?.done()
    }

    /// Sends an idempotent request to a region's nodes in turn, until one succeeds.
    ///
    /// # Errors
    /// The last node's error.
    pub async fn call_region(
        &self,
        region: &str,
        call: &PeerCall,
        within: Duration,
    ) -> Result<PeerAnswer, PeerError> {
        let frame = call.encode().map_err(PeerError::Unsendable)?;
        let mut failed = PeerError::Failed;
        if !self.is_reachable(region).await {
            return Err(failed);
        }

        for node in self.nodes_of(region).into_iter().take(NODES_TRIED_MAX) {
            match self.exchange(&node, frame.clone(), within).await {
                Ok(answer) => match answer.done() {
                    Ok(answer) => return Ok(answer),
                    Err(error) => failed = error,
                },
                Err(Lost::Unreachable | Lost::Unknown) => {}
            }
        }
        Err(failed)
    }

    /// Sends a frame to a node in another region, and gives up if that node stops responding to
    /// pings.
    ///
    /// # Errors
    /// See [`Lost`] for whether the request may have had an effect.
    pub async fn exchange(
        &self,
        node: &NodeView,
        frame: Bytes,
        within: Duration,
    ) -> Result<PeerAnswer, Lost> {
        let Some(peers) = self.peers() else { return Err(Lost::Unreachable) };
        if self.contact(&node.region).silent.contains(&node.id) {
            return Err(Lost::Unreachable);
        }

        let address = address(node);
        let answered = tokio::select! {
            answered = peers.call_node(node.id, &address, frame, within) => answered,
            () = self.silent(&node.region, node.id) => return Err(Lost::Unknown),
        };

        match answered {
            Ok(frame) => PeerAnswer::decode(&frame).map_err(|error| {
                tracing::warn!(node = node.id, %error, "cannot decode a node's response");
                Lost::Unknown
            }),
            Err(TransportError::Unreachable(_) | TransportError::Overloaded) => {
                Err(Lost::Unreachable)
            }
            Err(TransportError::Broken(_)) => Err(Lost::Unknown),
        }
    }
}

/// Serializes API types as JSON, the only format that their serde attributes support.
pub(super) mod as_json {
    use serde::de::{DeserializeOwned, Error as _};
    use serde::ser::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serde_json::to_string(value).map_err(S::Error::custom)?.serialize(serializer)
    }

    pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        let text = String::deserialize(deserializer)?;
        serde_json::from_str(&text).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn hex(bytes: Bytes) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Once released, these bytes may change only together with a new schema ordinal.
    #[test]
    fn peer_requests_match_their_golden_bytes() {
        let name = ResourceName::new("a").unwrap();
        let call = ApiCall {
            method: "PUT".to_owned(),
            path: "/v1/x?y".to_owned(),
            headers: vec![("content-type".to_owned(), b"a".to_vec())],
            body: b"{}".to_vec(),
        };

        for (call, bytes) in [
            (
                PeerCall::Relay(call),
                "5251010e20000000dc4b07ca0003505554072f76312f783f79010c636f6e74656e742d747970650161027b7d",
            ),
            (PeerCall::View, "5251010e01000000fde8f18e01"),
            (
                PeerCall::Change(ChangeRequest::Rebalance {}),
                "5251010e18000000514d6aef02167b226368616e6765223a22726562616c616e6365227d",
            ),
            (PeerCall::GiveBack(name.clone()), "5251010e03000000109e4803030161"),
            (PeerCall::Exists(name), "5251010e0300000079fab877040161"),
            (PeerCall::Report, "5251010e01000000150f50a807"),
            (
                PeerCall::Events(EventsCall {
                    group: "g".to_owned(),
                    after: Some(300),
                    filter: EventFilter {
                        resources: [ResourceName::new("a").unwrap()].into(),
                        kinds: [EventKind::Granted].into(),
                    },
                    hold_ms: 5,
                }),
                "5251010e0d000000f51b361806016701fb2c01010161010105",
            ),
        ] {
            let frame = call.encode().unwrap();
            assert_eq!(PeerCall::decode(&frame).unwrap(), call);
            assert_eq!(hex(frame), bytes, "{call:?}");
        }
    }

    /// Once released, these bytes may change only together with a new schema ordinal.
    #[test]
    fn peer_responses_match_their_golden_bytes() {
        let reply =
            ApiReply { status: 201, headers: vec![("b".to_owned(), b"c".to_vec())], body: vec![1] };
        let relayed = |verdict| RelayAnswer { verdict, handled_us: 3, reply: reply.clone() };

        for (answer, bytes) in [
            (
                PeerAnswer::Relayed(relayed(Verdict::Done)),
                "5251010f0b000000771bdf13000003c901016201630101",
            ),
            (
                PeerAnswer::Relayed(relayed(Verdict::Unavailable { no_effect: true })),
                "5251010f0c0000006aa5aa2a00040103c901016201630101",
            ),
            (
                PeerAnswer::Change(ChangeAnswer { done: true, progress: "p".to_owned() }),
                "5251010f1e00000006fc1c3e021c7b22646f6e65223a747275652c2270726f6772657373223a2270227d",
            ),
            (PeerAnswer::GivenBack, "5251010f0100000013f3fa8003"),
            (PeerAnswer::Exists(true), "5251010f02000000a51c49ed0401"),
            (
                PeerAnswer::Resources(RegionPage { items: Vec::new(), more: true }),
                "5251010f03000000351ea1e9050001",
            ),
            (PeerAnswer::Refused("r".to_owned()), "5251010f03000000c8e1e572060172"),
            (PeerAnswer::Failed, "5251010f010000000c64604707"),
            (
                PeerAnswer::Events(EventsPage { events: Vec::new(), after: 300, gap: Some(7) }),
                "5251010f070000005783ecd00800fb2c010107",
            ),
        ] {
            let frame = answer.encode().unwrap();
            assert_eq!(PeerAnswer::decode(&frame).unwrap(), answer);
            assert_eq!(hex(frame), bytes, "{answer:?}");
        }
    }
}
