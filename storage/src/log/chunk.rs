//! Adds records to the chunk files, also while no file descriptor is available.
//!
//! raft-log appends a record to the open chunk, and opens the next file afterwards if that chunk is
//! full. If this fails, the record is still in the log: the full chunk keeps growing, and every
//! further record retries. The thread that removes chunk files cannot retry, so purging is
//! postponed.

use std::io;
use std::path::Path;

use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::{ChunkId, RaftLog};

use super::durable::Ack;
use super::memory::Change;
use super::record::{WalLogId, WalPayload, WalTypes, WalVote};
use super::state::LogOptions;
use crate::caps;
use crate::descriptors::{check, is_out_of_descriptors};

/// An upper bound of a record's size without its payload.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// The chunk files of a log.
pub(super) struct Chunks {
    pub log: RaftLog<WalTypes>,
    options: LogOptions,
    /// Lower bounds of the free space in the open chunk. raft-log's statistics are too slow to read
    /// for every sync.
    bytes_left: usize,
    records_left: usize,
    /// Opening the next chunk file has failed.
    is_overdue: bool,
}

impl Chunks {
    pub fn new(log: RaftLog<WalTypes>, options: LogOptions) -> Self {
        Self { log, options, bytes_left: 0, records_left: 0, is_overdue: false }
    }

    /// Returns true if these changes cannot fill the open chunk, so that adding them does no I/O.
    pub fn can_hold(&mut self, changes: &[Change]) -> bool {
        let bytes: usize = changes.iter().map(record_bytes).sum();
        let fits = |chunks: &Self| bytes < chunks.bytes_left && changes.len() < chunks.records_left;
        if !fits(self) {
            let open = self.log.stat().open_chunk;
            let left = |max: usize, used| max.saturating_sub(usize::try_from(used).unwrap_or(max));
            self.bytes_left = left(self.options.chunk_bytes_max, open.size);
            self.records_left = left(self.options.chunk_records_max, open.records_count);
        }
        fits(self)
    }

    /// Adds one record. Blocks if that fills the open chunk.
    pub fn add(&mut self, change: Change) -> io::Result<()> {
        self.bytes_left = self.bytes_left.saturating_sub(record_bytes(&change));
        self.records_left = self.records_left.saturating_sub(1);
        let log = &mut self.log;
        let added = match change {
            Change::Append(entry) => log.append([(WalLogId(entry.id), WalPayload(entry.payload))]),
            Change::Vote(vote) => log.save_vote(WalVote(vote)),
            Change::Commit(id) => log.commit(WalLogId(id)),
            Change::Truncate(keep) => log.truncate(keep.map_or(0, |id| id.index.saturating_add(1))),
            Change::Purge(upto) => log.purge(WalLogId(upto)),
        };
        match added {
            Err(error) if is_out_of_descriptors(&error) => {
                if !std::mem::replace(&mut self.is_overdue, true) {
                    tracing::warn!(%error, "no file descriptor for the next log file: continuing in the current one");
                }
                remove_unused(log)
            }
            Err(error) => Err(error),
            Ok(_) => {
                if std::mem::take(&mut self.is_overdue) {
                    tracing::info!("opened the next log file");
                }
                Ok(())
            }
        }
    }

    /// Has the flush thread write and sync all records, and then invoke `ack`.
    pub fn sync(&mut self, ack: Ack) -> io::Result<()> {
        self.log.flush(true, Some(ack))
    }
}

fn record_bytes(change: &Change) -> usize {
    let payload = if let Change::Append(entry) = change { entry.payload.len() } else { 0 };
    RECORD_OVERHEAD_BYTES + payload
}

/// Removes the next chunk's file, which exists if only opening its directory failed. It is empty,
/// and would block a retry. After a crash, opening the log removes it.
fn remove_unused(log: &RaftLog<WalTypes>) -> io::Result<()> {
    let next = ChunkId(log.stat().open_chunk.global_end);
    match std::fs::remove_file(log.config().wal.chunk_path(next)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns true if chunk files can be removed. Waits for descriptors if the purge is mandatory.
pub(super) fn can_remove(wal: &Path, has_to: bool) -> bool {
    let attempts = if has_to { caps::DESCRIPTOR_ATTEMPTS_MAX } else { 1 };
    for attempt in 1..=attempts {
        match check(wal) {
            Err(error) if is_out_of_descriptors(&error) => {
                if attempt == 1 {
                    tracing::warn!(%error, "the log is not purged: there are no file descriptors");
                }
            }
            // Other errors surface during the purge.
            Ok(()) | Err(_) => return true,
        }
        if attempt < attempts {
            std::thread::sleep(caps::DESCRIPTOR_RETRY);
        }
    }

    has_to
}
