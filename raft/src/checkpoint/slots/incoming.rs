//! A snapshot from another node, on its way into the spare slot.

use std::sync::Arc;

use ratequeue_limiter::{Extent, State};
use ratequeue_storage::{Header, RecordSink, SlotError};

use super::{OpenSlot, SlotWriteGuard, Slots};
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::table::{Content, WholeSlot, index};
use crate::error::Outdated;
use crate::format::record::StateSink;

impl Slots {
    /// Opens the spare slot for a snapshot from elsewhere.
    pub fn receive(self: &Arc<Self>) -> Result<Incoming, CheckpointError> {
        let (open, _) = self.open(Some(Extent::Full), 0)?;
        Ok(Incoming { open, sink: StateSink::default(), records: 0 })
    }
}

/// A snapshot that is being written into the spare slot. Nothing counts before
/// [`Received::commit`]. Its methods block.
pub(crate) struct Incoming {
    open: OpenSlot,
    sink: StateSink,
    records: u64,
}

impl Incoming {
    pub fn record(&mut self, kind: u8, id: u64, value: &[u8]) -> Result<(), CheckpointError> {
        self.sink.record(kind, id, value)?;
        self.open.writer.put(kind, id, value)?;
        self.records = self.records.saturating_add(1);
        Ok(())
    }

    /// The digest of what came so far.
    pub fn digest(&mut self) -> u64 {
        self.sink.digest()
    }

    /// Compares what came with what was promised, and puts the state together.
    pub fn finish(mut self, promised: &Header) -> Result<Received, CheckpointError> {
        let digest = self.sink.digest();
        if (self.records, digest) != (promised.records, promised.digest) {
            return Err(CheckpointError::Slot(SlotError::Mismatch {
                records: self.records,
                records_expected: promised.records,
                digest,
                digest_expected: promised.digest,
            }));
        }

        let header = Header { sequence: self.open.sequence, received: true, ..promised.clone() };
        let state = self.sink.finish()?;
        Outdated::check(state.feature_level(), self.open.guard.0.level_max)?;

        Ok(Received { open: self.open, header, state })
    }
}

/// A snapshot that has come whole.
pub(crate) struct Received {
    open: OpenSlot,
    header: Header,
    state: State,
}

impl Received {
    /// Makes it the newest checkpoint, durably, and hands out its state. Blocks for a few fsyncs.
    /// The right to write is to be kept until the state is in use: a checkpoint of the old one
    /// would take the place of the new.
    pub fn commit(self) -> Result<(Header, State, SlotWriteGuard), CheckpointError> {
        let slot = self.open.slot;
        let guard = self.open.finish(WholeSlot::of(self.header.clone(), &self.state))?;
        // What the other slot holds is no checkpoint of this state.
        if let Some(Content::Whole(other)) = guard.0.table().contents.get_mut(index(slot.other())) {
            other.period = None;
        }
        Ok((self.header, self.state, guard))
    }
}

impl std::fmt::Debug for Received {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Received").field("header", &self.header).finish_non_exhaustive()
    }
}
