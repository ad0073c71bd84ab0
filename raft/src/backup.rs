//! Reads and writes a group's state in a backup, and initializes a new group from it.
//!
//! A backup of a group is a snapshot (`format/wire.rs`) written to a file. After a restore, each
//! voter looks as if it had just installed that snapshot: it has a checkpoint and an empty log that
//! continues after it. Nodes that join later therefore always get a snapshot.

use std::collections::BTreeMap;
use std::io;
use std::iter;
use std::path::Path;

use bytes::Bytes;
use ratequeue_codec::CodecError;
use ratequeue_limiter::{Command, LEVEL_MAX, State};
use ratequeue_storage::{
    GroupName, Header, LogError, LogId, LogOptions, LogStore, Record, RecordSink, Slot, SlotError,
    StateError, StateStore,
};

use crate::caps;
use crate::checkpoint::slots::layout;
use crate::consensus::snapshot;
use crate::error::{OpenError, Outdated, TooLarge};
use crate::format::membership;
use crate::format::record::{self, StateSink};
use crate::format::types::{RaftMembership, RaftVote, StoredMembership, raft_id};
use crate::format::wire::SnapshotFrame;
use crate::node::{Address, NodeId};
use crate::replay::Replay;

/// An error reading a group's backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupReadError {
    /// Reading failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A frame is corrupt, missing or of the wrong kind.
    #[error("{0}")]
    Damaged(String),
    /// The group's feature level is too high for this version.
    #[error("{0}")]
    Outdated(String),
}

/// The kind of a backup frame with a valid checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupFrame {
    /// The header.
    Begin,
    /// A chunk with this many records.
    Records(usize),
    /// The last frame. A backup without it is truncated.
    End,
}

impl BackupFrame {
    /// Classifies a frame.
    ///
    /// # Errors
    /// [`BackupReadError::Damaged`] if it does not decode.
    pub fn of(frame: Bytes) -> Result<Self, BackupReadError> {
        Ok(match SnapshotFrame::decode(frame).map_err(|error| damaged(&error))? {
            SnapshotFrame::Begin { .. } => Self::Begin,
            SnapshotFrame::Chunk { records, .. } => Self::Records(records.len()),
            SnapshotFrame::End { .. } => Self::End,
        })
    }

    /// Returns the number of records in the frame.
    #[must_use]
    pub fn records(self) -> usize {
        match self {
            Self::Records(records) => records,
            Self::Begin | Self::End => 0,
        }
    }
}

/// A group's state, read from a backup or from a stopped node.
#[derive(Debug)]
pub struct GroupBackup {
    pub(crate) group: GroupName,
    pub(crate) state: State,
    pub(crate) index: u64,
    pub(crate) membership: RaftMembership,
}

/// The initial members of a restored group.
#[derive(Debug, Clone, Default)]
pub struct InitialMembers {
    /// The voters.
    pub voters: BTreeMap<NodeId, Address>,
    /// The learners.
    pub learners: BTreeMap<NodeId, Address>,
}

