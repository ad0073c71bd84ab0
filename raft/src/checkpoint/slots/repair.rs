//! Notices slots that cannot be read, and decides when the state in memory must be written again.
//!
//! Once the log is purged, a node with one usable checkpoint is one fault away from losing its state.
//! It therefore restores the second one at once, even if nothing has changed.

use std::iter;
use std::sync::atomic::Ordering;

use ratequeue_storage::{Layout, LogStore, Record, RecordKey, Slot, SlotError};

use super::Slots;
use crate::caps;
use crate::checkpoint::table::{Checkpoint, Content, index, stored_bytes};
use crate::replica::Replica;
use crate::sync::AtomicBool;

impl Slots {
    /// Returns true if a slot is unreadable, is missing although the log is purged, was bloated at
    /// startup, or can move to a separate database now.
    pub fn needs_rewrite(&self, replica: &Replica, log: &LogStore) -> bool {
        if self.writing.load(Ordering::SeqCst) {
            return false;
        }
        let (level, bytes) = {
            let state = &replica.machine.read().state;
            (state.feature_level(), stored_bytes(state))
        };
        let (free, is_purged) = (self.store.free_bytes().ok(), log.state().purged.is_some());

        let mut table = self.table();
        table.level = table.level.max(level);
        let is_lost = table.replaced > 0 && table.newest().is_none();
        is_lost
            || Slot::ALL.into_iter().any(|slot| {
                let can_move = self.store.needs_migration(&self.group, slot)
                    && self.layout_for(&table, slot, bytes, free) == Layout::Separate;
                can_move
                    || table
                        .whole(slot)
                        .map_or(is_purged, |whole| whole.is_unreadable || whole.was_bloated)
            })
    }

    /// Returns the number of checkpoints that have failed a read.
    pub fn read_errors(&self) -> u64 {
        self.table().read_errors
    }

    /// Reads the older checkpoint, of which a start sees only the header. Blocks.
    pub fn verify_older(&self, stop: &AtomicBool) {
        let older = {
            let table = self.table();
            table.whole(table.spare()).map(|whole| whole.at(table.spare()))
        };
        // A pin would reject the leader's snapshot. If one overwrites the slot, the error is ignored.
        if let Some(older) = older {
            self.pages(&older).take_while(|_| !stop.load(Ordering::SeqCst)).for_each(drop);
        }
    }

    /// Reads the records of a checkpoint that follow `after`, and reports a failure. Blocks.
    pub fn page(
        &self,
        checkpoint: &Checkpoint,
        after: Option<RecordKey>,
    ) -> Result<Vec<Record>, SlotError> {
        let records_max = caps::SNAPSHOT_CHUNK_RECORDS_MAX;
        let page = self.store.page(&self.group, checkpoint.slot, after, records_max);
        page.inspect_err(|error| self.report(checkpoint, error))
    }

    /// Reads all records of a checkpoint, and ends with a reported error if one is corrupt or their
    /// number is wrong. Each step blocks.
    pub fn pages(
        &self,
        checkpoint: &Checkpoint,
    ) -> impl Iterator<Item = Result<Vec<Record>, SlotError>> {
        let expected = checkpoint.header.records;
        let mut position = Some((None, 0_u64));
        iter::from_fn(move || {
            let (after, read) = position.take()?;
            let page = match self.page(checkpoint, after) {
                Ok(page) => page,
                Err(error) => return Some(Err(error)),
            };
            let read = read.saturating_add(u64::try_from(page.len()).unwrap_or(u64::MAX));
            match page.last() {
                None if read == expected => None,
                Some(last) if read <= expected => {
                    position = Some((Some((last.kind, last.id)), read));
                    Some(Ok(page))
                }
                None | Some(_) => {
                    let error = SlotError::Sled(format!("found {read} records of {expected}"));
                    self.report(checkpoint, &error);
                    Some(Err(error))
                }
            }
        })
    }

    /// Marks a checkpoint as unreadable, unless it has been overwritten.
    fn report(&self, Checkpoint { slot, header }: &Checkpoint, error: &SlotError) {
        let mut table = self.table();
        let Some(Content::Intact(whole)) = table.contents.get_mut(index(*slot)) else { return };
        if whole.header == *header && !whole.is_unreadable {
            whole.is_unreadable = true;
            table.read_errors = table.read_errors.saturating_add(1);
            tracing::error!(
                group = %self.group, %slot, sequence = header.sequence, reason = %error,
                "the checkpoint is damaged: rewriting it from memory"
            );
        }
    }
}
