//! The link's status, for display.

use std::time::Duration;

use super::NodeId;
use super::lane::Lane;

/// The status of outbound connections to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer's id.
    pub node: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    /// Its last handshake, if any.
    pub met: Option<PeerInfo>,
    /// Its lanes.
    pub lanes: Vec<LaneStatus>,
}

/// A peer's handshake information.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerInfo {
    /// Distinguishes data directories created for the same node id.
    pub incarnation: u64,
    /// The feature level that it supports.
    pub feature_level: u32,
}

/// One lane of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LaneStatus {
    /// The lane.
    pub lane: Lane,
    /// Its connection state.
    pub state: LaneState,
    /// Outstanding calls, sent or not.
    pub calls_open: usize,
    /// The round-trip time of the last handshake, if any.
    pub rtt: Option<Duration>,
    /// The last connection error, unless a later attempt succeeded.
    pub error: Option<String>,
}

/// A lane's connection state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaneState {
    /// Disconnected, without recent calls.
    Idle,
    /// Connecting. Calls wait.
    Connecting,
    /// Connected.
    Connected,
    /// Disconnected and retrying. Calls fail immediately.
    Down,
}
