//! The part of a log that is in memory. A change takes effect here at once, and waits in a queue
//! for the next sync.

use super::LogError;
use super::durable::OnDurable;
use super::fsyncs::Fsyncs;
use super::record::{Entry, LogId, Vote};
use super::state::{LogOptions, LogState};
use super::tail::Tail;

/// A validated change. Each becomes one record in a chunk file.
#[derive(Debug)]
pub(super) enum Change {
    Append(Entry),
    Vote(Vote),
    Commit(LogId),
    /// Removes the entries after this one.
    Truncate(Option<LogId>),
    Purge(LogId),
}

pub(super) struct Memory {
    /// Includes the queued changes.
    pub state: LogState,
    /// Includes every entry that raft-log does not have yet.
    pub tail: Tail,
    /// The changes for the next sync.
    pub queued: Vec<Change>,
    /// The callbacks of the next sync. Without one, no sync is started.
    pub waiting: Vec<OnDurable>,
    /// True from the start of a sync until its callbacks have run.
    pub is_syncing: bool,
    pub fsyncs: Fsyncs,
    pub disk_bytes: u64,
    /// Set once the log has failed or is closed, and never cleared.
    pub ended: Option<LogError>,
}

impl Memory {
    pub fn new(state: LogState, options: &LogOptions) -> Self {
        Self {
            state,
            tail: Tail::new(options.tail_bytes_max, options.tail_entries_max),
            queued: Vec::new(),
            waiting: Vec::new(),
            is_syncing: false,
            fsyncs: Fsyncs::default(),
            disk_bytes: 0,
            ended: None,
        }
    }

    /// Applies a change as raft-log will, and queues it.
    pub fn push(&mut self, change: Change) {
        let state = &mut self.state;
        match &change {
            Change::Append(entry) => {
                state.last = Some(entry.id);
                self.tail.push(entry.clone());
            }
            Change::Vote(vote) => state.vote = Some(*vote),
            Change::Commit(id) => {
                state.committed = Some(*id);
                self.queued.pop_if(|last| matches!(last, Change::Commit(_)));
            }
            Change::Truncate(keep) => {
                state.last = *keep;
                self.tail.truncate(state.next_index());
            }
            Change::Purge(upto) => {
                state.purged = state.purged.max(Some(*upto));
                state.last = state.last.max(Some(*upto));
                self.tail.truncate(state.next_index());
                self.tail.drop_upto(upto.index);
            }
        }
        self.queued.push(change);
    }

    /// Returns the index from which entries are read from the tail. raft-log has all earlier ones.
    pub fn tail_start(&self) -> u64 {
        self.tail.first_index().unwrap_or_else(|| self.state.next_index())
    }
}
