//! The owner of a group's two checkpoint slots.
//!
//! ```text
//!            newest                        spare
//!   slot 0: sequence 7, intact     slot 1: sequence 6, intact or unknown
//!                                          ^ the next checkpoint, or a snapshot from the leader
//! ```
//!
//! An intact slot holds exactly the checkpoint that its header describes. If the period in which it
//! was cut is known, the next checkpoint writes only the changes since then ([`Extent::Since`]).
//! Otherwise the slot is cleared and written in full, as it is when its files have outgrown the state.
//!
//! A slot becomes unknown when it is opened for writing, and intact once its header is durable. An
//! error, a panic or an abandoned snapshot therefore leaves it unknown without any cleanup.
//!
//! `layout.rs` chooses the database that a slot is written to, and `repair.rs` decides when a slot
//! is rewritten although the state has not changed.

pub(crate) mod incoming;
pub(crate) mod layout;
mod repair;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ratequeue_limiter::{Extent, Record, RecordKey, State};
use ratequeue_storage::{
    GroupName, Header, Layout, LogStore, Slot, SlotWriter, StateError, StateStore, checkpoint_bytes,
};

use crate::checkpoint::error::CheckpointError;
use crate::checkpoint::table::{Checkpoint, Content, IntactSlot, SlotTable, index, stored_bytes};
use crate::format::membership;
use crate::format::record;
use crate::replica::{Machine, Replica};
use crate::sync::{AtomicBool, Mutex, MutexGuard};

/// The checkpoint slots of one group.
pub(crate) struct Slots {
    store: StateStore,
    group: GroupName,
    table: Mutex<SlotTable>,
    writing: AtomicBool,
    /// The highest feature level that this node supports.
    level_max: u32,
    /// Every group on this node has other replicas, so a corrupt shared database may be replaced.
    is_replaceable: bool,
}

/// Exclusive permission to write a checkpoint or a snapshot to the spare slot.
pub(crate) struct SlotWriteGuard(Arc<Slots>);

impl Drop for SlotWriteGuard {
    fn drop(&mut self) {
        let Slots { store, group, .. } = &*self.0;
        debug_assert!(
            !store.is_written(group),
            "the write guard was dropped before the slot's writer"
        );
        self.0.writing.store(false, Ordering::SeqCst);
    }
}

/// Keeps a checkpoint from being overwritten.
pub(crate) struct Pin {
    pub slots: Arc<Slots>,
    pub checkpoint: Checkpoint,
}

impl Drop for Pin {
    fn drop(&mut self) {
        if let Some(pins) = self.slots.table().pins.get_mut(index(self.checkpoint.slot)) {
            debug_assert!(*pins > 0, "a pin was released twice");
            *pins = pins.saturating_sub(1);
        }
    }
}

/// The spare slot while it is being written. It is unknown until [`OpenSlot::finish`]. The guard
/// must be the last field, so that it is dropped last.
struct OpenSlot {
    writer: SlotWriter,
    slot: Slot,
    sequence: u64,
    layout: Layout,
    /// The shared database's replacement count when the slot was opened.
    replaced: u64,
    guard: SlotWriteGuard,
}

/// The record bytes of a checkpoint.
#[derive(Debug, Clone, Copy, Default)]
struct Size {
    /// All records.
    full: u64,
    /// The records that an incremental checkpoint writes.
    changed: u64,
}

impl Slots {
    pub fn new(
        store: StateStore,
        group: GroupName,
        table: SlotTable,
        level_max: u32,
        is_replaceable: bool,
    ) -> Arc<Self> {
        let (table, writing) = (Mutex::new(table), AtomicBool::new(false));
        Arc::new(Self { store, group, table, writing, level_max, is_replaceable })
    }

