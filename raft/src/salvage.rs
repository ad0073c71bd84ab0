//! Rebuilds as much of a group's state as a stopped node's corrupt data allows.

use std::path::Path;

use openraft::EntryPayload;
use ratequeue_limiter::{LEVEL_MAX, State};
use ratequeue_storage::{GroupName, LogId, Slot, StateStore};

use crate::backup::GroupBackup;
use crate::error::{OpenError, Outdated};
use crate::format::record::StateSink;
use crate::format::types::RaftMembership;
use crate::format::{batch, entry, membership};

impl GroupBackup {
    /// Applies the readable entries to the newest readable checkpoint, up to the first one that is
    /// missing. Returns the state with its last entry, or `None` if nothing is usable. Blocks.
    ///
    /// # Errors
    /// If a log file cannot be read, or the state needs a newer version.
    pub fn salvaged(
        log_dir: &Path,
        store: &StateStore,
        group: GroupName,
    ) -> Result<Option<(Self, LogId)>, OpenError> {
        let checkpoints = Slot::ALL.into_iter().filter_map(|slot| {
            let mut sink = StateSink::default();
            let header = store.read_slot(&group, slot, &mut sink).ok()?;
            let (_, membership) = membership::decode(&header.membership).ok()?;
            Some((header.applied, sink.finish().ok()?, membership))
        });
        let newest = checkpoints.max_by_key(|(applied, ..)| *applied);
        let (mut last, mut state, mut membership) =
            newest.unwrap_or_else(|| (None, State::new(), RaftMembership::default()));

        let entries = ratequeue_storage::salvage(log_dir, last).map_err(|error| OpenError::Io {
            group: group.to_string(),
            detail: error.to_string(),
        })?;
        for stored in entries {
            let id = stored.id;
            let Ok(entry) = entry::to_raft(stored) else { break };
            match entry.payload {
                EntryPayload::Normal(data) => {
                    let Ok(batch) = batch::decode(&data.bytes) else { break };
                    state.apply(id.index, batch.stamp, batch.commands);
                }
                EntryPayload::Membership(changed) => membership = changed,
                EntryPayload::Blank => {}
            }
            last = Some(id);
        }
        Outdated::check(state.feature_level(), LEVEL_MAX)
            .map_err(|error| OpenError::of_level(&group, error))?;
        Ok(last.map(|last| (Self { group, state, index: last.index, membership }, last)))
    }
}
