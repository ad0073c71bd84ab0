//! Cancels an acquire by its request id, for a client that has not learned the outcome.
//!
//! The original may still be on its way. A *marker* then takes the place of its lease: a retained
//! change with the body of the acquire, which is evicted like any other.

use crate::caps;
use crate::lease::access::Legacy;
use crate::lease::billing::UsageReport;
use crate::model::command::{NO_CALL, Withdraw};
use crate::model::ids::LeaseSeq;
use crate::model::outcome::{LeaseState, Outcome, Refusal, Reply};
use crate::state::lease::LeaseStage;
use crate::state::store::indexes::Retained;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

const CANCELLED: Refusal = Refusal::LeaseEnded(LeaseState::Cancelled);

impl State {
    /// Returns true if a [`Withdraw`] can leave a marker.
    #[must_use]
    pub fn has_marker_space(&self) -> bool {
        self.records.remembered.len() < caps::MARKERS_MAX
    }

    pub(super) fn withdraw_acquire(&mut self, entry: &mut Entry, withdraw: Withdraw) -> Outcome {
        let Withdraw { mut acquire, is_shared } = withdraw;
        let body = acquire.normalize(self.level());
        Err(match self.find_retry(entry, &acquire.request)? {
            Some(Retained::Lease(seq)) if is_shared => {
                return self.retry_acquire(entry, seq, body, NO_CALL);
            }
            Some(Retained::Lease(seq)) if self.records.lease(seq)?.body == body => {
                Refusal::LeaseEnded(self.end_withdrawn(entry, seq)?)
            }
            Some(Retained::Lease(_)) => Refusal::IdempotencyConflict,
            Some(Retained::Change(id)) => self.refuse_reused(id, body),
            None => {
                if !is_shared && self.has_marker_space() {
                    self.remember(entry, acquire.request, body, Reply::Noted);
                }
                CANCELLED
            }
        })
    }

    /// Returns the refusal of an acquire whose request id names a marker or a change.
    pub(super) fn refuse_reused(&self, id: u64, body: u64) -> Refusal {
        let is_marker = self.records.remembered.get(id).is_some_and(|it| it.body == body);
        if is_marker { CANCELLED } else { Refusal::IdempotencyConflict }
    }

    /// Ends a lease unless it has ended, and returns its final state.
    fn end_withdrawn(&mut self, entry: &mut Entry, seq: LeaseSeq) -> Result<LeaseState, Refusal> {
        let resource = self.records.lease(seq)?.resource;
        self.with_resource(entry, resource, Legacy::Advances, |state, entry| {
            state.end_overdue(entry, seq)?;
            let lease = state.records.lease(seq)?;
            if lease.is_ended() {
                return Ok(());
            }
            entry.advance_on_exit = true;
            if lease.is_extended() {
                Ok(state.release_live(entry, seq, UsageReport::default())?)
            } else {
                Ok(state.abandon_lease(entry, seq)?)
            }
        })?;
        let LeaseStage::Ended(end) = &self.records.lease(seq)?.stage else {
            return Err(InvariantViolation::new("a withdrawn lease has not ended").into());
        };
        Ok(end.state)
    }
}
