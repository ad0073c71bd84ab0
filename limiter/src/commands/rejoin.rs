//! Prepares a region's backup to rejoin a cluster that has kept running.
//!
//! The old region went on after the backup, and reported its charges to the global budgets. Whatever
//! the restored region did with the same requests would count a second time:
//!
//! | In the backup | The old region may have | So the restore |
//! |---|---|---|
//! | A copy with an unreported amount | Reported it | Drops all copies. New ones start from the global budgets |
//! | A lease that has charged a copy | Corrected that charge | Keeps the lease. Its bill names the dropped copy by id, and so corrects nothing |
//! | A waiter | Granted and charged it | Cancels it |

use crate::lease::transitions::Ending;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::outcome::LeaseState;
use crate::state::store::records::RecordKey;
use crate::state::violation::{Inconsistent, InvariantViolation};
use crate::state::{Entry, State};

impl State {
    /// Cancels all waiters, drops all copies, and [begins an epoch](State::begin_epoch) at `first`.
    /// O(n).
    ///
    /// # Errors
    /// The state is inconsistent.
    pub fn prepare_to_rejoin(&mut self, first: u64) -> Result<(), Inconsistent> {
        self.begin_epoch(first);
        let mut entry = Entry::new(first, self.now());
        let edited = self.drop_copies().and_then(|()| self.cancel_waiters(&mut entry));
        let violation = edited.err().map(|InvariantViolation(what)| what.to_owned());
        violation.or(entry.violations.pop()).map_or(Ok(()), |what| Err(Inconsistent(what)))
    }

    fn cancel_waiters(&mut self, entry: &mut Entry) -> Result<(), InvariantViolation> {
        let waiting = self.records.leases.iter().filter(|(_, lease)| lease.is_waiting());
        for seq in waiting.map(|(seq, _)| seq).collect::<Vec<LeaseSeq>>() {
            self.touch(self.records.lease(seq)?.resource);
            self.end(entry, seq, Ending::of(LeaseState::Cancelled))?;
            entry.events.clear();
        }
        // Advancing any earlier would grant the waiter behind a cancelled one.
        self.advance_touched(entry, usize::MAX);
        Ok(())
    }

    fn drop_copies(&mut self) -> Result<(), InvariantViolation> {
        for id in self.indexes.copies.names.values().copied().collect::<Vec<ResourceId>>() {
            self.indexes.remove_resource(id, self.records.resource(id)?);
            self.remove_resource(id);
        }
        self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).reports.opened = None;
        Ok(())
    }
}
