//! Releases a lease, for its holder or for a client that has left.

use crate::lease::billing::UsageReport;
use crate::lease::transitions::Ending;
use crate::lease::usage::ReportKind;
use crate::model::ids::LeaseSeq;
use crate::model::outcome::{LeaseState, Refusal};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Ends a waiting or held lease, and corrects its charges to the actual usage.
    pub(crate) fn release_live(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        report: UsageReport<'_>,
    ) -> Result<(), InvariantViolation> {
        entry.advance_on_exit = true;
        let lease = self.records.lease(seq)?;
        let ending = if lease.is_held() {
            let has_bill = lease.bill.is_some() || report.details().spend.is_some();
            if lease.is_deferred() {
                self.abort_deferral(entry, seq)?;
            }
            let mut ending = Ending::of(LeaseState::Released);
            if report.counted.or(report.used).is_some() {
                (ending.corrections, ending.used) =
                    self.true_up(entry, seq, report, ReportKind::Final)?;
                // An empty report confirms the running totals.
                ending.is_turn_corrected =
                    ending.used.is_some() || self.records.lease(seq)?.reported().is_some();
            }
            if report.counted.is_some() {
                ending.used = report.used.map_or(Ok(None), |it| self.complete_usage(seq, it))?;
            }
            ending.is_waived = has_bill
                && self.correct_bill(
                    entry,
                    seq,
                    report,
                    ending.used.as_ref(),
                    ReportKind::Final,
                )?;
            ending.measure = self.measure(seq, report, ending.used.as_ref())?;
            ending
        } else if self.level().rejects_left_over()
            && !lease.places().into_iter().any(|id| self.is_alive(id))
        {
            Ending::refused(LeaseState::Rejected, Refusal::ResourceDeleted)
        } else {
            Ending::of(LeaseState::Cancelled)
        };
        self.end(entry, seq, ending)
    }

    /// Ends a live lease that no client has received and none will ask for.
    pub(crate) fn abandon_lease(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        if self.records.lease(seq)?.is_held() && self.level().refunds_undelivered() {
            self.lapse(entry, seq)
        } else {
            self.release_live(entry, seq, UsageReport::default())
        }
    }
}
