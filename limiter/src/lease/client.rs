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
use crate::model::command::NO_CALL;
use crate::model::ids::LeaseSeq;
use crate::state::lease::{Client, LeaseStage, Presence};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Records a new request for a lease, which keeps a waiter alive and claims a grant.
    pub(crate) fn attach(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        call: u64,
    ) -> Result<(), InvariantViolation> {
        self.keep_alive(entry.now, seq)?;
        let lease = self.records.lease(seq)?;
        // An overdue lease that the work allowance has not reached yet is not revived.
        if lease.is_ended() || lease.is_overdue(entry.now) {
            return Ok(());
        }

        let was_skipped = lease.client.presence == Presence::Skipped;
        let is_attached =
            lease.client.presence == Presence::Attached && lease.client.claim_until.is_none();
        let may_be_in_use = lease.is_held() && !lease.is_undelivered();
        let client = if is_attached && may_be_in_use && lease.client.call != call {
            Client { call: NO_CALL, ..lease.client }
        } else if is_attached && call == NO_CALL {
            // A request without a number never reports its end, so the attached one still counts.
            lease.client
        } else {
            Client { call, presence: Presence::Attached, claim_until: None }
        };
        if client == lease.client {
            return Ok(());
        }

        self.edit_live(seq, |lease| lease.client = client)?;
        if was_skipped {
            self.unskip(entry, seq)?;
        }
        Ok(())
    }

    /// Stops skipping a waiter, and rejects it if its load has become impossible.
    fn unskip(&mut self, entry: &mut Entry, seq: LeaseSeq) -> Result<(), InvariantViolation> {
        self.set_skipped(seq, false)?;
        for id in self.records.lease(seq)?.places() {
            self.catch_up(entry, id)?;
            self.reject_if_impossible(entry, seq, id)?;
        }
        Ok(())
    }

    /// Handles the disconnect of the latest request for a lease.
    pub(crate) fn detach_client(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let claim_ms = self.records.resource(lease.resource)?.spec.queue.claim_ms;
        let client = lease.client;

        match &lease.stage {
            LeaseStage::Waiting { .. } if client.presence == Presence::Attached => {
                self.keep_alive(entry.now, seq)?;
                if claim_ms == 0 {
                    return self.skip_waiter(seq);
                }
                // Another queue of a pool may skip detached waiters.
                self.records
                    .lease(seq)?
                    .others()
                    .to_vec()
                    .into_iter()
                    .for_each(|id| self.touch(id));
                self.edit_live(seq, |lease| lease.client.presence = Presence::Detached)
            }
            // The lease was granted, but its client never received it.
            LeaseStage::Held(_) if client.claim_until.is_none() => {
                let claim_until = Some(entry.now.after_ms(claim_ms));
                self.edit_live(seq, |lease| lease.client.claim_until = claim_until)?;
                self.end_overdue(entry, seq).map(|_| ())
            }
            LeaseStage::Waiting { .. } | LeaseStage::Held(_) | LeaseStage::Ended(_) => Ok(()),
        }
    }

    /// Skips a detached waiter, in a queue whose `claim_ms` is 0.
    pub(crate) fn skip_waiter(&mut self, seq: LeaseSeq) -> Result<(), InvariantViolation> {
        self.edit_live(seq, |lease| lease.client.presence = Presence::Skipped)?;
        self.set_skipped(seq, true)
    }

    /// Records proof that a holder has its lease: disconnects no longer count, and it is never
    /// late.
    pub(crate) fn claim_lease(&mut self, seq: LeaseSeq) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let client = Client { call: NO_CALL, presence: Presence::Attached, claim_until: None };
        let may_be_late =
            self.level().recharges_late_grants() && lease.recharges() < caps::RECHARGES_MAX;
        if !lease.is_held() || (lease.client == client && !may_be_late) {
            return Ok(());
        }
        self.edit_live(seq, |lease| {
            lease.client = client;
            if may_be_late {
                lease.progress.get_or_insert_default().recharges = caps::RECHARGES_MAX;
            }
        })
    }
}
