//! The limits and timeouts of this crate. Sizes are in bytes unless the name says otherwise.

use std::time::Duration;

use ratequeue_codec::caps as codec;
use ratequeue_limiter::caps::SYNC_BYTES_MAX;
use ratequeue_link::Channel;

/// Commands queued for the proposer. Further ones fail with `Overloaded`.
pub const COMMANDS_WAITING_MAX: usize = 16_384;

/// Commands per log entry.
pub const ENTRY_COMMANDS_MAX: usize = 2_048;

/// Encoded size of a log entry. An entry with a single command may exceed it.
pub const ENTRY_BYTES_MAX: usize = 1024 * 1024;

/// Entries proposed but not yet applied, on a local network. More would only shrink the batches.
pub const ENTRIES_IN_FLIGHT: usize = 2;

/// One more entry may be in flight for each such interval in the round-trip time.
pub const ENTRY_INTERVAL: Duration = Duration::from_millis(5);

/// Entries in flight, whatever the round-trip time.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 64;

/// The proposer waits for a thread's further commands if the last two entries together had this many.
pub const GATHER_COMMANDS_MIN: usize = 8;

/// The longest such wait.
pub const GATHER_TIMEOUT: Duration = Duration::from_millis(1);

/// Election timeouts without a leader after which requests fail immediately instead of waiting.
pub const LEADERLESS_ELECTIONS: u32 = 3;

/// Added to twice the election timeout to give the timeout of a submitted command.
pub const SUBMIT_GRACE: Duration = Duration::from_millis(200);

/// How long a command may wait to be proposed, and again to be committed, while a majority still
/// acknowledges heartbeats. Covers two slow fsyncs in a row.
pub const SLOW_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of a forwarded command. Longer than [`FORWARD_TIMEOUT`], because it may wait for one
/// slow fsync before it is proposed and for two more before it is committed.
pub const FORWARD_COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// Shortest time between two log messages about invariant violations in one group.
pub const VIOLATION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Poll interval while a new leader waits for its first quorum or its first feature level.
pub const NEW_LEADER_POLL: Duration = Duration::from_millis(2);

/// How long a reading of free disk space is cached.
pub const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Below this much free space, only commands that end leases are logged.
pub const FREE_BYTES_SCARCE: u64 = 8 * 1024 * 1024;

/// Below this much free space nothing is proposed, because a failed log write ends the process.
pub const FREE_BYTES_LAST: u64 = 2 * 1024 * 1024;

/// Interval between keepalives for waiting leases. The limiter cancels them 15 s after the last
/// one.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Times after an election at which the leader renews every waiting lease. It does so twice,
/// because a client process with a thousand waiters may need more than 15 s to reconnect them all.
pub const RENEW_WAITERS_AFTER: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(13)];

/// Delay before retrying a failed command.
pub const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Delay between rounds of asking the other nodes for a missing state.
pub const FETCH_PAUSE: Duration = Duration::from_secs(1);

/// Interval at which a leader checks whether the feature level can rise.
pub const LEVEL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between checks for disk pressure.
pub const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Delay after a leader under disk pressure has tried to transfer leadership.
pub const DISK_TRANSFER_PAUSE: Duration = Duration::from_secs(10);

/// How long evictable records may stay before a tick is proposed for them. Any other entry evicts
/// them at no extra cost.
pub const EVICTION_DELAY: Duration = Duration::from_secs(60);

/// Minimum interval between ticks that only evict records.
pub const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// Concurrent keepalive commands.
pub const KEEPALIVES_AT_ONCE: usize = 8;

/// Both ends abort a snapshot that makes no progress for this long.
pub const SNAPSHOT_STUCK: Duration = Duration::from_secs(10);

/// Events retained in a group's journal. They take about 10 MiB, and 25 MiB more once rendered.
pub const JOURNAL_EVENTS_MAX: usize = 65_536;

/// Entries per log read, for apply and replication.
pub const READ_ENTRIES_MAX: usize = 64;

/// Size of the entries in one append request, unless a single entry is larger. A rejected probe
/// wastes this much.
pub const REPLICATE_BYTES_MAX: usize = 256 * 1024;

/// No further append is sent to a follower while this much is unacknowledged.
pub const APPEND_WINDOW_BYTES: usize = 8 * 1024 * 1024;

