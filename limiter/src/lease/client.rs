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
//! using it.
//!
//! A waiter also counts as attached between two polls, and after its node has crashed. If the charge
//! of a grant from the queue would outlast its TTL, the grant is therefore unclaimed too, until its
//! deadline. A node claims it before it responds, so a delivered grant never lapses.

use crate::caps;
use crate::model::command::NO_CALL;
use crate::model::ids::LeaseSeq;
use crate::model::outcome::{LeaseView, Refusal};
use crate::model::spec::ResourceSpec;
use crate::model::time::LogTime;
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

    /// The lease as its client is about to receive it. That claims a grant of the same command.
    pub(crate) fn deliver(&mut self, seq: LeaseSeq, now: LogTime) -> Result<LeaseView, Refusal> {
        let lease = self.records.leases.get(seq).ok_or(Refusal::LeaseNotFound)?;
        let is_due = lease.awaits_poll() && !lease.is_deferred() && !lease.is_overdue(now);
        if !(is_due && self.level().claims_queued_grants()) {
            return self.client_view(seq, lease, now).ok_or(Refusal::LeaseNotFound);
        }
        self.edit_live(seq, |lease| lease.client.claim_until = None)?;
        self.lease_reply(seq, now)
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
            LeaseStage::Held(_)
                if client.claim_until.is_none()
                    || (lease.awaits_poll() && self.level().claims_queued_grants()) =>
            {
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
        let is_first = self.level().marks_estimates() && !lease.is_extended();
        if !lease.is_held() || (lease.client == client && !may_be_late && !is_first) {
            return Ok(());
        }
        self.edit_live(seq, |lease| {
            lease.client = client;
            if may_be_late {
                lease.progress.get_or_insert_default().recharges = caps::RECHARGES_MAX;
            }
            if is_first {
                lease.progress.get_or_insert_default().is_extended = true;
            }
        })
    }
}

impl ResourceSpec {
    /// Returns true if a lease has a bill, or counts in usage rows.
    pub(crate) fn keeps_accounts(&self) -> bool {
        self.is_billed() || self.usage_days > 0
    }

    /// Returns true if a lease that expires after this TTL leaves a charge behind.
    pub(crate) fn charges_outlast(&self, ttl_ms: u64) -> bool {
        self.keeps_accounts() || self.limits.values().any(|it| it.rule.window_ms() > Some(ttl_ms))
    }
}
