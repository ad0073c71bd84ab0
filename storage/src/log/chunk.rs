//! Keeps the log working while no file descriptor is available.
//!
//! raft-log appends a record to the open chunk, and opens the next file afterwards if that chunk is
//! full. If this fails, the record is still in the log: the full chunk keeps growing, and every
//! further record retries. The thread that removes chunk files cannot retry, so purging is
//! postponed.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_log::{ChunkId, RaftLog};

use super::record::WalTypes;
use crate::caps;
use crate::descriptors::{check, is_out_of_descriptors};

/// Tracks whether opening the next chunk file has failed.
#[derive(Debug, Default)]
pub(super) struct NextChunk {
    overdue: AtomicBool,
}

impl NextChunk {
    /// Adds one record. `add` must be a single raft-log call.
    pub(super) fn add<T>(
        &self,
        log: &mut RaftLog<WalTypes>,
        add: impl FnOnce(&mut RaftLog<WalTypes>) -> io::Result<T>,
    ) -> io::Result<()> {
        match add(log) {
            Err(error) if is_out_of_descriptors(&error) => {
                if !self.overdue.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%error, "no file descriptor for the next log file: continuing in the current one");
                }
                remove_unused(log)
            }
            Err(error) => Err(error),
            Ok(_) => {
                if self.overdue.swap(false, Ordering::Relaxed) {
                    tracing::info!("opened the next log file");
                }
                Ok(())
            }
        }
    }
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