/// The slowest supported link, in bytes per second. Timeouts allow for the transfer at this rate.
pub const LINK_BYTES_PER_S_MIN: u32 = 32 * 1024;

/// Size of one log read. At least one entry is always returned.
pub const READ_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Entries per append request.
pub const REPLICATE_ENTRIES_MAX: u64 = 64;

/// Entries per log write.
pub const APPEND_ENTRIES_MAX: u64 = 1_024;

/// Capacity of openraft's request channel.
pub const CORE_REQUESTS_MAX: u64 = 1_024;

/// Capacity of openraft's notification channel.
pub const CORE_NOTIFICATIONS_MAX: u64 = 65_536;

/// Capacity of the checkpoint thread's request channel.
pub const CHECKPOINT_REQUESTS_MAX: usize = 16;

/// Delay before retrying a deferred checkpoint.
pub const CHECKPOINT_RETRY: Duration = Duration::from_secs(5);

/// The feature level from which each checkpoint slot has its own database. No binary that supports
/// only lower levels can read those, and none can run a group at this level either.
pub const LEVEL_SEPARATE_SLOTS: u32 = 5;

/// Attempts at a deferred checkpoint that a caller waits for.
pub const CHECKPOINT_ATTEMPTS: u32 = 20;

/// Delay between those attempts.
pub const CHECKPOINT_ATTEMPT_PAUSE: Duration = Duration::from_millis(50);

/// How long a graceful shutdown waits for entries in flight.
pub const SHUTDOWN_DRAIN: Duration = Duration::from_secs(2);

/// Timeout of a leadership transfer's catch-up, and of its election, beyond round trips and syncs.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The other voters do not campaign for at least this long while a transfer's target does.
pub const TRANSFER_DELAY_MIN: Duration = Duration::from_secs(1);

/// Members of a group. Keeps the membership within one log entry and the link's connection limit.
pub const MEMBERS_MAX: usize = 64;

/// Size of a member's address: two maximal host names with ports, and the other address book
/// fields.
pub const ADDRESS_BYTES_MAX: usize = 640;

/// How long a membership change waits for an earlier one to finish.
pub const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest frame that a transport must carry: one log read, one more entry, and overhead.
pub const FRAME_BYTES_MAX: usize = 7 * 1024 * 1024;

/// Append requests per follower queued for the transport, not counting those already sent.
pub const APPENDS_WAITING_MAX: usize = 16;

/// Unacknowledged appends per follower, on a local network. openraft takes 64 from a stream before
/// it waits for a sync. Further entries stay in the leader's log, where they form larger appends.
pub const APPENDS_IN_FLIGHT_MIN: usize = 64;

/// How long a vote is awaited, and after how long without a response an append stream is reopened.
/// For a stream, the transfer time of the oldest unacknowledged append is added.
pub const RESPONSE_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// The same in election timeouts. The longer of the two applies.
pub const RESPONSE_TIMEOUT_ELECTIONS: u32 = 4;

/// The longest delay of a campaign for slow disks or failed elections, before jitter.
pub const CAMPAIGN_DELAY_MAX: Duration = Duration::from_secs(5);

/// A graceful shutdown is abandoned when a sync of the log has not returned for this long.
pub const SHUTDOWN_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Records per snapshot frame. The frame stays within its limit even if all have the maximum size.
pub const SNAPSHOT_CHUNK_RECORDS_MAX: usize = 256;

/// Size of the records in one snapshot chunk.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 128 * 1024;

/// Snapshot frames queued for sending or writing.
pub const SNAPSHOT_CHUNKS_WAITING_MAX: usize = 4;

/// Timeout for streaming a backup. Its slot cannot be overwritten until then.
pub const SNAPSHOT_SEND: Duration = Duration::from_secs(600);

/// Backoff for an unreachable node, in openraft's syntax.
pub const BACKOFF: &str = "20ms 40ms ...500ms";

/// Timeout of a forwarded read, and of waiting for an entry to be applied locally.
pub const FORWARD_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a command with an unknown outcome is retried, at least.
pub const UNKNOWN_RETRY_TIME: Duration = Duration::from_secs(4);

/// The same in election timeouts. The longer of the two applies.
pub const UNKNOWN_RETRY_ELECTIONS: u32 = 4;

/// Unacknowledged frames per stream.
pub const STREAM_FRAMES_MAX: usize = 256;

