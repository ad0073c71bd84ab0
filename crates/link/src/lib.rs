//! The peer link: RPC between the nodes of a cluster.
//!
//! # Model
//! [`Link::call`] sends a request to another node, whose [`Service`] produces the response. Each
//! [`Channel`] has its own TCP connection per peer and direction, opened on the first call, so that
//! log entries, snapshots and long polls never delay a heartbeat.
//!
//! ```text
//!  call ──> queue ──> write ═══ request, cancel ═══> read ──> backlog ──> Service::handle
//!   ^      per channel             one connection               in order            │
//!   └────── settle <── read ══ response, rejection ══ write <── outbox <─────────┘
//!                                                         in any order
//! ```
//!
//! # Invariants
//! - Requests on one channel reach the service in call order, and those of an abandoned connection
//!   never follow those of its successor.
//! - [`CallError::NotSent`] means that the call had no effect. If that is uncertain, the error is
//!   [`CallError::Lost`].
//! - The service sees only intact frames in sequence, from the latest known incarnation of a node
//!   of this cluster that has completed a handshake.
//! - Bad input at most closes its connection. The memory and time that a peer can use are bounded
//!   ([`caps`]).
//! - Calls to a peer that is down, or whose name does not resolve, fail immediately.
//! - Names are resolved on every connect, on separate threads.
//!
//! # Out of scope
//! Retries, the meaning of requests, and group membership. Without [`LinkOptions::tls`] there is no
//! authentication or encryption, so the network must be trusted.

pub mod caps;

mod accept;
mod channel;
mod dial;
mod endpoint;
mod error;
mod frame;
#[cfg(fuzzing)]
pub mod fuzz;
mod handshake;
mod hello;
mod host;
mod listen;
mod outbox;
mod queue;
mod registry;
mod resolve;
mod secure;
mod serve;
mod shared;
mod status;
mod stream;
mod warn;

#[cfg(test)]
mod tests;

use bytes::Bytes;
use futures::future::BoxFuture;

pub use channel::Channel;
pub use endpoint::{Link, LinkOptions};
pub use error::{CallError, CallRefused, LinkError, Lost, NotSent, ProbeError};
pub use host::{Host, HostName, HostPort, InvalidHost};
pub use listen::{ListenAddress, ListenError, Listeners};
pub use status::{ChannelState, ChannelStatus, PeerInfo, PeerStatus};

/// A node's id. Never reused within a cluster.
pub type NodeId = u64;

/// Handles requests from other nodes.
pub trait Service: Send + Sync + 'static {
    /// Starts handling a request. The future yields the response or a rejection.
    ///
    /// This is called in call order for each node and channel, and the futures run concurrently, up to
    /// [`caps::ChannelCaps::concurrency`] per connection. Work that depends on the order must be done
    /// before returning, without blocking. The future is dropped if the caller cancels or
    /// disconnects.
    ///
    /// `group` is 1 to [`caps::GROUP_NAME_BYTES_MAX`] bytes of unvalidated text. `request` shares
    /// the read buffer, so copy anything that is kept for long.
    fn handle(
        &self,
        from: NodeId,
        channel: Channel,
        group: &str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, CallRefused>>;
}
