//! Applies the first report on an expired lease. It matters because the longest requests use the most.
//!
//! The report sets the bill as a release in time would have. The limits of the lease's own resource
//! are only debited, because the provider may have counted the reservation meanwhile.

use crate::caps;
use crate::lease::billing::UsageReport;
use crate::lease::usage::ReportKind;
use crate::model::command::Release;
use crate::model::ids::ResourceId;
use crate::model::lease_id::LeaseId;
use crate::model::level::Level;
use crate::model::outcome::Refusal;
use crate::model::time::LogTime;
use crate::state::bill::Expiry;
use crate::state::lease::{LeaseRecord, LeaseStage};
use crate::state::resource::ResourceRecord;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// Retains the data that an expiring lease needs for a late report, including its instance.
pub(super) fn await_report(
    lease: &mut LeaseRecord,
    resource: &mut ResourceRecord,
    now: LogTime,
    level: Level,
) {
    let amends =
        level.amends_expired_bills() && (lease.bill.is_some() || resource.spec.usage_days > 0);
    if let Some(instance) = resource.instance_mut() {
        instance.keep_until = match amends {
            true => instance.keep_until.max(now.after_us(caps::LATE_REPORT_US)),
            false => now.after_us(caps::REMEMBERED_US_MIN),
        };
    }
    if let (true, LeaseStage::Held(holding)) = (amends, &lease.stage) {
        let expiry = Expiry { granted: holding.granted, posting: None, is_archived: false };
        lease.bill.get_or_insert_default().expiry = Some(Box::new(expiry));
    }
}

impl State {
    pub(crate) fn release_expired(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        release: &Release,
    ) -> Result<(), Refusal> {
        let (Release { lease, feedback, .. }, report) = (release, UsageReport::from(release));
        let record = self.records.lease(lease.number())?;
        if record.is_released_late() || !self.level().counts_all_usage() || !self.is_alive(id) {
            return Ok(());
        }

        self.check_feedback(id, feedback)?;
        // An old response says nothing about the provider's quota now.
        if record.is_archived() || report.is_unused(record) {
            self.note_outcome(lease.number(), feedback.outcome)?;
            self.report_late(entry, *lease, report)?;
        } else {
            self.with_feedback(
                entry,
                *lease,
                feedback,
                ReportKind::Final,
                report.has_usage(),
                |state, entry| state.report_late(entry, *lease, report),
            )?;
        }
        let record = self.records.edit_lease(lease.number())?;
        record.bill.iter_mut().for_each(|bill| bill.close(&mut self.indexes.bills));
        record.progress.insert(Box::default()).is_released = true;
        Ok(())
    }

    fn report_late(
        &mut self,
        entry: &mut Entry,
        lease: LeaseId,
        report: UsageReport<'_>,
    ) -> Result<(), InvariantViolation> {
        let (seq, record) = (lease.number(), self.records.lease(lease.number())?);
        let (totals, spent, amends) =
            (record.reported(), record.spend(), record.expiry().is_some());
        let usage = match (report.used, report.counted) {
            (Some(_), None) => self.debit_usage(entry, lease, report)?,
            (Some(used), Some(_)) => self.complete_usage(seq, used)?,
            (None, _) => None,
        };
        if amends {
            let is_free =
                self.correct_bill(entry, seq, report, usage.as_ref(), ReportKind::Final)?;
            let measure = self.measure(seq, report, usage.as_ref())?;
            let reported = (!is_free).then(|| (usage.or_else(|| totals.clone()), measure));
            self.recount_lease(seq, totals.as_ref(), spent, reported)?;
        } else if !self.correct_bill(entry, seq, report, usage.as_ref(), ReportKind::Running)? {
            self.count_excess(seq, totals, spent, usage)?;
        }
        // This comes last, because it raises the running totals that the bill reads.
        if report.counted.is_some() {
            self.debit_usage(entry, lease, report)?;
        }
        Ok(())
    }
}
