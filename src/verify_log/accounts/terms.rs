//! Follows the terms of each acquire to its lease, whose view does not show them.

use std::collections::HashMap;

use ratequeue_limiter::{
    Acquire, BillTerms, Call, Command, EventKind, LEVEL_EDITS, LaneName, LeaseId, Reply, State,
};
use ratequeue_raft::Replayed;

/// The terms of the leases that wait, or that the present entry concerns.
#[derive(Debug, Default)]
pub struct Terms {
    by_lease: HashMap<LeaseId, BillTerms>,
    /// The number of leases at which those that no longer wait are dropped.
    prune_at: usize,
}

impl Terms {
    /// Records the terms of the leases that an entry has created. A retry cannot change them.
    pub fn begin(&mut self, replayed: &Replayed, level_before: u32, state: &State) {
        let mut attempts = HashMap::new();
        for (command, outcome) in replayed.commands.iter().zip(&replayed.applied.outcomes) {
            if let Command::Acquire(acquire) | Command::Call(Call { acquire, .. }) = command
                && let Ok(Reply::Acquired(lease)) = outcome
            {
                attempts.entry(lease.id).or_insert(acquire);
            }
        }
        let is_raised = level_before < LEVEL_EDITS && state.feature_level() >= LEVEL_EDITS;
        for event in replayed.applied.events.iter().filter(|_| !is_raised) {
            if let EventKind::Queued { lease, .. } | EventKind::Granted { lease, waited_us: 0, .. } =
                event.kind
                && let Some(acquire) = attempts.get(&lease)
            {
                self.by_lease.entry(lease).or_insert_with(|| of(acquire, level_before));
            }
        }
    }

    /// The terms of a lease; `None` if they are unknown, as for a waiter of the checkpoint.
    pub fn get(&self, lease: LeaseId, state: &State) -> Option<BillTerms> {
        let known = self.by_lease.get(&lease).cloned();
        known.or_else(|| (state.feature_level() < LEVEL_EDITS).then(BillTerms::default))
    }

    pub fn finish(&mut self, state: &State) {
        if self.by_lease.len() > self.prune_at {
            self.by_lease.retain(|lease, _| state.is_waiting(*lease));
            self.prune_at = 2 * self.by_lease.len();
        }
    }
}

/// The terms of an acquire at a feature level.
pub fn of(acquire: &Acquire, level: u32) -> BillTerms {
    let mut terms = acquire.terms.as_deref().cloned().unwrap_or_default();
    terms.names_default_lane |= level >= LEVEL_EDITS && acquire.lane == Some(LaneName::DEFAULT);
    terms
}
