//! Reads what is left of a corrupt log, without changing it.
//!
//! Every record has a checksum, so reading can resume after a corrupt one. That record may have been
//! an entry or a truncation, so an entry after it is used only if it provably follows the previous
//! one. The result is a prefix of a log that some leader wrote, but it may lack acknowledged entries.

use std::fs;
use std::io;
use std::path::Path;

use raft_log::codeq::Decode;
use raft_log::{RaftLogAction, RaftWalTypes, WALRecord};

use super::record::{Entry, LogId, WalLogId, WalPayload, WalTypes};
use crate::keys;

type WalRecord = WALRecord<RaftWalTypes<WalTypes>>;

/// Size of the type that starts a record.
const TYPE_BYTES: usize = 4;

/// Returns the consecutive readable entries that follow `after` in the log in `dir`.
///
/// # Errors
/// If a chunk file cannot be read.
pub fn salvage(dir: &Path, after: Option<LogId>) -> io::Result<Vec<Entry>> {
    let files = match fs::read_dir(dir.join(keys::DIR_WAL)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        files => files?,
    };
    let mut chunks = files.map(|file| Ok(file?.path())).collect::<io::Result<Vec<_>>>()?;
    chunks.retain(|path| path.extension().is_some_and(|end| end == "wal"));
    // Their names have a fixed width, so they sort by age.
    chunks.sort();

    let mut found = Found { after, entries: Vec::new(), committed: None, has_gap: false };
    for chunk in chunks {
        let bytes = fs::read(chunk)?;
        let mut rest = bytes.as_slice();
        // A file may be missing or truncated. The next one starts with the log's state.
        found.has_gap = true;
        while !rest.is_empty() {
            let start = rest;
            match WalRecord::decode(&mut rest) {
                Ok(record) => found.add(record),
                Err(_corrupt) => (rest, found.has_gap) = (skip(start), true),
            }
        }
    }
    Ok(found.entries)
}

/// Skips a corrupt record: its whole payload if the length is intact, and otherwise one byte.
fn skip(record: &[u8]) -> &[u8] {
    let mut rest = record.get(TYPE_BYTES..).unwrap_or_default();
    if WalLogId::decode(&mut rest).is_ok() && WalPayload::decode(&mut rest).is_ok() {
        return rest;
    }
    record.get(1..).unwrap_or_default()
}

struct Found {
    after: Option<LogId>,
    entries: Vec<Entry>,
    /// The last of `entries` that is known to be committed.
    committed: Option<LogId>,
    /// Records may have been lost since the last of `entries` was read.
    has_gap: bool,
}

impl Found {
    fn add(&mut self, record: WalRecord) {
        match record {
            WALRecord::Action(RaftLogAction::Append(id, payload)) => {
                self.append(Entry { id: id.0, payload: payload.0 });
            }
            WALRecord::Action(RaftLogAction::TruncateAfter(keep)) => {
                self.truncate(keep.map_or(0, |keep| keep.0.index.saturating_add(1)));
            }
            WALRecord::Action(RaftLogAction::Commit(id)) => {
                if self.entries.binary_search_by_key(&id.0, |entry| entry.id).is_ok() {
                    self.committed = Some(id.0);
                }
            }
            WALRecord::Action(RaftLogAction::SaveVote(_) | RaftLogAction::PurgeUpto(_)) => {}
            WALRecord::Checkpoint(state) => {
                self.has_gap = state.last().map(|id| id.0) != self.last();
            }
        }
    }

    fn append(&mut self, entry: Entry) {
        let id = entry.id;
        self.truncate(id.index);
        let last = self.last();
        let is_next = id.index == last.map_or(0, |last| last.index.saturating_add(1));
        // A committed entry is never replaced, and one leader never replaces its own.
        let follows = !self.has_gap
            || last <= self.after.max(self.committed)
            || last.is_some_and(|last| (last.term, last.node) == (id.term, id.node));
        self.has_gap = !(is_next && follows && last < Some(id));
        if !self.has_gap {
            self.entries.push(entry);
        }
    }

    /// Drops the entries from this index on.
    fn truncate(&mut self, index: u64) {
        self.entries.truncate(self.entries.partition_point(|entry| entry.id.index < index));
    }

    fn last(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.id).or(self.after)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::indexing_slicing)]

    use super::*;
    use crate::log::{LogOptions, LogStore};

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, node: 1, index }
    }

    /// Term 2 replaces entry 4 of term 1, and term 3 follows it.
    #[test]
    fn any_flipped_bit_leaves_a_prefix_of_one_history() {
        let dir = tempfile::tempdir().unwrap();
        let (log, _) = LogStore::open(dir.path(), LogOptions::default()).unwrap();
        let append = |ids: &[LogId]| {
            let entries = ids.iter().map(|id| Entry { id: *id, payload: id.to_string().into() });
            log.append(entries.collect(), Box::new(|done| done.unwrap())).unwrap();
        };
        let old: Vec<_> = (0..5).map(|index| id(1, index)).collect();
        let new = [id(1, 2), id(1, 3), id(2, 4), id(2, 5), id(3, 6)];
        append(&old);
        log.truncate_after(Some(3)).unwrap();
        append(&new[2..]);
        log.close().unwrap();

        let files = fs::read_dir(dir.path().join(keys::DIR_WAL)).unwrap();
        let mut files = files.map(|file| file.unwrap().path());
        let chunk = files.find(|path| path.extension().is_some_and(|end| end == "wal")).unwrap();
        let intact = fs::read(&chunk).unwrap();
        let covered = intact.windows(7).position(|text| text == b"T1-N1.1").unwrap();
        let mut lengths = std::collections::BTreeSet::new();
        for at in 0..intact.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << (at % 8);
            fs::write(&chunk, bytes).unwrap();
            let entries = salvage(dir.path(), Some(id(1, 1))).unwrap();
            let ids: Vec<_> = entries.iter().map(|entry| entry.id).collect();
            assert!(new.starts_with(&ids), "byte {at}: {ids:?}");
            assert!(at > covered || ids == new, "byte {at}: {ids:?}");
            lengths.insert(ids.len());
        }
        assert_eq!(lengths.len(), new.len() + 1, "{lengths:?}");
    }
}
