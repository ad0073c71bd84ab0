//! The errors of the peer link.

use std::io;

use super::handshake::HandshakeError;
use super::listen::ListenError;

/// A failed call. The variants differ in what the peer may have done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The request never left this node.
    #[error("not sent: {0}")]
    NotSent(NotSent),
    /// The request may have been sent, and its outcome is unknown.
    #[error("no response: {0}")]
    Lost(Lost),
    /// The peer rejected the request.
    #[error("refused by the peer: {reason}")]
    Refused {
        /// The peer's reason.
        reason: String,
    },
}

/// A service's reason for rejecting a request. The request had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CallRefused(pub String);

/// The reason why a request was not sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotSent {
    /// The node is not a peer, or has just moved.
    #[error("no such peer")]
    NoPeer,
    /// There is no connection, and none could be made.
    #[error("the peer is down: {0}")]
    Down(String),
    /// The channel's queue is full.
    #[error("the peer's send queue is full")]
    QueueFull,
    /// The request does not fit into a frame of its channel.
    #[error("the request has {bytes} bytes, {max} are allowed")]
    TooLarge {
        /// Bytes of the request.
        bytes: usize,
        /// Bytes allowed on this channel with this group name.
        max: usize,
    },
    /// The name of the group is empty or too long.
    #[error("invalid group name")]
    GroupName,
    /// The request timed out in the queue.
    #[error("timed out in the send queue")]
    TimedOut,
    /// This node is shutting down.
    #[error("this node is shutting down")]
    Shutdown,
}

/// The reason why a request that may have been sent has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Lost {
    /// The request timed out.
    #[error("timed out")]
    TimedOut,
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Broken(String),
    /// The peer was replaced, because its address changed.
    #[error("the peer has moved")]
    Removed,
    /// This node is shutting down.
    #[error("this node is shutting down")]
    Shutdown,
}

impl CallError {
    /// Returns true if the call certainly had no effect on the peer.
    pub fn is_certain(&self) -> bool {
        matches!(self, Self::NotSent(_))
    }
}

/// A failed probe.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ProbeError(#[source] pub(crate) HandshakeError);

impl ProbeError {
    /// Returns the error for a link that has not started.
    #[must_use]
    pub fn not_started() -> Self {
        Self(HandshakeError::Io(io::Error::new(
            io::ErrorKind::NotConnected,
            "the link has not started",
        )))
    }
}

/// An error starting a link.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The cluster id is empty or too long.
    #[error(
        "a cluster id has 1 to {} bytes, this one has {bytes}",
        super::caps::CLUSTER_ID_BYTES_MAX
    )]
    ClusterId {
        /// Bytes of the id.
        bytes: usize,
    },
    /// The listen address cannot be bound.
    #[error("cannot listen for other nodes on {}: {}", .0.address, .0.source)]
    Listen(#[from] ListenError),
}
