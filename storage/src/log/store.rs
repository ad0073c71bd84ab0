//! [`LogStore`]: one group's log, on top of raft-log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use parking_lot::{Mutex, MutexGuard, RwLock};

use super::chunk::{self, Chunks};
use super::durable::OnDurable;
use super::fsyncs::Fsyncs;
use super::mark::Mark;
use super::memory::{Change, Memory};
use super::record::{Entry, LogId, Vote};
use super::state::{LogOptions, LogState};
use super::writer::Writer;
use super::{LogError, open};
use crate::{caps, keys};

/// One group's log. Clones share it. See the module documentation for its guarantees.
#[derive(Clone)]
pub struct LogStore {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    dir: PathBuf,
    pub(super) writer: Arc<Writer>,
    /// Serializes writes of the mark.
    mark: Mutex<()>,
}

impl LogStore {
    /// Opens or creates the log in `dir`, and syncs it.
    ///
    /// # Errors
    /// [`LogError::Damaged`], [`LogError::Locked`], [`LogError::Io`], or [`LogError::Failed`] if
    /// the sync fails.
    pub fn open(dir: impl AsRef<Path>, options: LogOptions) -> Result<(Self, LogState), LogError> {
        let dir = dir.as_ref().to_path_buf();
        let (log, created) = open::open(&dir, &options)?;
        let state = LogState::of(&log, created);

        let writer = Arc::new(Writer {
            memory: Mutex::new(Memory::new(state, &options)),
            chunks: RwLock::new(Some(Chunks::new(log, options))),
        });
        let store = Self { inner: Arc::new(Inner { dir, writer, mark: Mutex::new(()) }) };

        // After a process crash, records may be readable from the page cache without being on disk.
        store.sync()?;
        Ok((store, state))
    }

    /// Returns the current state, including changes that are not durable yet.
    pub fn state(&self) -> LogState {
        self.memory().state
    }

    /// Appends consecutive entries, which are readable on return. `on_durable` is called exactly
    /// once, even if this returns an error. Without entries, it syncs all earlier changes. This
    /// never blocks, so the caller must bound the entries that are not durable yet.
    ///
    /// # Errors
    /// [`LogError::Refused`] for a gap, a reused index or an oversized entry, with nothing
    /// appended. Otherwise [`LogError::Failed`] or [`LogError::Closed`].
    pub fn append(&self, entries: Vec<Entry>, on_durable: OnDurable) -> Result<(), LogError> {
        self.inner.change(Some(on_durable), |memory| {
            check_append(memory.state.last, &entries)?;
            entries.into_iter().for_each(|entry| memory.push(Change::Append(entry)));
            Ok(())
        })
    }

    /// Saves the vote and waits until it is durable.
    ///
    /// # Errors
    /// [`LogError::Refused`] if its term is older than the saved one, [`LogError::Failed`] or
    /// [`LogError::Closed`].
    pub fn save_vote(&self, vote: Vote) -> Result<(), LogError> {
        self.inner.wait(|on_durable| self.save_vote_with(vote, on_durable))
    }

    /// Saves the vote. `on_durable` is called exactly once, even if this returns an error.
    ///
    /// # Errors
    /// As [`LogStore::save_vote`].
    pub fn save_vote_with(&self, vote: Vote, on_durable: OnDurable) -> Result<(), LogError> {
        self.inner.change(Some(on_durable), |memory| {
            let saved = memory.state.vote;
            if saved.is_some_and(|saved| vote.term < saved.term) {
                return refused(format!("vote {vote:?} is older than {saved:?}"));
            }
            memory.push(Change::Vote(vote));
            Ok(())
        })
    }

    /// Records the commit index, to be written with the next sync. Ignored unless it is newer
    /// than the stored one and within the log.
    ///
    /// # Errors
    /// [`LogError::Failed`] or [`LogError::Closed`].
    pub fn save_committed(&self, id: LogId) -> Result<(), LogError> {
        self.inner.change(None, |memory| {
            if memory.state.committed < Some(id) && Some(id) <= memory.state.last {
                memory.push(Change::Commit(id));
            }
            Ok(())
        })
    }

    /// Removes the entries after `keep`, or all if it is `None`. This becomes durable with the next
    /// append at the latest, and a crash before that may undo it. It reads the entry `keep`, which
    /// may be on disk.
    ///
    /// # Errors
    /// [`LogError::Refused`] if it would remove committed or purged entries, [`LogError::Failed`]
    /// or [`LogError::Closed`].
    pub fn truncate_after(&self, keep: Option<u64>) -> Result<(), LogError> {
        let kept = keep.map(|index| self.read(index..=index)).transpose()?.unwrap_or_default();
        self.inner.change(None, |memory| {
            let state = memory.state;
            let next = keep.map_or(state.first_index(), |index| index.saturating_add(1));
            if next >= state.next_index() {
                return Ok(());
            }
            if next < state.first_index() || state.committed.is_some_and(|id| id.index >= next) {
                return refused(format!("truncate after {keep:?} would remove committed entries"));
            }
            let last = kept.first().map(|entry| entry.id).or(state.purged);
            if keep.is_some() && last.map(|id| id.index) != keep {
                return refused(format!("truncate after {keep:?}, which is not in the log"));
            }
            memory.push(Change::Truncate(last));
            Ok(())
        })
    }

