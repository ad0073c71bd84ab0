//! The interface between a group and the network.
//!
//! A [`Transport`] carries opaque frames. The receiving node passes them to the group that they
//! name.
//!
//! ```text
//!  channel     carries                            handler             responses
//!  Control  votes, heartbeats, transfers       receive             one per frame
//!  Log      appends                            receive_stream      one per frame, in order
//!  Bulk     a snapshot                         receive_stream      one at the end
//!  Forward  commands and reads for the leader  receive_forwarded   one per frame
//! ```
//! Channels must not block each other: a heartbeat stuck behind a snapshot causes an election.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
pub use ratequeue_link::Channel;
use tokio::sync::mpsc;

use crate::node::{Address, NodeId};

/// The destination of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The group on that node.
    pub group: String,
    /// The node. The transport verifies the identity of the responder.
    pub node: NodeId,
    /// The node's address according to the group's membership.
    pub address: Address,
}

/// An error sending a frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The frame was not delivered. It is retried with backoff.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The connection broke, and the frame may have been delivered. It is retried soon.
    #[error("connection broken: {0}")]
    Broken(String),
    /// The node's send queue is full, and the frame was not sent.
    #[error("the node's send queue is full")]
    Overloaded,
}

/// Responses in the order of their frames. The stream ends at the first error.
pub type Responses = BoxStream<'static, Result<Bytes, TransportError>>;

/// Carries frames of up to [`crate::caps::FRAME_BYTES_MAX`] bytes between members. Frames may be
/// delayed or lost, but must arrive intact, at most once, and in order within a stream.
pub trait Transport: Debug + Send + Sync + 'static {
    /// Returns the highest feature level that a node announced in its last handshake.
    fn feature_level(&self, node: NodeId) -> Option<u32>;

    /// Sends a frame and returns the response. Drop the future to time out.
    fn call(
        &self,
        to: &Target,
        channel: Channel,
        frame: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Sends a stream of frames and returns the responses. Frames must be consumed even while the
    /// responses are not polled. Dropping the responses ends the stream.
    fn stream(
        &self,
        to: &Target,
        channel: Channel,
        frames: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<Responses, TransportError>>;
}

/// A transport for single-node groups. Every node is unreachable.
#[derive(Debug, Default, Clone, Copy)]
pub struct NoTransport;

impl NoTransport {
    fn nobody() -> TransportError {
        TransportError::Unreachable("there is no transport".to_owned())
    }
}

impl Transport for NoTransport {
    fn feature_level(&self, _node: NodeId) -> Option<u32> {
        None
    }

    fn call(
        &self,
        _to: &Target,
        _channel: Channel,
        _frame: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        Box::pin(std::future::ready(Err(Self::nobody())))
    }

    fn stream(
        &self,
        _to: &Target,
        _channel: Channel,
        _frames: BoxStream<'static, Bytes>,
    ) -> BoxFuture<'static, Result<Responses, TransportError>> {
        Box::pin(std::future::ready(Err(Self::nobody())))
    }
}

/// Turns a channel into a stream of frames.
pub(crate) fn frames(receiver: mpsc::Receiver<Bytes>) -> BoxStream<'static, Bytes> {
    Box::pin(futures::stream::unfold(receiver, |mut receiver| async move {
        let frame = receiver.recv().await?;
        Some((frame, receiver))
    }))
}
