//! The link's status, for display.

use std::time::Duration;

use super::NodeId;
use super::channel::Channel;

/// The status of outbound connections to one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer's id.
    pub node: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    /// Its last handshake, if any.
    pub met: Option<PeerInfo>,
    /// Its channels.
    pub channels: Vec<ChannelStatus>,
}

/// A peer's handshake information.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerInfo {
    /// Distinguishes data directories created for the same node id.
    pub incarnation: u64,
    /// The feature level that it supports.
    pub feature_level: u32,
}

/// One channel of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelStatus {
    /// The channel.
    pub channel: Channel,
    /// Its connection state.
    pub state: ChannelState,
    /// Outstanding calls, sent or not.
    pub calls_open: usize,
    /// The round-trip time of the last handshake, if any.
    pub rtt: Option<Duration>,
    /// The last connection error, unless a later attempt succeeded.
    pub error: Option<String>,
}

/// A channel's connection state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelState {
    /// Disconnected, without recent calls.
    Idle,
    /// Connecting. Calls wait.
    Connecting,
    /// Connected.
    Connected,
    /// Disconnected and retrying. Calls fail immediately.
    Down,
}
