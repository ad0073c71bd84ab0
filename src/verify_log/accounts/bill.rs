//! Follows one lease from its grant to its last report.

use ratequeue_limiter::{
    EndDetails, LeaseState, LeaseView, Load, LogTime, Phase, ResourceName, WorkOutcome, caps,
};

use super::balance::Balances;
use super::charge::{Charge, Progress};
use super::daily::{Change, Sums, known_day};
use super::dropped::Rows;
use super::entry::{Entry, Version};
use super::measure::Measure;
use super::request::{Request, dimension};
use super::usage::{Kind, Report, Usage};

/// The recount of a lease with budgets, prices or daily usage.
#[derive(Debug)]
pub struct Bill {
    pub resource: ResourceName,
    version: Version,
    /// The entry of the grant, and its time.
    pub index: u64,
    pub granted: LogTime,
    /// `None` if its prices or some of its reports are unknown.
    usage: Option<Usage>,
    pub charges: Vec<Charge>,
    /// `None` if they are unknown, as after a change of its resource.
    pub rows: Option<Rows>,
    end: Option<End>,
    /// True after the first release of an expired lease, since only that counts.
    is_released_late: bool,
}

#[derive(Debug)]
struct End {
    state: LeaseState,
    at: LogTime,
    /// The usage that daily usage has counted.
    counted: Load,
    /// The day of that row, if it is known.
    day: Option<(i32, u64)>,
    /// True if a late release replaces the bill, and false if it only adds its excess.
    is_amendable: bool,
}

impl Bill {
    /// Starts the recount at a grant, of which the usage may be unknown.
    pub fn new(entry: Entry<'_>, resource: &ResourceName, usage: Option<Usage>) -> Self {
        Self {
            resource: resource.clone(),
            version: entry.version(resource),
            index: entry.index,
            granted: entry.state.now(),
            usage,
            charges: Vec::new(),
            rows: None,
            end: None,
            is_released_late: false,
        }
    }

    /// Takes the charges of a lease that is held at the checkpoint, if it has any.
    pub fn resume(entry: Entry<'_>, lease: &LeaseView) -> Option<Self> {
        let Phase::Held(grant) = &lease.phase else { return None };
        let budgets = &grant.bill.as_ref().filter(|bill| !bill.budgets.is_empty())?.budgets;
        let charges = budgets.iter().map(|(name, units)| Charge::new(entry, name, units)).collect();
        Some(Self { charges, ..Self::new(entry, &lease.resource, None) })
    }

    /// Checks that a new lease has a price, and was charged to every budget that it must be.
    pub fn check_grant(&self, entry: Entry<'_>, request: Request<'_>) -> Option<String> {
        request.terms?;
        if !request.spec.prices.is_empty() && self.usage.as_ref()?.spend.is_none() {
            return Some("has a load without a price".to_owned());
        }
        let is_charged = |name: &ResourceName| {
            request.has_paid(name) || self.charges.iter().any(|it| it.budget == *name)
        };
        let is_usable = |name: &ResourceName| {
            entry.exists(name)
                && entry.spec(name).is_some_and(|budget| request.is_eligible(name, &budget))
        };
        let shadows = request.spec.shadow_budgets.iter();
        let shadows = shadows.filter(|it| request.budget(it).is_some_and(|name| is_usable(&name)));
        let mut due = request.spec.budgets.iter().chain(shadows);
        let missed = due.find(|it| !request.budget(it).is_some_and(|name| is_charged(&name)))?;
        Some(format!("was not charged to its budget {missed}"))
    }

    /// Stops expecting a late report to correct a row, because that may have been deleted.
    pub fn forget_day(&mut self) {
        self.end.iter_mut().for_each(|end| end.day = None);
    }

    /// Returns true if the lease has neither budgets nor prices.
    fn is_plain(&self) -> bool {
        self.charges.is_empty() && self.usage.as_ref().is_none_or(|usage| usage.spend.is_none())
    }

    /// Applies a report. Returns the complete usage, if the report has one and it is known.
    pub fn report(&mut self, entry: Entry<'_>, report: Report<'_>) -> Option<Load> {
        // The limiter tracks the outcome of a plain lease only while its resource keeps daily usage.
        let is_tracked = !self.is_plain() || entry.version(&self.resource) == self.version;
        let spec = entry.spec(&self.resource).filter(|_| is_tracked);
        self.usage.take_if(|_| spec.is_none());
        let usage = self.usage.as_mut()?;
        let used = usage.report(entry, report, spec.as_deref()?);
        let paid = report.details.and_then(|details| details.paid.as_deref()).unwrap_or_default();
        for charge in self.charges.iter_mut().filter(|_| !usage.is_waived) {
            charge.is_paid = paid.contains(&charge.budget);
            if !charge.is_paid {
                charge.report(used.as_ref(), usage.spend, report.kind == Kind::Release);
            }
        }
        used
    }

