//! Maximum payload sizes, in bytes.

/// Payload of one log entry. The proposer's batches stay far below it.
pub const LOG_PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A checkpoint record with its envelope. At most a quarter of a sled segment (128 KiB), above
/// which sled moves pages to separate files that need a separate sync.
pub const RECORD_BYTES_MAX: usize = 128 * 1024;
/// The maximum size of a header, and of any record without a definition.
pub const SMALL_RECORD_BYTES_MAX: usize = 64 * 1024;

/// A forwarded request or its response. Fits a batch with the maximum HTTP body size.
pub const FORWARD_BYTES_MAX: usize = 512 * 1024;

/// An encoded membership in a checkpoint header.
pub const MEMBERSHIP_BYTES_MAX: usize = 32 * 1024;

/// A relayed API request: the maximum body size plus overhead.
pub const NODE_CALL_BYTES_MAX: usize = 128 * 1024;

/// The response to a relayed request: the largest page of a list.
pub const NODE_ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A log's mark file.
pub const LOG_MARK_BYTES_MAX: usize = 4 * 1024;
