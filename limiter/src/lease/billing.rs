//! Corrects the spend of a lease, and its charges to budgets, to the usage that its holder reports.

use crate::caps;
use crate::lease::usage::ReportKind;
use crate::limit::gate::Origin;
use crate::limit::{Counter, Limit};
use crate::model::billing::BillDetails;
use crate::model::command::{Basis, Release};
use crate::model::event::{BudgetEvent, Corrections, UsageChange};
use crate::model::feedback::WorkOutcome;
use crate::model::ids::LeaseSeq;
use crate::model::level::Level;
use crate::model::load::{Load, find_dimension};
use crate::model::name::ResourceName;
use crate::model::pricing::base_of;
use crate::model::spec::TrueUp;
use crate::state::admission::budget::Amounts;
use crate::state::bill::{Bill, BudgetCharge};
use crate::state::lease::{LeaseRecord, LeaseStage};
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

/// The usage in a release or an extend, as the holder sent it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UsageReport<'a> {
    pub used: Option<&'a Load>,
    pub billed: Option<&'a Load>,
    /// Replaces `used` for the limits of the lease's own resource.
    pub counted: Option<&'a Load>,
    /// The longest window to which `counted` applies.
    pub counted_window_ms: Option<u64>,
    pub basis: Basis,
    pub details: Option<&'a BillDetails>,
    /// True if the holder says that the work has failed.
    pub has_failed: bool,
}

impl<'a> UsageReport<'a> {
    /// Returns true if the work of a lease never started. An extend proves that it did, unless the
    /// sender made it and reported no usage.
    pub fn is_unused(self, lease: &LeaseRecord) -> bool {
        match self.basis {
            Basis::Unused => !lease.is_extended(),
            Basis::UnusedExtended => !lease.has_totals(),
            Basis::Unstated | Basis::Measured | Basis::Estimated => false,
        }
    }

    pub fn has_usage(self) -> bool {
        self.used.or(self.billed).or(self.counted).is_some()
    }

    pub fn details(self) -> &'a BillDetails {
        self.details.unwrap_or(BillDetails::NONE)
    }
}

impl<'a> From<&'a Release> for UsageReport<'a> {
    fn from(release: &'a Release) -> Self {
        let Release { used, billed, counted, counted_window_ms, basis, details, .. } = release;
        Self {
            used: used.as_ref(),
            billed: billed.as_ref(),
            counted: counted.as_ref(),
            counted_window_ms: *counted_window_ms,
            basis: *basis,
            details: details.as_deref(),
            has_failed: release.feedback.outcome == Some(WorkOutcome::Failed),
        }
    }
}

/// A correction of all charges to budgets.
#[derive(Debug, Clone, Copy)]
enum Adjustment<'a> {
    /// To the actual usage, as far as `true_up` allows.
    To(Amounts<'a>, ReportKind),
    /// No work was done.
    Undo,
}

impl State {
    /// Records whether the provider has throttled a held or expired lease.
    pub(crate) fn note_outcome(
        &mut self,
        seq: LeaseSeq,
        outcome: Option<WorkOutcome>,
    ) -> Result<(), InvariantViolation> {
        let Some(outcome @ (WorkOutcome::Ok | WorkOutcome::Throttled)) = outcome else {
            return Ok(());
        };
        let (lease, is_throttled) = (self.records.lease(seq)?, outcome == WorkOutcome::Throttled);
        if lease.bill.is_some()
            || (is_throttled
                && lease.is_held()
                && self.records.resource(lease.resource)?.spec.usage_days > 0)
        {
            self.records.edit_lease(seq)?.bill.get_or_insert_default().is_throttled = is_throttled;
        }
        Ok(())
    }