    /// Ends the lease, and checks the usage and the spend in its event.
    pub fn end(
        &mut self,
        entry: Entry<'_>,
        release: Report<'_>,
        state: LeaseState,
        used: Option<u64>,
        details: &EndDetails,
    ) -> Option<String> {
        let is_released = state == LeaseState::Released;
        let reported = is_released.then(|| self.report(entry, release));
        let total = used.or(self.usage.as_ref().map(|usage| usage.load.total())).unwrap_or(0);
        let counted = details.dimensions.clone().unwrap_or(Load::Scalar(total));
        let end = self.end.insert(End {
            state,
            at: entry.state.now(),
            counted,
            day: known_day(entry),
            is_amendable: entry.knows_endings(),
        });
        let has_started = self.usage.as_ref().is_some_and(|it| it.has_started(release.basis));
        if state == LeaseState::Lapsed && has_started {
            return Some("lapsed although it was extended".to_owned());
        }

        let usage = self.usage.as_ref().filter(|_| state != LeaseState::Lapsed)?;
        let due = reported.flatten().or_else(|| usage.total.is_none().then(|| usage.load.clone()));
        if used != usage.total || due.is_some_and(|due| due != end.counted) {
            Some(format!("ended with a usage of {total} that differs from its reports"))
        } else if details.is_waived != (is_released && usage.is_waived) {
            let verb = if details.is_waived { "was" } else { "was not" };
            Some(format!("{verb} waived as throttled, contrary to its reports"))
        } else {
            let [spend, due] =
                [details.spend, usage.billed_spend()].map(|spend| spend.unwrap_or(0));
            (details.spend != usage.billed_spend())
                .then(|| format!("ended with a spend of {spend}, but its prices give {due}"))
        }
    }

    /// Applies a release after the expiry. Returns its change to daily usage, if that is known.
    pub fn release_late(&mut self, entry: Entry<'_>, release: Report<'_>) -> Option<Change> {
        if std::mem::replace(&mut self.is_released_late, true) {
            return Some(Change::default());
        }
        let &End { at, ref counted, day, is_amendable, .. } = self.end.as_ref()?;
        let (counted, name, state) = (counted.clone(), &self.resource, entry.state);
        // The report is ignored if the resource has been deleted or evicted since.
        let kept_us = if is_amendable { caps::LATE_REPORT_US } else { caps::REMEMBERED_US_MIN };
        let is_kept = state.now() < at.after_us(kept_us)
            || (state.has_resource(name) && !state.is_instance(name));
        let is_untracked =
            !is_amendable && self.is_plain() && release.outcome == Some(WorkOutcome::Throttled);
        self.usage.take_if(|_| !is_kept || is_untracked || entry.version(name) != self.version);

        let (spent, estimate) = self.usage.as_ref().map(|it| (it.billed_spend(), it.measure()))?;
        if is_amendable {
            let used = self.report(entry, release).unwrap_or_else(|| counted.clone());
            let usage = self.usage.as_ref()?;
            let more = (!usage.is_waived)
                .then(|| Sums::of_lease(&used, usage.billed_spend(), usage.measure()));
            let change = Change {
                less: Sums::of_lease(&counted, spent, estimate),
                more: more.unwrap_or_default(),
            };
            return (day? == known_day(entry)?).then_some(change);
        }
        let release = Report { kind: Kind::LateRelease, ..release };
        let used = self.report(entry, release).unwrap_or(Load::Scalar(0));
        let usage = self.usage.as_ref()?;
        if usage.is_waived {
            return Some(Change::default());
        }
        let dimensions = used.dimensions().map(|(name, units)| {
            (
                name.to_string(),
                units.saturating_sub(dimension(&counted, name.as_str()).unwrap_or(0)),
            )
        });
        let spend = usage.spend.zip(spent).map(|(spend, spent)| spend.saturating_sub(spent));
        Some(
            Sums::of_excess(
                used.total().saturating_sub(counted.total()),
                spend,
                dimensions.collect(),
            )
            .into(),
        )
    }

    /// The addition to its rows if it ends without a release; `None` if that is unknown.
    pub fn estimate(&self) -> Option<Change> {
        let usage = self.usage.as_ref().filter(|usage| usage.total.is_none())?;
        Some(Sums::of_lease(&usage.load, usage.billed_spend(), usage.measure()).into())
    }

    /// The certainty of its bill; `None` if that is unknown.
    pub fn measure(&self) -> Option<Measure> {
        self.usage.as_ref().map(Usage::measure)
    }

    /// Ends the recount of the usage, because the rules have changed within an entry.
    pub fn forget_usage(&mut self) {
        self.usage = None;
    }

    /// Returns true if the lease has ended, and can no longer report.
    pub fn is_closed(&self) -> bool {
        self.end.as_ref().is_some_and(|end| end.state != LeaseState::Expired)
    }

    /// Ends an entry, and returns its wrong corrections.
    pub fn finish(&mut self, entry: Entry<'_>, balances: &mut Balances) -> Vec<String> {
        let has_lapsed = self.end.as_ref().is_some_and(|end| end.state == LeaseState::Lapsed);
        let is_waived = self.usage.as_ref().is_some_and(|usage| usage.is_waived);
        let is_amended =
            self.is_released_late && self.end.as_ref().is_some_and(|end| end.is_amendable);
        let is_closed = self.is_closed() || is_amended;
        let progress = Progress {
            granted: self.granted,
            is_recounted: self.usage.is_some(),
            is_closed,
            is_amended,
            is_undone: has_lapsed || (is_closed && is_waived),
        };
        let wrong =
            self.charges.iter_mut().flat_map(|it| it.finish(entry, balances, progress)).collect();
        if is_amended {
            self.charges.clear();
        }
        wrong
    }
}
