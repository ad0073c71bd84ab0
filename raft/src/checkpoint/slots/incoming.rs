//! Writes a snapshot from another node to the spare slot.

use std::sync::Arc;

use ratequeue_limiter::State;
use ratequeue_storage::{Header, RecordSink, SlotError};

use super::{OpenSlot, SlotWriteGuard, Slots};
use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::table::{Content, IntactSlot};
use crate::error::Outdated;
use crate::format::record::StateSink;

impl Slots {
    /// Opens the spare slot for a snapshot.
    pub fn receive(self: &Arc<Self>) -> Result<Incoming, CheckpointError> {
        let (open, _) = self.open(None)?;
        Ok(Incoming { open, sink: StateSink::default(), records: 0 })
    }
}

/// A snapshot being written. It has no effect before [`Received::commit`]. Its methods block.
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

    /// Returns the digest of the records so far.
    pub fn digest(&mut self) -> u64 {
        self.sink.digest()
    }

    /// Verifies the records against the sender's header, and builds the state.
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

/// A complete and verified snapshot.
pub(crate) struct Received {
    open: OpenSlot,
    header: Header,
    state: State,
}

impl Received {
    /// Durably makes the snapshot the newest checkpoint, and returns its state. Blocks for a few
    /// fsyncs. Keep the guard until the new state is in use, or a checkpoint of the old state could
    /// supersede it.
    pub fn commit(self) -> Result<(Header, State, SlotWriteGuard), CheckpointError> {
        let OpenSlot { slot, layout, .. } = self.open;
        let guard = self.open.finish(IntactSlot::of(self.header.clone(), &self.state, layout))?;
        // The log will no longer reach back to the other slot.
        guard.0.table().set(slot.other(), Content::Unknown);
        Ok((self.header, self.state, guard))
    }
}

impl std::fmt::Debug for Received {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Received").field("header", &self.header).finish_non_exhaustive()
    }
}
