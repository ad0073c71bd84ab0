//! The limits and timeouts of the peer link. Sizes are in bytes unless the name says otherwise.

use std::time::Duration;

use super::channel::Channel;

/// The cluster's unique id, as text.
pub const CLUSTER_ID_BYTES_MAX: usize = 64;

/// The name of a group in a request.
pub const GROUP_NAME_BYTES_MAX: usize = 64;

/// The reason in a rejection. Longer ones are truncated.
pub const REASON_BYTES_MAX: usize = 1_024;

/// One handshake message.
pub const HANDSHAKE_BYTES_MAX: usize = 2_048;

/// Timeout of a handshake, on either side.
pub const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(2);

/// Timeout of a TCP connection attempt to one address.
pub const CONNECT_TIME_MAX: Duration = Duration::from_secs(1);

/// A host name as text (RFC 1035, section 2.3.4).
pub const HOST_NAME_BYTES_MAX: usize = 253;

/// One label of a host name.
pub const HOST_LABEL_BYTES_MAX: usize = 63;

/// Addresses used per host name. Further ones are ignored.
pub const HOST_ADDRESSES_MAX: usize = 8;

/// Candidate addresses per peer: one from the address book and one from the cluster file.
pub const PEER_ADDRESSES_MAX: usize = 2;

/// Concurrent DNS lookups, each on its own thread. Further ones fail and are retried.
pub const LOOKUPS_MAX: usize = 64;

/// How long a DNS lookup is awaited. The lookup itself may run longer.
pub const LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);

/// How long a late DNS result is kept for the next attempt.
pub const LATE_LOOKUP_TTL: Duration = Duration::from_secs(5);

/// Delay between attempts to listen on a name that does not resolve to this machine yet.
pub const LISTEN_PAUSE: Duration = Duration::from_millis(500);

/// The TCP listen backlog.
pub const LISTEN_BACKLOG: i32 = 1_024;

/// The upper bound of a call's timeout.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(3_600);

/// Accepted connections with a pending handshake. One more evicts the oldest.
pub const PENDING_HANDSHAKES_MAX: usize = 64;

/// Established inbound connections. Further ones are rejected. Each node has at most one per channel.
pub const CONNECTIONS_MAX: usize = 320;

/// Nodes whose incarnation is tracked. Further nodes are rejected.
pub const NODES_MAX: usize = 256;

/// Initial reconnect backoff. It doubles after each failure.
pub const BACKOFF_MIN: Duration = Duration::from_millis(10);

/// Maximum reconnect backoff.
pub const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A connection that lasts this long resets the backoff.
pub const STABLE_AFTER: Duration = Duration::from_secs(1);

/// A channel without calls for this long is not reconnected until the next call.
pub const DEMAND_WINDOW: Duration = Duration::from_secs(10);

/// Idle time before the first TCP keepalive probe.
pub const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);

/// Interval between keepalive probes.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The TCP user timeout. It is short so that a healed partition leads to a new connection instead
/// of a wait for a retransmission.
pub const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(2);

/// Delay after a failed `accept`.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Target size of one write. A single frame may exceed it.
pub const WRITE_BATCH_BYTES: usize = 256 * 1024;

/// Payloads up to this size are copied next to their header. Larger ones use vectored writes.
pub const COPY_BYTES_MAX: usize = 4 * 1024;

/// Initial size of a connection's read buffer. It grows to the largest frame received.
pub const READ_BUFFER_BYTES: usize = 16 * 1024;

/// Frames read before yielding to pending writes.
pub const FRAMES_PER_TURN: u32 = 64;

/// Unwritten responses per connection. No new request is started above this size.
pub const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Warnings per [`WARN_WINDOW`]. Further ones are only counted.
pub const WARNINGS_MAX: u32 = 10;

/// See [`WARNINGS_MAX`].
pub const WARN_WINDOW: Duration = Duration::from_secs(10);

/// The limits of one channel to one peer.
///
/// `calls_max` and `open_bytes_max` bound both ends. A caller never has more outstanding than the
/// callee reads ahead, so a cancellation cannot be stuck behind abandoned requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelCaps {
    /// The largest frame, including its header. Larger messages are rejected before they are sent.
    pub frame_bytes_max: usize,
    /// Outstanding calls.
    pub calls_max: usize,
    /// Total size of their requests. At least `frame_bytes_max`.
    pub open_bytes_max: usize,
    /// Requests per connection that are handled concurrently.
    pub concurrency: usize,
}

const KIB: usize = 1_024;
const MIB: usize = 1_024 * KIB;

/// Returns the limits of `channel`.
pub const fn channel(channel: Channel) -> ChannelCaps {
    match channel {
        Channel::Control => ChannelCaps {
            frame_bytes_max: MIB,
            calls_max: 1_024,
            open_bytes_max: 4 * MIB,
            concurrency: 64,
        },
        Channel::Log => ChannelCaps {
            frame_bytes_max: 8 * MIB,
            calls_max: 1_024,
            open_bytes_max: 32 * MIB,
            concurrency: 64,
        },
        // A 1 MiB snapshot chunk plus overhead.
        Channel::Bulk => ChannelCaps {
            frame_bytes_max: MIB + 4 * KIB,
            calls_max: 16,
            open_bytes_max: 8 * MIB,
            concurrency: 4,
        },
        Channel::Forward => ChannelCaps {
            frame_bytes_max: 256 * KIB,
            calls_max: 8_192,
            open_bytes_max: 16 * MIB,
            concurrency: 4_096,
        },
        // The largest page of a list plus overhead.
        Channel::Call => ChannelCaps {
            frame_bytes_max: 5 * MIB,
            calls_max: 16_384,
            open_bytes_max: 32 * MIB,
            concurrency: 16_384,
        },
    }
}
