//! Recounts the usage and the spend of one lease from the reports of its holder.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    Basis, BillDetails, LimitName, Load, Prices, ResourceSpec, WorkOutcome, caps,
};

use super::entry::Entry;
use super::measure::{Measure, Statement};
use super::prices::{base, is_fee_only, least_price, load_rate, price, report_rate};
use super::request::{SPELLINGS, counts, dimension};

/// An extend or a release.
#[derive(Debug, Clone, Copy, Default)]
pub struct Report<'a> {
    pub used: Option<&'a Load>,
    pub billed: Option<&'a Load>,
    pub outcome: Option<WorkOutcome>,
    pub basis: Basis,
    pub details: Option<&'a BillDetails>,
    pub kind: Kind,
}

impl<'a> Report<'a> {
    /// Returns true unless the report is marked as an estimate or as unused.
    pub fn is_real(self) -> bool {
        matches!(self.basis, Basis::Unstated | Basis::Measured)
    }

    /// The part of `billed` that is a guess.
    pub fn guess(self) -> Option<&'a Load> {
        self.details?.estimated_part.as_ref()
    }
}

/// The occasion of a report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Kind {
    Extend,
    /// A release, which alone can lower a charge.
    #[default]
    Release,
    /// The release of a lease that expired below feature level 6.
    LateRelease,
}

/// The recount of one lease.
#[derive(Debug)]
pub struct Usage {
    pub load: Load,
    /// The prices at the grant.
    prices: Prices,
    is_fee_only: bool,
    /// The price of the lease, even if another one pays for it.
    pub spend: Option<u64>,
    /// True if another lease pays for the request.
    is_paid: bool,
    /// The price of the running totals.
    floor: u64,
    /// The highest reports, as one number and by dimension.
    scalar: u64,
    dimensions: BTreeMap<LimitName, u64>,
    /// The total according to the latest report.
    pub total: Option<u64>,
    is_throttled: bool,
    /// True if the latest report leaves the lease free of charge.
    pub is_waived: bool,
    is_extended: bool,
    /// True if a release has reported the real usage.
    is_measured: bool,
    /// The split of the bill by a release, from feature level 10.
    split: Option<Measure>,
}

impl Usage {
    pub fn new(entry: Entry<'_>, load: Load, spec: &ResourceSpec, is_paid: bool) -> Self {
        let (floor, scalar, dimensions, total, is_throttled, is_waived) = Default::default();
        let prices = entry.prices(spec);
        let spend = price(&prices, &load, load_rate);
        Self {
            load,
            prices,
            is_fee_only: is_fee_only(&spec.prices),
            spend,
            is_paid,
            floor,
            scalar,
            dimensions,
            total,
            is_throttled,
            is_waived,
            is_extended: false,
            is_measured: false,
            split: None,
        }
    }

    /// The spend that the lease is billed.
    pub fn billed_spend(&self) -> Option<u64> {
        self.spend.map(|spend| if self.is_paid { 0 } else { spend })
    }

    /// The certainty of its bill.
    pub fn measure(&self) -> Measure {
        self.split.clone().unwrap_or_else(|| Measure::whole(self.billed_spend(), self.is_measured))
    }

    /// Returns true if the extends prove that the work has started, given the basis of the release.
    pub fn has_started(&self, basis: Basis) -> bool {
        if basis == Basis::UnusedExtended { self.total.is_some() } else { self.is_extended }
    }

    /// Applies a report. Returns the complete usage, unless the report has none.
    pub fn report(
        &mut self,
        entry: Entry<'_>,
        report: Report<'_>,
        spec: &ResourceSpec,
    ) -> Option<Load> {
        let shortens = entry.knows_endings() || spec.is_billed() || spec.usage_days > 0;
        let usage = report.used.and_then(|used| self.complete(self.spell(used, spec, shortens)));
        self.is_throttled = match report.outcome {
            Some(WorkOutcome::Throttled) => true,
            Some(WorkOutcome::Ok) => false,
            Some(WorkOutcome::Failed) | None => self.is_throttled,
        };
        let totals = self.totals();
        let mut reports = totals.iter().chain(report.used).chain(report.billed);
        self.is_waived = self.is_throttled && !reports.any(|it| has_output(entry, it));
        self.is_extended |= report.kind == Kind::Extend;
        self.is_waived |= report.basis.is_unused() && !self.has_started(report.basis);
        self.is_paid |= report.details.is_some_and(|details| details.paid.is_some());

        let is_known = self.reprice(entry, report, usage.as_ref());
        let is_release = report.kind == Kind::Release;
        self.is_measured = is_known && is_release && report.is_real();
        if is_release && entry.itemizes() {
            self.split = Some(self.split_by(report, usage.as_ref()));
        }
        usage
    }

    /// The running totals, as one number and by dimension.
    fn totals(&self) -> [Load; 2] {
        [Load::Scalar(self.scalar), Load::Map(self.dimensions.clone().into())]
    }