    /// Locks the slot table, and updates it if either group has replaced the shared database.
    fn table(&self) -> MutexGuard<'_, SlotTable> {
        let mut table = self.table.lock();
        let replaced = self.store.replaced();
        if table.replaced != replaced {
            table.replaced = replaced;
            table.forget_shared();
        }
        table
    }

    pub fn newest(&self) -> Option<Checkpoint> {
        self.table().newest().map(|(slot, whole)| whole.at(slot))
    }

    /// Returns the newest checkpoint with its metadata.
    pub fn newest_intact(&self) -> Option<IntactSlot> {
        self.table().newest().map(|(_, whole)| whole.clone())
    }

    /// Returns the header of the older checkpoint. The log may be purged only up to it, because a
    /// restart falls back to it if the newest is corrupt.
    pub fn older(&self) -> Option<Header> {
        let table = self.table();
        table
            .newest()
            .and_then(|(slot, _)| table.whole(slot.other()))
            // An unreadable one may be the later of the two.
            .filter(|whole| !whole.is_unreadable)
            .map(|whole| whole.header.clone())
    }

    /// Returns true if the spare slot is older than the newest, or its next write must be a full one.
    pub fn is_spare_behind(&self) -> bool {
        let table = self.table();
        let applied = |slot: Slot| table.whole(slot).map(|whole| whole.header.applied);
        let spare = table.spare();
        table.plan(spare) == Extent::Full || applied(spare) != applied(spare.other())
    }

    /// Returns the record bytes that the disk reserve must cover: the larger of the next
    /// checkpoint's writes and the growth of both slots.
    pub fn pending_bytes(&self, state: &State) -> u64 {
        let table = self.table();
        let grown = Slot::ALL.map(|slot| table.bytes_grown(slot, state));
        let written = Slot::ALL.map(|slot| table.bytes_to_write(slot, state));
        let grown = grown.into_iter().fold(0, u64::saturating_add);
        written.into_iter().fold(grown, u64::max)
    }

    /// Returns the bytes on disk that a write to either slot can reuse, and those that clearing the
    /// slots that need a full write frees.
    pub fn unused_bytes(&self) -> u64 {
        let [zero, one] = Slot::ALL
            .map(|slot| self.store.space(&self.group, slot, self.store.layout(&self.group, slot)));
        let table = self.table();
        let emptied = Slot::ALL.into_iter().zip([zero, one]);
        let emptied = emptied.filter(|(slot, _)| table.plan(*slot) == Extent::Full);
        emptied
            .map(|(_, space)| space.emptied)
            .fold(zero.unused.min(one.unused), u64::saturating_add)
    }

    pub fn pin_newest(self: &Arc<Self>) -> Option<Pin> {
        self.pin(SlotTable::newest)
    }

    /// Pins the checkpoint with this sequence number, if it still exists.
    pub fn pin_sequence(self: &Arc<Self>, sequence: u64) -> Option<Pin> {
        self.pin(|table| table.intact_slots().find(|(_, whole)| whole.header.sequence == sequence))
    }

    /// Finds and pins a checkpoint under one lock, so that no writer can open the slot in between.
    fn pin(
        self: &Arc<Self>,
        find: impl FnOnce(&SlotTable) -> Option<(Slot, &IntactSlot)>,
    ) -> Option<Pin> {
        let mut table = self.table();
        let checkpoint = find(&table).map(|(slot, whole)| whole.at(slot))?;
        let pins = table.pins.get_mut(index(checkpoint.slot))?;
        *pins = pins.saturating_add(1);
        Some(Pin { slots: Arc::clone(self), checkpoint })
    }

    pub fn store(&self) -> &StateStore {
        &self.store
    }

    pub fn group(&self) -> &GroupName {
        &self.group
    }

    /// Opens the spare slot for a checkpoint of this size, or without one for a snapshot.
    ///
    /// # Errors
    /// [`CheckpointError::NoSpace`] if the write would take space that the log needs. The slot is
    /// then unchanged.
    fn open(self: &Arc<Self>, size: Option<Size>) -> Result<(OpenSlot, Extent), CheckpointError> {
        match self.try_open(size) {
            Err(CheckpointError::State(StateError::Damaged { generation, detail }))
                if self.is_replaceable =>
            {
                self.store.move_aside(generation, &detail)?;
                self.try_open(size)
            }
            opened => opened,
        }
    }

    fn try_open(
        self: &Arc<Self>,
        size: Option<Size>,
    ) -> Result<(OpenSlot, Extent), CheckpointError> {
        if self.writing.swap(true, Ordering::SeqCst) {
            return Err(CheckpointError::Busy);
        }
        let guard = SlotWriteGuard(Arc::clone(self));
        let free = self.store.free_bytes().ok();
        let Size { full, changed } = size.unwrap_or_default();
        // Measured before the table is locked, because the proposer reads that.
        let is_bloated = |slot: &Slot| self.store.is_bloated(&self.group, *slot, full);
        let bloated: Vec<Slot> = Slot::ALL.into_iter().filter(is_bloated).collect();

        let (slot, sequence, layout, extent, replaced) = {
            let mut table = self.table();
            let slot = table.spare();
            if table.is_pinned(slot) {
                return Err(CheckpointError::Busy);
            }

            // A snapshot's size is not known in advance.
            let likely = full.max(table.newest().map_or(0, |(_, newest)| newest.bytes));
            let layout = self.layout_for(&table, slot, size.map_or(likely, |_| full), free);
            let has_base = size.is_some()
                && !bloated.contains(&slot)
                && table.whole(slot).is_some_and(|old| old.layout == layout);
            let extent = if has_base { table.plan(slot) } else { Extent::Full };
            let space = self.store.space(&self.group, slot, layout);
            let needed = match extent {
                Extent::Full => checkpoint_bytes(full, space.unused.saturating_add(space.emptied)),
                Extent::Since(_) => checkpoint_bytes(changed, space.unused),
            };
            // If free space cannot be read, the write is attempted.
            if let Some(free) = free
                && free < needed
            {
                return Err(CheckpointError::NoSpace { free, needed });
            }

            debug_assert!(
                table.newest().is_none_or(|(newest, _)| newest != slot),
                "the newest checkpoint must not be overwritten"
            );
            let sequence = table.next_sequence();
            table.set(slot, Content::Unknown);
            (slot, sequence, layout, extent, table.replaced)
        };

        let writer = match extent {
            Extent::Full => self.store.begin_empty(&self.group, slot, layout)?,
            Extent::Since(_) => self.store.begin(&self.group, slot)?,
        };
        Ok((OpenSlot { writer, slot, sequence, layout, replaced, guard }, extent))
    }

    /// Writes a checkpoint of the current state to the spare slot. Blocks, but locks the state only
    /// for short steps.
    ///
    /// # Errors
    /// See [`CheckpointError::is_deferred`] for which errors are fatal.
    pub fn checkpoint(
        self: &Arc<Self>,
        replica: &Replica,
        log: &LogStore,
        records_max: usize,
        stop: &AtomicBool,
    ) -> Result<Header, CheckpointError> {
        let size = {
            let (machine, mut table) = (replica.machine.read(), self.table());
            table.level = table.level.max(machine.state.feature_level());
            let changed = table.bytes_to_write(table.spare(), &machine.state);
            Size { full: stored_bytes(&machine.state), changed }
        };
        let (slot, extent) = self.open(Some(size))?;
        let made = self.write(slot, extent, replica, log, records_max, stop);
        if made.is_err() {
            replica.machine.write().state.abandon();
        }
        made
    }

    fn write(
        &self,
        mut open: OpenSlot,
        extent: Extent,
        replica: &Replica,
        log: &LogStore,
        records_max: usize,
        stop: &AtomicBool,
    ) -> Result<Header, CheckpointError> {
        let (cut, bytes, time, applied, members) = {
            let mut machine = replica.machine.write();
            let cut = machine.state.freeze(extent)?;
            // Entries applied from here on belong to the next checkpoint.
            replica.checkpoints.reset();
            let Machine { state, applied, membership } = &*machine;
            (cut, stored_bytes(state), state.now(), *applied, membership.clone())
        };
        let membership = membership::encode_stored(&members)?;

        let mut changes: Vec<(RecordKey, Option<Record>)> = Vec::new();
        loop {
            let more = replica.machine.write().state.drain(records_max, &mut changes);
            for (key, record) in changes.drain(..) {
                let (kind, id) = record::stored_key(key);
                match record {
                    Some(record) => open.writer.put(kind, id, &record::encode(&record)?)?,
                    None => open.writer.delete(kind, id)?,
                }
            }
            if stop.load(Ordering::SeqCst) {
                return Err(CheckpointError::Stopped);
            }
            if !more {
                break;
            }
        }

        // A restart rejects a log that ends before a checkpoint made from it, and an entry can be
        // applied before it is synced. Right after a snapshot, the log is still behind the state.
        let received = log.state().last < applied;
        log.sync()?;

        let (sequence, layout) = (open.sequence, open.layout);
        let header = Header {
            applied,
            membership,
            records: cut.records,
            digest: cut.digest,
            sequence,
            received,
        };
        let (period, is_unreadable) = (Some(cut.generation), false);
        open.finish(IntactSlot {
            header: header.clone(),
            time,
            bytes,
            period,
            layout,
            is_unreadable,
            was_bloated: false,
        })?;
        Ok(header)
    }
}

impl OpenSlot {
    /// Durably makes the slot the newest checkpoint, and returns the write guard.
    fn finish(self, whole: IntactSlot) -> Result<SlotWriteGuard, StateError> {
        debug_assert!(
            self.guard.0.table().whole(self.slot).is_none(),
            "a slot being written must not be marked intact"
        );
        self.writer.commit(&whole.header)?;
        let mut table = self.guard.0.table();
        if self.layout == Layout::Shared && table.replaced != self.replaced {
            // The other group has replaced the database, so the written data is gone.
            return Err(StateError::Gone);
        }
        table.set(self.slot, Content::Intact(whole));
        drop(table);
        Ok(self.guard)
    }
}

#[cfg(test)]
mod tests;
