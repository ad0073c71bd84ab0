//! Chooses between the shared database and a separate one for a slot's next write.
//!
//! Below [`caps::LEVEL_SEPARATE_SLOTS`], the directory's format still admits versions that read only
//! the shared database, and they would take a moved slot for a lost one. From that level on, each slot
//! moves to a separate database with its next checkpoint.

use ratequeue_storage::{Layout, Slot, SpaceLimit};

use super::Slots;
use crate::caps;
use crate::checkpoint::table::SlotTable;

/// Returns the layout for the checkpoints of a group at this feature level.
pub(crate) fn of_level(level: u32) -> Layout {
    if level >= caps::LEVEL_SEPARATE_SLOTS { Layout::Separate } else { Layout::Shared }
}

impl Slots {
    /// Returns the layout for writing a state of `bytes` to a slot, with `free` bytes on the disk.
    pub(super) fn layout_for(
        &self,
        table: &SlotTable,
        slot: Slot,
        bytes: u64,
        free: Option<u64>,
    ) -> Layout {
        // A node that has lost its state does not know its level, but its directory shows it.
        if of_level(table.level) == Layout::Shared && !self.store.has_separate(&self.group) {
            return Layout::Shared;
        }

        // A move needs space for another copy. Without it the slot stays where it is, because
        // checkpoints must continue for the log to be purged.
        let space = self.store.space(&self.group, slot, Layout::Separate);
        let limit = SpaceLimit::for_checkpoints(bytes, 0);
        let is_full = |free: u64| {
            limit.is_full(free.saturating_add(space.unused).saturating_add(space.emptied), false)
        };
        if self.store.needs_migration(&self.group, slot) && free.is_some_and(is_full) {
            return Layout::Shared;
        }
        Layout::Separate
    }
}