/// An error initializing a group from a backup.
#[derive(Debug, thiserror::Error)]
pub enum RestoreGroupError {
    /// The membership does not fit into a log entry.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The membership is invalid.
    #[error("{0}")]
    Members(String),
    /// A record cannot be encoded.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The checkpoint cannot be written.
    #[error(transparent)]
    State(#[from] StateError),
    /// The log cannot be written.
    #[error(transparent)]
    Log(#[from] LogError),
}

impl GroupBackup {
    /// Reads and verifies the frames of one group. Blocks.
    ///
    /// # Errors
    /// [`BackupReadError`] if a frame is missing or corrupt.
    pub fn read(
        group: GroupName,
        mut next: impl FnMut() -> io::Result<Bytes>,
    ) -> Result<Self, BackupReadError> {
        let mut next = || SnapshotFrame::decode(next()?).map_err(|error| damaged(&error));
        let SnapshotFrame::Begin { header, .. } = next()? else {
            return Err(BackupReadError::Damaged("the header frame is missing".to_owned()));
        };
        let promised = snapshot::decode_header(&group, &header).map_err(|error| damaged(&error))?;

        let (mut sink, mut records, mut expected) = (StateSink::default(), 0_u64, 0_u64);
        loop {
            match next()? {
                SnapshotFrame::Chunk { number, records: chunk } if number == expected => {
                    expected = expected.saturating_add(1);
                    for record in chunk {
                        records = records.saturating_add(1);
                        sink.record(record.kind, record.id, &record.value)
                            .map_err(|error| damaged(&error))?;
                    }
                }
                SnapshotFrame::End { chunks } if chunks == expected => break,
                SnapshotFrame::Begin { .. }
                | SnapshotFrame::Chunk { .. }
                | SnapshotFrame::End { .. } => {
                    return Err(BackupReadError::Damaged(format!("chunk {expected} is missing")));
                }
            }
        }
        check(&promised, records, sink.digest()).map_err(|error| damaged(&error))?;

        let state = sink.finish().map_err(|error| damaged(&error))?;
        Outdated::check(state.feature_level(), LEVEL_MAX)
            .map_err(|error| BackupReadError::Outdated(error.to_string()))?;
        let index = promised.applied.map_or(0, |applied| applied.index);
        Ok(Self { group, state, index, membership: RaftMembership::default() })
    }

    /// Replays a stopped node's log to its end, including entries that it did not know to be
    /// committed. Blocks.
    ///
    /// # Errors
    /// [`OpenError::Damaged`] if an entry cannot be read.
    pub fn replayed(mut replay: Replay) -> Result<Self, OpenError> {
        while replay.step()?.is_some() {}
        let index = replay.next_index().saturating_sub(1);
        let (group, state, membership) = replay.into_state();
        Ok(Self { group, state, index, membership })
    }

    /// Applies commands as one more entry, without advancing log time.
    pub fn append(&mut self, commands: Vec<Command>) {
        self.index = self.index.saturating_add(1);
        self.state.apply(self.index, self.state.now(), commands);
    }

    /// Encodes the state as the frames that [`GroupBackup::read`] takes, each with its kind. Stop
    /// at the first error.
    pub fn frames(
        &mut self,
    ) -> impl Iterator<Item = Result<(Bytes, BackupFrame), BackupReadError>> {
        // A restore chooses new members and continues after the index, so the rest is unused.
        let header = Header {
            applied: Some(LogId { term: 0, node: 0, index: self.index }),
            membership: Vec::new(),
            records: self.state.records(),
            digest: self.state.digest(),
            sequence: 0,
            received: true,
        };
        let begin = snapshot::encode_header(&self.group, &header).map_err(|error| damaged(&error));
        let begin = begin.map(|header| {
            (
                SnapshotFrame::Begin { vote: RaftVote::new(0, 0), header }.encode(),
                BackupFrame::Begin,
            )
        });

        let mut records = self.state.to_records().map(|(key, record)| {
            let (kind, id) = record::stored_key(key);
            record::encode(&record).map(|value| Record { kind, id, value })
        });
        let mut chunks = Vec::new().into_iter();
        let mut next_number = Some(0_u64);
        let rest = iter::from_fn(move || {
            let number = next_number.take()?;
            if chunks.len() == 0 {
                match records.by_ref().take(caps::SNAPSHOT_CHUNK_RECORDS_MAX).collect() {
                    Ok(page) => chunks = snapshot::chunked(page).into_iter(),
                    Err(error) => return Some(Err(damaged::<CodecError>(&error))),
                }
            }
            let Some(records) = chunks.next() else {
                return Some(Ok((
                    SnapshotFrame::End { chunks: number }.encode(),
                    BackupFrame::End,
                )));
            };
            next_number = Some(number.saturating_add(1));
            let kind = BackupFrame::Records(records.len());
            Some(Ok((SnapshotFrame::Chunk { number, records }.encode(), kind)))
        });
        iter::once(begin).chain(rest)
    }

    /// Returns an empty group.
    #[must_use]
    pub fn empty(group: GroupName) -> Self {
        Self { group, state: State::new(), index: 0, membership: RaftMembership::default() }
    }

    /// Returns the state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the voters and learners that a stopped node knew last. A group that was read from a
    /// backup has none.
    #[must_use]
    pub fn members(&self) -> BTreeMap<NodeId, Address> {
        self.membership.nodes().map(|(id, address)| (*id, address.clone())).collect()
    }

    /// Returns the state for editing. Every voter must make the same edits.
    pub fn state_mut(&mut self) -> &mut State {
        &mut self.state
    }

    /// Returns the highest log index, lease number or fencing token that the group has used.
    #[must_use]
    pub fn highest_number(&self) -> u64 {
        self.state.highest_number().max(self.index)
    }

    /// Initializes the group on one node: writes the state to `store`, and a log that continues
    /// after `index` to `log_dir`. All nodes must pass the same members and index. Blocks.
    ///
    /// # Errors
    /// [`RestoreGroupError`]. Anything already written must then be discarded.
    pub fn restore_group(
        mut self,
        store: &StateStore,
        log_dir: &Path,
        founders: InitialMembers,
        index: u64,
    ) -> Result<(), RestoreGroupError> {
        let InitialMembers { voters, learners } = founders;
        let ids = voters.keys().copied().collect();
        let members: BTreeMap<NodeId, Address> = voters.into_iter().chain(learners).collect();
        membership::check_size(members.len(), members.values())?;
        // Term 0 has no elected leader, so every vote is newer.
        let applied = LogId { term: 0, node: 0, index };
        let membership = RaftMembership::new(vec![ids], members)
            .map_err(|error| RestoreGroupError::Members(error.to_string()))?;
        let membership = StoredMembership::new(Some(raft_id(applied)), membership);

        let header = Header {
            applied: Some(applied),
            membership: membership::encode_stored(&membership)?,
            records: self.state.records(),
            digest: self.state.digest(),
            sequence: 1,
            received: true,
        };
        // The group writes the other slot when it starts.
        let mut writer = store.begin_empty(
            &self.group,
            Slot::Zero,
            layout::of_level(self.state.feature_level()),
        )?;
        for (key, record) in self.state.to_records() {
            let (kind, id) = record::stored_key(key);
            writer.put(kind, id, &record::encode(&record)?)?;
        }
        writer.commit(&header)?;

        let (log, _) = LogStore::open(log_dir, LogOptions::default())?;
        log.purge(applied)?;
        Ok(log.close()?)
    }
}

fn check(promised: &Header, records: u64, digest: u64) -> Result<(), SlotError> {
    if (records, digest) == (promised.records, promised.digest) {
        return Ok(());
    }
    Err(SlotError::Mismatch {
        records,
        records_expected: promised.records,
        digest,
        digest_expected: promised.digest,
    })
}

fn damaged<E: std::error::Error>(error: &E) -> BackupReadError {
    BackupReadError::Damaged(error.to_string())
}
