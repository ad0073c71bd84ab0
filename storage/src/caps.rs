//! The limits of this crate. Sizes are in bytes unless the name says otherwise. Exceeding a limit
//! is an error, and nothing is truncated silently.

use std::time::Duration;

/// Entries per `append`.
pub const LOG_APPEND_ENTRIES_MAX: usize = 65_536;

/// Size of a log chunk file. Small chunks let purging free space sooner, and raft-log keeps the
/// open chunk in memory.
pub const LOG_CHUNK_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Records per log chunk file.
pub const LOG_CHUNK_RECORDS_MAX: usize = 262_144;

/// Read buffer for replaying a chunk at startup.
pub const LOG_READ_BUFFER_BYTES: usize = 1024 * 1024;

/// raft-log's payload cache, in addition to its open chunk. Our own tail serves most reads.
pub const LOG_CACHE_BYTES_MAX: usize = 1024 * 1024;

/// Entries in raft-log's payload cache.
pub const LOG_CACHE_ENTRIES_MAX: usize = 1_024;

/// Size of the in-memory tail of recent entries.
pub const LOG_TAIL_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Entries in the in-memory tail.
pub const LOG_TAIL_ENTRIES_MAX: usize = 16_384;

/// Entries per step of a read from disk. Writers can run between steps.
pub const LOG_READ_STEP_ENTRIES: usize = 128;

/// Size of one such step. At least one entry is always read.
pub const LOG_READ_STEP_BYTES: usize = 1024 * 1024;

/// Records per sled batch. A batch is atomic, and stalls sled for 3 to 9 microseconds per record.
pub const STATE_BATCH_RECORDS_MAX: usize = 256;

/// Delay between sled batches, to keep checkpoints in the background.
pub const STATE_BATCH_PAUSE: Duration = Duration::from_millis(2);

/// Page cache of each sled database. It is small because records are read only at startup and for
/// snapshots, and because sled counts a page by its size on disk, which is far less than in memory.
pub const STATE_CACHE_BYTES_MAX: u64 = 1024 * 1024;

/// Records per call of `StateStore::page`.
pub const STATE_PAGE_RECORDS_MAX: usize = 4_096;

/// Attempts to lock the store or a database while an earlier instance in this process holds it.
pub const STATE_OPEN_ATTEMPTS_MAX: u32 = 200;

/// Delay between those attempts.
pub const STATE_OPEN_RETRY: Duration = Duration::from_millis(10);

/// Quarantined checkpoint stores that are kept before an operator must remove some.
pub const STATE_DAMAGED_KEPT_MAX: u32 = 1_000;

/// The largest `identity.json`.
pub const IDENTITY_BYTES_MAX: u64 = 64 * 1024;

/// The largest `founding.json`: 64 nodes with their addresses.
pub const FOUNDING_BYTES_MAX: u64 = 256 * 1024;

/// The longest group name, in bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 64;

/// The minimum disk reserve, below which new work is rejected with `storage-full`. It fits a few
/// log chunks and a small checkpoint, so that purging can continue.
pub const FREE_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// Approximate disk bytes that sled uses per checkpoint byte, since it rewrites whole pages.
pub const STATE_BYTES_FACTOR: u64 = 2;

/// A slot's database is replaced once its files exceed this share of its records, plus
/// [`STATE_BLOAT_BYTES`]. A new database takes 200 to 310 %, the most for small records.
pub const STATE_BLOAT_PERCENT: u64 = 350;

/// The allowance for sled's partly filled segments.
pub const STATE_BLOAT_BYTES: u64 = 4 * 1024 * 1024;

/// Approximate size of an empty sled database.
pub const STATE_EMPTY_BYTES: u64 = 8 * 1024 * 1024;

/// Below this much free space, a checkpoint that grows the file is aborted to leave space for the
/// log.
pub const STATE_FREE_BYTES_MIN: u64 = 24 * 1024 * 1024;

/// Below this much free space no checkpoint is written, even into unused parts of the file: sled
/// gives no warning before it grows the file.
pub const STATE_FREE_BYTES_LAST: u64 = 12 * 1024 * 1024;

/// File descriptors that must be available before log files are removed.
pub const DESCRIPTORS_SPARE: usize = 4;

/// Attempts to get file descriptors for a mandatory purge, before it proceeds regardless.
pub const DESCRIPTOR_ATTEMPTS_MAX: u32 = 200;

/// Delay between those attempts.
pub const DESCRIPTOR_RETRY: Duration = Duration::from_millis(50);
