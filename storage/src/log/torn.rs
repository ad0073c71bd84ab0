//! Repairs the one kind of torn write that raft-log mistakes for corruption.
//!
//! A file system can persist a file's length before its blocks, so a power failure may leave the
//! start of a record followed by zeros. raft-log drops a truncated or all-zero tail, but not this.
//! The record was never synced, so it was never acknowledged and can be dropped.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use raft_log::codeq::Decode;
use raft_log::{RaftWalTypes, WALRecord};

use super::record::WalTypes;

/// Blocks are written atomically, so a torn write ends at a multiple of the smallest block size.
const BLOCK_BYTES: usize = 512;

/// Fewer trailing zeros can belong to an intact record's checksum.
const ZEROS_MIN: usize = 16;

/// Truncates a torn record followed by zeros from the newest chunk file.
pub(super) fn cut_torn_record(wal: &Path) -> io::Result<()> {
    let Some(path) = newest_chunk(wal)? else { return Ok(()) };
    let bytes = fs::read(&path)?;
    let Some(len) = torn_at(&bytes) else { return Ok(()) };
    tracing::warn!(chunk = %path.display(), at = len, "the last write to the log was torn and never acknowledged; dropped");
    let file = OpenOptions::new().write(true).open(&path)?;
    file.set_len(u64::try_from(len).map_err(io::Error::other)?)?;
    file.sync_all()
}

/// Names of chunk files have a fixed width, so they sort by age.
fn newest_chunk(wal: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest = None;
    for entry in fs::read_dir(wal)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == "wal") {
            newest = newest.max(Some(path));
        }
    }
    Ok(newest)
}

/// Returns the offset of a torn record: one that follows intact records, extends beyond the last
/// non-zero block, and is followed only by zeros.
fn torn_at(bytes: &[u8]) -> Option<usize> {
    let data = bytes.iter().rposition(|byte| *byte != 0)? + 1;
    let data = data.checked_next_multiple_of(BLOCK_BYTES)?;
    if bytes.len() < data.checked_add(ZEROS_MIN)? {
        return None;
    }

    let mut rest = bytes.get(..data)?;
    loop {
        let begin = data - rest.len();
        match WALRecord::<RaftWalTypes<WalTypes>>::decode(&mut rest) {
            Ok(_whole) if rest.is_empty() => return None,
            Ok(_whole) => {}
            // raft-log handles a torn first record itself, since that chunk was never used.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && begin > 0 => {
                return Some(begin);
            }
            Err(_damaged) => return None,
        }
    }
}
