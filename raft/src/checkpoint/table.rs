//! In-memory bookkeeping for the two slots.

use ratequeue_codec::ENVELOPE_BYTES;
use ratequeue_limiter::{CheckpointGeneration, Extent, LogTime, State};
use ratequeue_storage::{Header, Layout, Slot, keys};

/// An intact slot and its header.
#[derive(Debug, Clone)]
pub(crate) struct Checkpoint {
    pub slot: Slot,
    pub header: Header,
}

/// The content of a slot.
#[derive(Debug, Clone, Default)]
pub(super) enum Content {
    /// The content must not be relied on.
    #[default]
    Unknown,
    Intact(IntactSlot),
}

/// A durable checkpoint.
#[derive(Debug, Clone)]
pub(crate) struct IntactSlot {
    pub header: Header,
    /// Log time of the checkpointed state.
    pub time: LogTime,
    /// [`stored_bytes`] of the checkpointed state.
    pub bytes: u64,
    /// The period that began at the cut, or `None` if the current state does not descend from it.
    pub period: Option<CheckpointGeneration>,
    pub layout: Layout,
    /// A read has failed. The slot stays listed until it is rewritten, because openraft must always
    /// find a snapshot.
    pub is_unreadable: bool,
    /// Its files were far too large at startup, so it is rewritten even if the state stays unchanged.
    pub was_bloated: bool,
}

impl IntactSlot {
    /// Describes a slot that holds the current state.
    pub fn of(header: Header, state: &State, layout: Layout) -> Self {
        let (bytes, period) = (stored_bytes(state), Some(state.checkpoint_generation()));
        Self {
            header,
            time: state.now(),
            bytes,
            period,
            layout,
            is_unreadable: false,
            was_bloated: false,
        }
    }

    pub fn at(&self, slot: Slot) -> Checkpoint {
        Checkpoint { slot, header: self.header.clone() }
    }
}

/// Returns the size of a state's records in a slot, including keys and envelopes.
pub(super) fn stored_bytes(state: &State) -> u64 {
    let around = u64::try_from(ENVELOPE_BYTES + keys::RECORD_KEY_BYTES).unwrap_or(u64::MAX);
    state.bytes().saturating_add(state.records().saturating_mul(around))
}

/// The known content of both slots.
#[derive(Debug, Default)]
pub(crate) struct SlotTable {
    pub(super) contents: [Content; 2],
    /// Readers per slot.
    pub(super) pins: [u32; 2],
    /// The shared database's replacement count for which this table is valid.
    pub(super) replaced: u64,
    /// The highest feature level that the group's state was seen to have.
    pub(super) level: u32,
    /// The number of checkpoints that have failed a read.
    pub(super) read_errors: u64,
}

pub(super) fn index(slot: Slot) -> usize {
    match slot {
        Slot::Zero => 0,
        Slot::One => 1,
    }
}

impl SlotTable {
    /// Forgets the slots in the shared database, after it was replaced.
    pub(super) fn forget_shared(&mut self) {
        for content in &mut self.contents {
            if matches!(content, Content::Intact(whole) if whole.layout == Layout::Shared) {
                *content = Content::Unknown;
            }
        }
    }

    pub(super) fn whole(&self, slot: Slot) -> Option<&IntactSlot> {
        match self.contents.get(index(slot)) {
            Some(Content::Intact(whole)) => Some(whole),
            Some(Content::Unknown) | None => None,
        }
    }

    pub(super) fn set(&mut self, slot: Slot, content: Content) {
        if let Some(place) = self.contents.get_mut(index(slot)) {
            *place = content;
        }
    }

    pub(super) fn intact_slots(&self) -> impl Iterator<Item = (Slot, &IntactSlot)> {
        Slot::ALL.into_iter().filter_map(|slot| Some((slot, self.whole(slot)?)))
    }

    /// Returns the checkpoint that a restart would load. An unreadable one ranks last, so it is the
    /// next to be overwritten unless the other slot is unknown.
    pub(super) fn newest(&self) -> Option<(Slot, &IntactSlot)> {
        self.intact_slots().max_by_key(|(_, whole)| (!whole.is_unreadable, whole.header.sequence))
    }

    pub(super) fn next_sequence(&self) -> u64 {
        let last = self.intact_slots().map(|(_, whole)| whole.header.sequence).max();
        last.unwrap_or_default().saturating_add(1)
    }

    /// Returns the slot for the next checkpoint.
    pub(super) fn spare(&self) -> Slot {
        self.newest().map_or(Slot::Zero, |(slot, _)| slot.other())
    }

    /// Returns the extent that a checkpoint into this slot needs.
    pub(super) fn plan(&self, slot: Slot) -> Extent {
        let base = self.whole(slot).filter(|whole| !whole.is_unreadable);
        let period = base.and_then(|whole| whole.period);
        period.map_or(Extent::Full, Extent::Since)
    }

    /// Estimates the record bytes that a checkpoint into this slot writes: the changed records, and
    /// at least the growth of the state.
    pub(super) fn bytes_to_write(&self, slot: Slot, state: &State) -> u64 {
        let size = stored_bytes(state);
        let changed = match self.plan(slot) {
            Extent::Full => return size,
            Extent::Since(period) => state.changed_since(period).unwrap_or(u64::MAX),
        };

        let average = size / state.records().max(1);
        changed.saturating_mul(average).min(size).max(self.bytes_grown(slot, state))
    }

    /// Returns how much the state has grown since this slot was written.
    pub(super) fn bytes_grown(&self, slot: Slot, state: &State) -> u64 {
        let whole = self.whole(slot).filter(|whole| whole.period.is_some());
        stored_bytes(state).saturating_sub(whole.map_or(0, |whole| whole.bytes))
    }

    pub(super) fn is_pinned(&self, slot: Slot) -> bool {
        self.pins.get(index(slot)).is_some_and(|pins| *pins > 0)
    }
}
