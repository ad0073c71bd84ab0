//! Offline replay of a stopped node's log.

use std::collections::VecDeque;
use std::path::Path;

use openraft::EntryPayload;
use ratequeue_limiter::{Applied, Command, LEVEL_MAX, State};
use ratequeue_storage::{
    GroupName, Header, LogId, LogOptions, LogStore, ReadLimit, Slot, SlotError, StateStore,
};

use crate::caps;
use crate::checkpoint::load;
use crate::error::OpenError;
use crate::format::record::StateSink;
use crate::format::types::RaftMembership;
use crate::format::{batch, entry};
use crate::replica::Machine;

/// A checkpoint and the entries after it. The limiter is deterministic, so applying them reproduces
/// the node's decisions.
#[derive(Debug)]
pub struct Replay {
    log: LogStore,
    group: GroupName,
    state: State,
    membership: RaftMembership,
    /// The last entry in the checkpoint.
    checkpoint: Option<LogId>,
    /// Index of the next entry.
    next: u64,
    read: VecDeque<ratequeue_storage::Entry>,
}

/// A replayed command entry.
#[derive(Debug)]
pub struct Replayed {
    /// The entry's id.
    pub id: LogId,
    /// True if the node knew the entry to be committed. Later entries may be committed too.
    pub is_committed: bool,
    /// The commands, in the order of their outcomes.
    pub commands: Vec<Command>,
    /// The outcomes and events.
    pub applied: Applied,
}

/// Reads and verifies both checkpoints of a group on a stopped node. Blocks.
pub fn verify_checkpoints(store: &StateStore, group: &GroupName) -> [Result<Header, SlotError>; 2] {
    Slot::ALL.map(|slot| {
        let mut sink = StateSink::default();
        let header = store.read_slot(group, slot, &mut sink)?;
        let state = sink.finish()?;
        state.check().map_err(|broken| SlotError::Sink(broken.to_string()))?;
        Ok(header)
    })
}

impl Replay {
    /// Opens a group's log and its newest usable checkpoint. Truncates a torn last record, as a
    /// normal start does. Blocks.
    ///
    /// # Errors
    /// As when a node starts, and [`OpenError::Damaged`] if the node would have to fetch its state.
    pub fn open(log_dir: &Path, store: &StateStore, group: GroupName) -> Result<Self, OpenError> {
        let (log, _) = LogStore::open(log_dir, LogOptions::default())
            .map_err(|error| OpenError::of_log(group.as_str(), &error))?;
        let loaded = load::load(store, &group, &log, LEVEL_MAX)?.map_err(|missing| {
            OpenError::Damaged { group: group.to_string(), detail: missing.detail }
        })?;

        Ok(Self::from_machine(log, group, loaded.machine))
    }

    /// Goes back as far as the log reaches, to reproduce the most decisions. Blocks.
    #[must_use]
    pub fn rewind(self, store: &StateStore) -> Self {
        match load::load_oldest(store, &self.group, &self.log) {
            Some(machine) => Self::from_machine(self.log, self.group, machine),
            None => self,
        }
    }

    fn from_machine(log: LogStore, group: GroupName, machine: Machine) -> Self {
        let next = machine.applied.map_or(0, |applied| applied.index.saturating_add(1));
        let next = next.max(log.state().first_index());
        let (state, checkpoint) = (machine.state, machine.applied);
        let membership = machine.membership.membership().clone();
        Self { log, group, state, membership, checkpoint, next, read: VecDeque::new() }
    }

    /// Returns the state before the next entry.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the state's digest, which is equal on all nodes at the same entry.
    pub fn digest(&mut self) -> u64 {
        self.state.digest()
    }

    /// Returns the index of the next entry.
    #[must_use]
    pub fn next_index(&self) -> u64 {
        self.next
    }

    /// Returns the last entry of the log or the checkpoint. Of two nodes, the one with the greater
    /// value is more up to date.
    #[must_use]
    pub fn last(&self) -> Option<LogId> {
        self.log.state().last.max(self.checkpoint)
    }

    pub(crate) fn into_state(self) -> (GroupName, State, RaftMembership) {
        (self.group, self.state, self.membership)
    }

    /// Applies the next command entry, or returns `None` at the end of the log. Blocks.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if an entry cannot be read.
    pub fn step(&mut self) -> Result<Option<Replayed>, OpenError> {
        let committed = self.log.state().committed;
        while let Some(stored) = self.take()? {
            let id = stored.id;
            let raft = entry::to_raft(stored)
                .map_err(|error| OpenError::of_damage(&self.group, &error))?;
            if let EntryPayload::Membership(membership) = &raft.payload {
                self.membership.clone_from(membership);
            }
            let EntryPayload::Normal(data) = raft.payload else { continue };
            let batch = batch::decode(&data.bytes)
                .map_err(|error| OpenError::of_damage(&self.group, &error))?;

            let commands = batch.commands;
            let applied = self.state.apply(id.index, batch.stamp, commands.clone());
            let is_committed = committed.is_some_and(|committed| id <= committed);
            return Ok(Some(Replayed { id, is_committed, commands, applied }));
        }
        Ok(None)
    }

    fn take(&mut self) -> Result<Option<ratequeue_storage::Entry>, OpenError> {
        if self.read.is_empty() {
            let limit = ReadLimit { entries_max: caps::READ_ENTRIES_MAX, bytes_max: usize::MAX };
            let read = self.log.read_bounded(self.next.., limit);
            self.read =
                read.map_err(|error| OpenError::of_log(self.group.as_str(), &error))?.into();
        }
        let entry = self.read.pop_front();
        if let Some(entry) = &entry {
            self.next = entry.id.index.saturating_add(1);
        }
        Ok(entry)
    }
}
