//! Commands sent by the holder of a lease: release and extend. Both can report usage and feedback.

use crate::lease::billing::UsageReport;
use crate::lease::usage::ReportKind;
use crate::model::command::{Basis, Extend, Release};
use crate::model::lease_id::LeaseId;
use crate::model::numbers::TtlMs;
use crate::model::outcome::{LeaseState, Outcome, Refusal, Released, Reply};
use crate::state::lease::LeaseStage;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    pub(crate) fn release(&mut self, entry: &mut Entry, release: &Release) -> Outcome {
        let (Release { lease, feedback, .. }, report) = (release, UsageReport::from(release));
        self.with_lease(entry, *lease, |state, entry, id| {
            let record = state.records.lease(lease.number())?;
            if release.if_waiting {
                require_waiting(&record.stage)?;
            }
            match &record.stage {
                LeaseStage::Waiting { .. } => {
                    Ok(state.release_live(entry, lease.number(), UsageReport::default())?)
                }
                LeaseStage::Held(_) if report.is_unused(record) => {
                    Ok(state.lapse(entry, lease.number())?)
                }
                LeaseStage::Held(_) => {
                    state.check_feedback(id, feedback)?;
                    let end_lease = |state: &mut Self, entry: &mut Entry| {
                        state.release_live(entry, lease.number(), report)
                    };
                    Ok(state.with_feedback(
                        entry,
                        *lease,
                        feedback,
                        ReportKind::Final,
                        report.has_usage(),
                        end_lease,
                    )?)
                }
                LeaseStage::Ended(end) if end.state == LeaseState::Expired => {
                    state.release_expired(entry, id, release)
                }
                LeaseStage::Ended(_) => Ok(()),
            }
        })?;
        if !entry.surplus.is_empty() {
            self.spend_surplus(entry, *lease)?;
        }
        self.release_reply(*lease, release.basis)
    }

    /// The response to a release, which is the same for every retry.
    fn release_reply(&self, id: LeaseId, basis: Basis) -> Outcome {
        let lease = self.records.lease(id.number())?;
        let LeaseStage::Ended(end) = &lease.stage else {
            return Err(InvariantViolation::new("a released lease has not ended").into());
        };
        match end.state {
            LeaseState::Lapsed if !basis.is_unused() => Err(Refusal::LeaseEnded(end.state)),
            state @ (LeaseState::Released | LeaseState::Cancelled | LeaseState::Lapsed) => {
                let corrections = end.corrections.as_deref().cloned().unwrap_or_default();
                let (refunded, debited) = (corrections.refunded, corrections.debited);
                let spend =
                    lease.spend().map(|spend| if state == LeaseState::Lapsed { 0 } else { spend });
                let unpriced = lease.bill.as_ref().and_then(|bill| bill.unpriced.clone());
                let estimated_spend = lease.bill.as_ref().map_or(0, |bill| bill.estimated_spend);
                let released =
                    Released { id, state, refunded, debited, spend, unpriced, estimated_spend };
                Ok(Reply::Released(released))
            }
            LeaseState::Expired => Err(Refusal::LeaseExpired),
            state @ (LeaseState::TimedOut
            | LeaseState::Rejected
            | LeaseState::Waiting
            | LeaseState::Held) => Err(Refusal::LeaseEnded(state)),
        }
    }

    pub(crate) fn extend(&mut self, entry: &mut Entry, extend: &Extend) -> Outcome {
        let Extend { lease, ttl_ms, used, feedback } = extend;
        let seq = lease.number();
        self.with_lease(entry, *lease, |state, entry, id| {
            require_held(&state.records.lease(seq)?.stage)?;
            state.check_feedback(id, feedback)?;
            if let Some(used) = used {
                state.check_running_total(seq, used)?;
            }

            state.abort_deferral(entry, seq)?;
            state.claim_lease(seq)?;
            if !extend.keeps_deadline() {
                let ttl_ms = state.records.resource(id)?.spec.lease.ttl_ms(ttl_ms.map(TtlMs::get));
                state.set_deadline(entry.now, seq, entry.now.after_ms(ttl_ms))?;
            }
            let charge = |state: &mut Self, entry: &mut Entry| {
                let Some(used) = used else { return Ok(()) };
                let report = UsageReport { used: Some(used), ..UsageReport::default() };
                let usage = state.debit_usage(entry, *lease, report)?;
                state
                    .correct_bill(entry, seq, report, usage.as_ref(), ReportKind::Running)
                    .map(drop)
            };
            Ok(state.with_feedback(
                entry,
                *lease,
                feedback,
                ReportKind::Running,
                used.is_some(),
                charge,
            )?)
        })?;
        self.lease_reply(seq, entry.now).map(Reply::Extended)
    }
}

fn require_held(stage: &LeaseStage) -> Result<(), Refusal> {
    match stage {
        LeaseStage::Held(_) => Ok(()),
        LeaseStage::Waiting { .. } => Err(Refusal::LeaseNotHeld(LeaseState::Waiting)),
        LeaseStage::Ended(end) if end.state == LeaseState::Expired => Err(Refusal::LeaseExpired),
        LeaseStage::Ended(end) => Err(Refusal::LeaseNotHeld(end.state)),
    }
}

/// A cancelled lease passes, so that a retry gets the first response.
fn require_waiting(stage: &LeaseStage) -> Result<(), Refusal> {
    match stage {
        LeaseStage::Waiting { .. } => Ok(()),
        LeaseStage::Held(_) => Err(Refusal::LeaseNotWaiting(LeaseState::Held)),
        LeaseStage::Ended(end) if end.state == LeaseState::Cancelled => Ok(()),
        LeaseStage::Ended(end) => Err(Refusal::LeaseNotWaiting(end.state)),
    }
}