    /// Removes the entries up to and including `upto`. After a snapshot, `upto` may be beyond the
    /// last entry, and the log continues after it. Chunk files are deleted in the background once
    /// this is durable. Without file descriptors the work is left to a later purge.
    ///
    /// # Errors
    /// [`LogError::Refused`] if `upto` contradicts the log, [`LogError::Failed`] or
    /// [`LogError::Closed`].
    pub fn purge(&self, upto: LogId) -> Result<(), LogError> {
        let goes_on_after = self.state().last < Some(upto);
        let can_remove = chunk::can_remove(&self.inner.dir.join(keys::DIR_WAL), goes_on_after);
        self.inner.change(Some(Box::new(drop)), |memory| {
            let last = memory.state.last;
            if last.is_some_and(|last| upto.index > last.index && upto < last) {
                return refused(format!(
                    "purge up to {upto}, which is older than the last entry {last:?}"
                ));
            }
            if can_remove && upto.index >= memory.state.first_index() {
                memory.push(Change::Purge(upto));
            }
            Ok(())
        })
    }

    /// Waits until all changes so far are durable.
    ///
    /// # Errors
    /// [`LogError::Failed`] or [`LogError::Closed`].
    pub fn sync(&self) -> Result<(), LogError> {
        self.inner.sync()
    }

    /// Starts a sync if a change, such as the commit index, is still waiting for one.
    pub fn flush(&self) {
        let mut memory = self.memory();
        if memory.ended.is_none() && memory.waiting.is_empty() && !memory.queued.is_empty() {
            memory.waiting.push(Box::new(drop));
            self.inner.writer.start_sync(memory);
        }
    }

    /// Durably records the log's term and commit index in a separate file, so that opening detects
    /// a lost tail. Call it with every checkpoint. [`LogStore::close`] calls it too. Blocks for a
    /// few fsyncs.
    ///
    /// # Errors
    /// [`LogError::Failed`], [`LogError::Closed`] or [`LogError::Io`].
    pub fn write_mark(&self) -> Result<(), LogError> {
        let _one_at_a_time = self.inner.mark.lock();
        let state = self.state();
        self.sync()?;
        Mark::of(&state).write(&self.inner.dir)
    }

    /// Returns the log's size on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.memory().disk_bytes
    }

    /// Returns the fsyncs since the log was opened.
    pub fn fsyncs(&self) -> Fsyncs {
        self.memory().fsyncs
    }

    /// Returns a function like [`LogStore::fsyncs`] that does not keep the log open.
    pub fn watch_fsyncs(&self) -> impl Fn() -> Fsyncs + Send + Sync + use<> {
        let writer = Arc::clone(&self.inner.writer);
        move || writer.memory.lock().fsyncs
    }

    /// Syncs, writes the mark and closes the files. Later calls on any handle fail with
    /// [`LogError::Closed`]. Idempotent.
    ///
    /// # Errors
    /// As [`LogStore::write_mark`]. The files are closed regardless.
    pub fn close(&self) -> Result<(), LogError> {
        let marked = match self.write_mark() {
            Err(LogError::Closed) => Ok(()),
            other => other,
        };
        self.inner.writer.close();
        marked
    }

    pub(super) fn memory(&self) -> MutexGuard<'_, Memory> {
        self.inner.writer.memory.lock()
    }

    pub(super) fn damaged(&self, detail: &str) -> LogError {
        LogError::Damaged { path: self.inner.dir.clone(), detail: detail.to_string() }
    }
}

impl Inner {
    /// Makes a change in memory. With a callback it is synced as soon as possible, and otherwise
    /// with the next change that has one.
    fn change(
        &self,
        on_durable: Option<OnDurable>,
        apply: impl FnOnce(&mut Memory) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        let mut memory = self.writer.memory.lock();
        if let Err(error) = memory.ended.clone().map_or_else(|| apply(&mut memory), Err) {
            drop(memory);
            if let Some(on_durable) = on_durable {
                on_durable(Err(error.clone().into()));
            }
            return Err(error);
        }
        memory.waiting.extend(on_durable);
        self.writer.start_sync(memory);
        Ok(())
    }

    fn sync(&self) -> Result<(), LogError> {
        self.wait(|on_durable| self.change(Some(on_durable), |_| Ok(())))
    }

    /// Makes a change, and blocks until it is durable.
    fn wait(&self, change: impl FnOnce(OnDurable) -> Result<(), LogError>) -> Result<(), LogError> {
        let (tx, rx) = sync_channel(1);
        change(Box::new(move |result| drop(tx.send(result))))?;
        let result = rx.recv().unwrap_or_else(|gone| Err(io::Error::other(gone)));
        result.map_err(|error| self.writer.fail(&error))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // A failure is logged, and reported to the callbacks that wait.
        let _ = self.sync();
        self.writer.close();
    }
}

impl std::fmt::Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogStore")
            .field("dir", &self.inner.dir)
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}

fn check_append(mut last: Option<LogId>, entries: &[Entry]) -> Result<(), LogError> {
    if entries.len() > caps::LOG_APPEND_ENTRIES_MAX {
        return refused(format!("{} entries in one append", entries.len()));
    }
    for Entry { id, payload } in entries {
        if last.is_some_and(|last| *id <= last || last.index.checked_add(1) != Some(id.index)) {
            return refused(format!("entry {id} does not follow {last:?}"));
        }
        if payload.len() > ratequeue_codec::caps::LOG_PAYLOAD_BYTES_MAX {
            return refused(format!("entry {id} has {} bytes", payload.len()));
        }
        last = Some(*id);
    }
    Ok(())
}

fn refused<T>(detail: String) -> Result<T, LogError> {
    Err(LogError::Refused(detail))
}