    /// Applies a report to the bill of a lease. `usage` is its `used`, completed by the load and
    /// the running totals. Returns true if the lease costs nothing, because it was throttled or unused.
    pub(crate) fn correct_bill(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        report: UsageReport<'_>,
        usage: Option<&Load>,
        kind: ReportKind,
    ) -> Result<bool, InvariantViolation> {
        let level = self.level();
        let lease = self.records.edit_lease(seq)?;
        let is_waived = is_waived(lease, report, level) || report.is_unused(lease);
        let is_extend = kind == ReportKind::Running && lease.is_held();
        let BillDetails { spend, paid, .. } = report.details();
        // A lease that has expired without a bill is in no row, and its retained size is fixed.
        if spend.is_some() && lease.is_held() {
            lease.bill.get_or_insert_default();
        }
        let Some(bill) = &mut lease.bill else { return Ok(false) };
        bill.is_paid |= paid.is_some();
        if let (true, Some(progress)) = (is_extend, &lease.progress) {
            let totals = [
                Load::Scalar(progress.usage.scalar),
                Load::Map(progress.usage.dimensions.clone().into()),
            ];
            let spends = totals.iter().filter_map(|it| bill.prices.spend_of_report(it, level).ok());
            bill.floor = spends.fold(bill.floor, u64::max);
        }
        if !is_waived {
            match spend {
                Some(_) => (bill.spend, bill.unpriced) = (*spend, None),
                None => bill.reprice(report.billed.or(usage), kind, level),
            }
            let amounts = Amounts { load: usage, spend: bill.spend };
            let paid = paid.as_deref().unwrap_or_default();
            self.adjust_budgets(entry, seq, Adjustment::To(amounts, kind), paid)?;
        } else if kind == ReportKind::Final {
            (bill.spend, bill.unpriced) = (bill.spend.and(Some(0)), None);
            self.refund_budgets(entry, seq)?;
        }
        Ok(is_waived)
    }

    /// Refunds all charges of a lease to its budgets, whatever their `true_up`.
    pub(crate) fn refund_budgets(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
    ) -> Result<(), InvariantViolation> {
        self.adjust_budgets(entry, seq, Adjustment::Undo, &[])
    }

    /// Corrects the charges to all budgets. Those that another lease has `paid` are refunded.
    fn adjust_budgets(
        &mut self,
        entry: &mut Entry,
        seq: LeaseSeq,
        adjustment: Adjustment<'_>,
        paid: &[ResourceName],
    ) -> Result<(), InvariantViolation> {
        let level = self.level();
        let record = self.records.edit_lease(seq)?;
        let Some(mut bill) = record.bill.take() else { return Ok(()) };
        // A recharge moves only the charges to the resource.
        let at = match (&record.stage, &bill.expiry) {
            (LeaseStage::Held(holding), _) => holding.granted,
            (_, expiry) => expiry.as_ref().map_or(entry.now, |expiry| expiry.granted),
        };
        let is_late = bill.expiry.is_some();
        let (lease, origin) = (record.id(seq), Origin { at, is_rejected: false });
        // These go with the next event of the lease's own resource.
        let pending = std::mem::take(&mut entry.buckets);

        for budget in &mut bill.budgets {
            if !self.reach_budget(entry, budget.id)? {
                continue;
            }
            let adjustment =
                if paid.contains(&budget.name) { Adjustment::Undo } else { adjustment };
            let mut made = Corrections::default();
            let record = self.records.edit_resource(budget.id)?;
            let is_copy = record.copy().is_some();
            for mut limit in record.limits_mut() {
                if let Some(own) =
                    budget.limits.iter_mut().find(|own| own.charge.id == limit.counter.id)
                    && !(is_late && own.is_of_earlier_period(limit.counter))
                {
                    let (refunded, debited) =
                        own.adjust(entry, &mut limit, adjustment, origin, is_copy, level);
                    limit.list(refunded, &mut made.refunded);
                    limit.list(debited, &mut made.debited);
                }
            }
            if made != Corrections::default() || !entry.buckets.is_empty() {
                let corrected = BudgetEvent::Corrected { lease, corrections: Box::new(made) };
                self.emit_for_budget(entry, budget.id, corrected)?;
            }
        }
        entry.buckets = pending;
        self.records.edit_lease(seq)?.bill = Some(bill);
        Ok(())
    }
}