/// Unacknowledged snapshot frames.
pub const BULK_FRAMES_IN_FLIGHT: usize = 4;

/// Timeout of a request to another node.
pub const PEER_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for another node to accept a frame of a stream, or to install a snapshot. The sender
/// usually detects a lack of progress much sooner.
pub const BULK_CALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Leases that still get one keepalive after their last request has ended.
pub const DEPARTED_MAX: usize = 100_000;

/// How long opening a group waits for openraft to publish its membership.
pub const START_TIMEOUT: Duration = Duration::from_millis(500);

/// The longest time between two comparisons of the calendars with the wall clock, which may jump.
pub const CALENDAR_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The largest error that the estimated end of a calendar period may have, in milliseconds.
pub const PERIOD_END_ERROR_MS: u64 = ratequeue_limiter::caps::PERIOD_END_ERROR_MS;

/// The longest time that a commit index waits for an append to carry it.
pub const COMMIT_NOTICE_DELAY: Duration = Duration::from_millis(25);

/// A follower counts as having clients for this long after it forwards a request about a lease or a
/// command. Two keepalive intervals, so that it includes every follower with a waiting request.
pub const FORWARDER_TIME: Duration = KEEPALIVE_INTERVAL.saturating_mul(2);

/// Like [`FORWARDER_TIME`], after a read, which needs only the commits so far. It is short, so that a
/// readiness probe does not count as a client until the next one.
pub const READER_TIME: Duration = Duration::from_millis(100);

/// Appends wait while this much is not yet synced, which bounds the memory behind a hung disk.
pub const UNSYNCED_BYTES_MAX: u32 = 16 * 1024 * 1024;

/// Applying yields to other tasks after this much work, between two entries.
pub const APPLY_TURN: Duration = Duration::from_millis(1);

/// A failure is logged once it has persisted for this long.
pub const FAILURE_WARN_AFTER: Duration = Duration::from_secs(5);

/// Interval between further warnings about the same failure.
pub const FAILURE_WARN_INTERVAL: Duration = Duration::from_secs(60);

/// An upper bound of the headers that all layers add to a message.
const HEADERS_BYTES: usize = 4 * 1024;

/// The largest reply to a forwarded request. The commands of a larger one are retried individually.
pub const FORWARD_REPLY_BYTES_MAX: usize = Channel::Forward.caps().frame_bytes_max - HEADERS_BYTES;

/// Returns true if a message of this size fits into a frame of the channel.
const fn fits(bytes: usize, channel: Channel) -> bool {
    bytes + HEADERS_BYTES <= channel.caps().frame_bytes_max
}

// A receiver closes the connection on an oversized frame, so the channels' limits cannot be raised
// while older nodes may run. The messages must fit them.
const _: () = {
    assert!(fits(SYNC_BYTES_MAX, Channel::Forward));
    assert!(fits(codec::NODE_CALL_BYTES_MAX, Channel::Call));
    assert!(fits(codec::NODE_ANSWER_BYTES_MAX, Channel::Call));
    assert!(fits(FRAME_BYTES_MAX, Channel::Log));
    assert!(codec::FORWARD_BYTES_MAX <= ENTRY_BYTES_MAX);
    assert!(REPLICATE_BYTES_MAX + ENTRY_BYTES_MAX + HEADERS_BYTES <= FRAME_BYTES_MAX);
    // A node's two groups share the log channel.
    assert!(2 * (APPEND_WINDOW_BYTES + FRAME_BYTES_MAX) <= Channel::Log.caps().open_bytes_max);

    // A page is a chunk and a header. A chunk always has room for the largest record.
    let page = SNAPSHOT_CHUNK_BYTES_MAX + codec::SMALL_RECORD_BYTES_MAX;
    assert!(codec::RECORD_BYTES_MAX <= SNAPSHOT_CHUNK_BYTES_MAX && fits(page, Channel::Bulk));
    let page_s = (page / LINK_BYTES_PER_S_MIN as usize) as u64;
    assert!(page_s < SNAPSHOT_STUCK.as_secs() && page_s < PEER_CALL_TIMEOUT.as_secs());
    let window_s = (APPEND_WINDOW_BYTES / LINK_BYTES_PER_S_MIN as usize) as u64;
    assert!(window_s < BULK_CALL_TIMEOUT.as_secs());
};
