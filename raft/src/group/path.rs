//! Allows each grant the round trips of its path before it counts as late.
//!
//! | The request is on | Granted by its own entry | Granted earlier, as from the queue |
//! |---|--:|--:|
//! | The leader | 1: the commit | 2: also the confirmation or the claim |
//! | Another node | 2: also the forwarding | 4: also the notice of the commit, and the forwarding |
//!
//! The group of one region has a round trip of zero, so its margins are those of the limiter.

use std::time::Duration;

use crate::error::SubmitError;
use crate::group::forward::LeaseRead;
use crate::group::handle::Group;
use crate::propose::proposal::Applied;
use crate::time_left;

/// The way on which a request reached the leader.
#[derive(Debug, Clone, Copy)]
pub(super) enum Path {
    Local,
    Forwarded,
}

impl Path {
    fn round_trips(self, is_new_grant: bool) -> u32 {
        match (self, is_new_grant) {
            (Self::Local, true) => 1,
            (Self::Local, false) | (Self::Forwarded, true) => 2,
            (Self::Forwarded, false) => 4,
        }
    }
}

impl Group {
    /// Returns the margin of a grant on the longest path, or `None` if the group's nodes are in one
    /// region.
    #[must_use]
    pub fn distance_margin_ms(&self) -> Option<u64> {
        let timing = self.timing();
        (timing.round_trip > Duration::ZERO)
            .then(|| timing.late_after_ms(Path::Forwarded.round_trips(false)))
    }

    pub(super) fn allow_for_command(&self, result: &mut Result<Applied, SubmitError>, path: Path) {
        let Ok(applied) = result else { return };
        let index = applied.index;
        if let Some(grant) = time_left::grant_of(applied) {
            let round_trips = path.round_trips(grant.log_index == index);
            time_left::allow_for(grant, self.timing(), round_trips);
        }
    }

    pub(super) fn allow_for_read(&self, read: &mut LeaseRead, path: Path) {
        if let Some(grant) = read.view.as_mut().and_then(time_left::grant) {
            time_left::allow_for(grant, self.timing(), path.round_trips(false));
        }
    }
}