/// Returns true if the provider has throttled a lease, and no report has any output.
fn is_waived(lease: &LeaseRecord, report: UsageReport<'_>, level: Level) -> bool {
    let reports = || report.used.into_iter().chain(report.billed);
    let totals = lease.progress.iter().flat_map(|progress| &progress.usage.dimensions);
    let all = reports().flat_map(Load::dimensions).chain(totals.map(|(name, n)| (name, *n)));
    let qualified = all.filter_map(|(name, units)| {
        (level.itemizes_bills() && base_of(name.as_str()) == Some("output")).then_some(units)
    });
    let outputs = reports().filter_map(|load| load.dimension("output")).chain(qualified);
    let earlier = lease
        .progress
        .iter()
        .filter_map(|progress| find_dimension(&progress.usage.dimensions, "output"));
    lease.bill.as_ref().is_some_and(|bill| bill.is_throttled)
        && outputs.chain(earlier).all(|units| units == 0)
}

impl Bill {
    /// Prices a report. Only a final one can lower the spend.
    fn reprice(&mut self, usage: Option<&Load>, kind: ReportKind, level: Level) {
        let Some(charged) = self.spend else { return };
        let priced = usage.map(|usage| self.prices.spend_of_report(usage, level));
        let (price, unpriced) = match priced.unwrap_or(Ok(charged)) {
            Ok(price) if kind == ReportKind::Final => (price, None),
            Ok(price) => (price.max(charged), None),
            // The charge stands for the part without a price, but the rest may already cost more.
            Err(part) => {
                let usage = usage.filter(|_| level.itemizes_bills());
                let least = usage.map_or(0, |usage| self.prices.spend_at_least(usage, level));
                (charged.max(least), Some(part))
            }
        };
        (self.spend, self.unpriced) = (Some(price.max(self.floor).min(caps::LOAD_MAX)), unpriced);
    }
}

impl BudgetCharge {
    /// Returns true if the counter has a calendar, and has been reset since the charge.
    fn is_of_earlier_period(&self, counter: &Counter) -> bool {
        self.charge.epoch == counter.epoch
            && counter
                .period()
                .is_some_and(|(generation, _)| u128::from(generation) != self.charge.mark)
    }

    /// Corrects the charge. Returns the units refunded and those debited.
    fn adjust(
        &mut self,
        entry: &mut Entry,
        limit: &mut Limit<'_, &mut Counter>,
        adjustment: Adjustment<'_>,
        origin: Origin,
        is_copy: bool,
        level: Level,
    ) -> (u64, u64) {
        let (charge, now) = (&self.charge, entry.now);
        let age_us = now.since_us(origin.at);
        let Adjustment::To(amounts, kind) = adjustment else {
            entry.buckets.extend(limit.bucket_refund(charge, charge.amount, age_us));
            return (limit.refund(charge, charge.amount, origin, now), 0);
        };
        let Some(actual) = amounts.units(&limit.spec.cost) else { return (0, 0) };
        if kind == ReportKind::Final {
            // The refunds of other leases may have made space for what the cap on debt dropped.
            self.counted -= std::mem::take(&mut self.dropped);
        }

        if actual > self.counted && limit.spec.true_up != TrueUp::None {
            let excess = actual - self.counted;
            // A copy has no cap on debt, because the global budget must learn the whole amount.
            let debited = if is_copy {
                limit.charge(excess, now).amount
            } else {
                limit.debit(excess, now, level)
            };
            (self.counted, self.dropped) = (actual, self.dropped + (excess - debited));
            entry.buckets.extend(limit.bucket_change(UsageChange::Charged(debited)));
            return (0, debited);
        }
        // A running total may have debited for an estimated dimension that then went unused.
        let unused = self.counted.saturating_sub(actual).min(charge.amount);
        if kind == ReportKind::Running || unused == 0 || limit.spec.true_up != TrueUp::Both {
            return (0, 0);
        }
        entry.buckets.extend(limit.bucket_refund(charge, unused, age_us));
        (limit.refund_unused(charge, unused, origin, now).0, 0)
    }
}