    /// Sets the spend after a report. Returns true if the report is complete, and has a price.
    fn reprice(&mut self, entry: Entry<'_>, report: Report<'_>, usage: Option<&Load>) -> bool {
        let is_whole = report.billed.is_some() || !self.keeps_load(report);
        if let Some(stated) = report.details.and_then(|details| details.spend) {
            self.spend = if self.is_waived { self.spend.and(Some(0)) } else { Some(stated) };
            let has_units = report.billed.or(usage).is_some();
            return if has_units { is_whole } else { self.total.is_some() && stated <= self.floor };
        }
        let Some(spend) = self.spend else { return self.total.is_some() };
        let rate = if entry.itemizes() { report_rate } else { load_rate };
        let price = |usage: &Load| {
            let has_price = entry.knows_endings() || self.prices.contains_key("cache_write_1h");
            price(&self.prices, usage, rate)
                .filter(|_| has_price || dimension(usage, "cache_write_1h") <= Some(0))
        };
        if report.kind == Kind::Extend {
            // An extend without usage changes only the outcome.
            if report.used.is_none() {
                return false;
            }
            self.floor = self.totals().iter().filter_map(price).fold(self.floor, u64::max);
        }
        let least = if report.kind == Kind::Release { 0 } else { spend };
        let due = report.billed.or(usage).map(price);
        // If a part has no price, the spend stays, unless the other parts cost more.
        let units = report.billed.or(usage).filter(|_| entry.itemizes());
        let kept = units.map_or(spend, |units| spend.max(least_price(&self.prices, units)));
        let new = if self.is_waived { 0 } else { due.flatten().unwrap_or(kept).max(self.floor) };
        self.spend = Some(new.max(least).min(caps::LOAD_MAX));
        match due {
            Some(due) => due.is_some() && is_whole,
            None => self.total.is_some() && spend <= self.floor,
        }
    }

    /// Returns true if a map in `used` omits a dimension, whose load then stands for its usage.
    fn keeps_load(&self, report: Report<'_>) -> bool {
        let Some(used @ Load::Map(_)) = report.used else { return false };
        self.load.dimensions().any(|(name, units)| {
            dimension(used, name.as_str()).is_none()
                && units > self.dimensions.get(name).copied().unwrap_or(0)
        })
    }

    /// Splits the bill by its release.
    fn split_by(&self, report: Report<'_>, usage: Option<&Load>) -> Measure {
        let Some(spend) = self.spend.filter(|_| !self.is_paid) else {
            return Measure::whole(None, self.is_measured && report.guess().is_none());
        };
        let extended = self.extended().filter(|_| self.is_measured);
        let statement =
            Statement { report, usage: usage.or(extended.as_ref()), is_complete: self.is_measured };
        match report.details.filter(|details| details.spend.is_some()) {
            Some(details) => statement.of_stated(spend, details.estimated_spend),
            None => statement.of_priced(spend, &self.prices, self.is_fee_only),
        }
    }

    /// The usage according to the extends, by dimension if those add up to it.
    fn extended(&self) -> Option<Load> {
        let (total, mut all) = (self.total?, self.dimensions.clone());
        for (name, units) in self.load.dimensions() {
            all.entry(name.clone()).or_insert(units);
        }
        let maps = [self.dimensions.clone(), all].map(|map| Load::Map(map.into()));
        let map = maps.into_iter().find(|map| map.total() == total && !self.dimensions.is_empty());
        map.or(Some(Load::Scalar(total)))
    }

    /// Spells a report like the load and the limits.
    fn spell(&self, used: &Load, spec: &ResourceSpec, shortens: bool) -> Load {
        let Load::Map(map) = used else { return used.clone() };
        let is_known = |name: &str| {
            counts(spec, name) || self.load.dimensions().any(|(own, _)| own.as_str() == name)
        };
        let mut map = BTreeMap::clone(map);
        for (short, long) in SPELLINGS {
            let (from, to) =
                if shortens && is_known(short) { (long, short) } else { (short, long) };
            if is_known(to) && !is_known(from) && !map.contains_key(to) {
                let units = map.remove(from);
                map.extend(LimitName::new(to).ok().zip(units));
            }
        }
        Load::Map(map.into())
    }

    /// Raises a report to the earlier ones. A dimension that a map omits keeps its estimate.
    fn complete(&mut self, used: Load) -> Option<Load> {
        let raise = |all: &mut BTreeMap<LimitName, u64>, (name, units): (&LimitName, u64)| {
            let highest = all.entry(name.clone()).or_default();
            *highest = units.max(*highest);
        };
        used.dimensions().for_each(|part| raise(&mut self.dimensions, part));
        let mut all = self.dimensions.clone();
        match &used {
            Load::Scalar(units) => self.scalar = self.scalar.max(*units),
            Load::Map(map) if map.is_empty() => return None,
            Load::Map(map) => {
                let omitted = self.load.dimensions().filter(|(name, _)| !map.contains_key(*name));
                omitted.for_each(|part| raise(&mut all, part));
            }
        }
        let all = Load::Map(all.into());
        let total = all.total().max(self.scalar);
        self.total = Some(total);
        [used, all, Load::Scalar(total)].into_iter().find(|usage| usage.total() == total)
    }
}

/// Returns true if a report has any output, which from feature level 10 may have a qualifier.
fn has_output(entry: Entry<'_>, report: &Load) -> bool {
    let mut used = report.dimensions().filter(|(_, units)| *units > 0);
    dimension(report, "output") > Some(0)
        || (entry.itemizes() && used.any(|(name, _)| base(name.as_str()) == Some("output")))
}
