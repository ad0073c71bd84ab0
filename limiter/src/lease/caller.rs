//! Tracks whether the client of a lease is still connected.
//!
//! ```text
//!               disconnect                 grant                 claim_ms passes
//!   attached -------------> detached -------------> unclaimed -----------------> lapsed
//!      |     <-------------    |                        |
//!      |       new request     +-- skipped if           +-- request, read or extend: held
//!      +-- grant: held             claim_ms is 0        +-- release: released
//! ```
//!
//! Each client request has a number (its *call*), and a lease stores the latest. Only the
//! disconnect of that request counts, so a late notice cannot harm a retry at another node. Once a
//! second request arrives for a claimed lease, no disconnect counts, because either client may be
//! using it. A client that stays connected causes no additional log entries.

use crate::caps;
use crate::lease::transitions::Ending;
use crate::model::command::NO_CALL;
use crate::model::outcome::LeaseState;
use crate::state::defect::InvariantViolation;
use crate::state::estimate::late_after_ms;
use crate::state::lease::{Caller, LeaseStage, Presence};
use crate::state::records::EditLease;
use crate::state::{Entry, State};

impl State {
    /// Records a new request for a lease, which keeps a waiter alive and claims a grant.
    pub(crate) fn call_for(
        &mut self,
        entry: &mut Entry,
        seq: u64,
        call: u64,
    ) -> Result<(), InvariantViolation> {
        self.keep_alive(entry.now, seq)?;
        let lease = self.records.lease(seq)?;
        // An overdue lease that the work budget has not reached yet is not revived.
        if lease.is_ended() || lease.is_overdue(entry.now) {
            return Ok(());
        }

        let was_passed_over = lease.caller.presence == Presence::PassedOver;
        let is_there =
            lease.caller.presence == Presence::Attached && lease.caller.claim_until.is_none();
        let caller = if is_there && lease.is_held() && lease.caller.call != call {
            Caller { call: NO_CALL, ..lease.caller }
        } else if is_there && call == NO_CALL {
            // A request without a number never reports its end, so the attached one still counts.
            lease.caller
        } else {
            Caller { call, presence: Presence::Attached, claim_until: None }
        };
        if caller == lease.caller {
            return Ok(());
        }

        self.edit_live(seq, |lease| lease.caller = caller)?;
        if was_passed_over {
            self.step_back(entry, seq)?;
        }
        Ok(())
    }

    /// Stops skipping a waiter, and rejects it if its load has become impossible.
    fn step_back(&mut self, entry: &mut Entry, seq: u64) -> Result<(), InvariantViolation> {
        let EditLease { lease, resource, .. } = self.records.lease_mut(seq)?;
        debug_assert!(lease.is_waiting(), "only a waiting lease has a turn");
        resource.live.queue.step_back(lease.priority, seq);
        match resource.impossible(&lease.load) {
            Some(refusal) => self.end(entry, seq, Ending::refused(LeaseState::Rejected, refusal)),
            None => Ok(()),
        }
    }

    /// Handles the disconnect of the latest request for a lease.
    pub(crate) fn detach_caller(
        &mut self,
        entry: &mut Entry,
        seq: u64,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let claim_ms = self.records.resource(lease.resource)?.spec.queue.claim_ms;
        let caller = lease.caller;

        match &lease.stage {
            LeaseStage::Waiting { .. } if caller.presence == Presence::Attached => {
                self.keep_alive(entry.now, seq)?;
                if claim_ms == 0 {
                    return self.pass_over(seq);
                }
                self.edit_live(seq, |lease| lease.caller.presence = Presence::Detached)
            }
            // The lease was granted, but its client never received it.
            LeaseStage::Held(_) if caller.claim_until.is_none() => {
                let claim_until = Some(entry.now.after_ms(claim_ms));
                self.edit_live(seq, |lease| lease.caller.claim_until = claim_until)?;
                self.end_overdue(entry, seq).map(|_| ())
            }
            LeaseStage::Waiting { .. } | LeaseStage::Held(_) | LeaseStage::Ended(_) => Ok(()),
        }
    }

    /// Skips a detached waiter, in a queue whose `claim_ms` is 0.
    pub(crate) fn pass_over(&mut self, seq: u64) -> Result<(), InvariantViolation> {
        self.edit_live(seq, |lease| lease.caller.presence = Presence::PassedOver)?;
        let EditLease { lease, resource, .. } = self.records.lease_mut(seq)?;
        debug_assert!(lease.is_waiting(), "only a waiting lease has a turn");
        resource.live.queue.step_aside(lease.priority, seq);
        Ok(())
    }

    /// Records proof that a holder has its lease: disconnects no longer count, and it is never
    /// late.
    pub(crate) fn claim_lease(&mut self, seq: u64) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let caller = Caller { call: NO_CALL, presence: Presence::Attached, claim_until: None };
        let may_be_late =
            late_after_ms(self.records.resource(lease.resource)?, lease, self.level()).is_some();
        if !lease.is_held() || (lease.caller == caller && !may_be_late) {
            return Ok(());
        }
        self.edit_live(seq, |lease| {
            lease.caller = caller;
            if may_be_late {
                lease.progress.get_or_insert_default().recharges = caps::RECHARGES_MAX;
            }
        })
    }
}
