//! Recounts the usage and the spend of one lease from the reports of its holder.

use std::collections::BTreeMap;

use ratequeue_limiter::{Basis, LimitName, Load, Prices, ResourceSpec, WorkOutcome, caps};

use super::request::{SPELLINGS, counts, dimension, price};

/// An extend or a release.
#[derive(Debug, Clone, Copy, Default)]
pub struct Report<'a> {
    pub used: Option<&'a Load>,
    pub billed: Option<&'a Load>,
    pub outcome: Option<WorkOutcome>,
    pub basis: Basis,
    pub kind: Kind,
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
    pub spend: Option<u64>,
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
    pub is_measured: bool,
}

impl Usage {
    pub fn new(load: Load, prices: Prices) -> Self {
        let (floor, scalar, dimensions, total, is_throttled, is_waived) = Default::default();
        let spend = price(&prices, &load);
        Self {
            load,
            prices,
            spend,
            floor,
            scalar,
            dimensions,
            total,
            is_throttled,
            is_waived,
            is_extended: false,
            is_measured: false,
        }
    }

    /// Returns true if the extends prove that the work has started, given the basis of the release.
    pub fn has_started(&self, basis: Basis) -> bool {
        if basis == Basis::UnusedExtended { self.total.is_some() } else { self.is_extended }
    }

    /// Applies a report. Returns the complete usage, unless the report has none.
    pub fn report(
        &mut self,
        report: Report<'_>,
        spec: &ResourceSpec,
        knows_endings: bool,
    ) -> Option<Load> {
        let shortens = knows_endings || spec.is_billed() || spec.usage_days > 0;
        let usage = report.used.and_then(|used| self.complete(self.spell(used, spec, shortens)));
        let totals = [Load::Scalar(self.scalar), Load::Map(self.dimensions.clone().into())];
        self.is_throttled = match report.outcome {
            Some(WorkOutcome::Throttled) => true,
            Some(WorkOutcome::Ok) => false,
            Some(WorkOutcome::Failed) | None => self.is_throttled,
        };
        let mut reports = totals.iter().chain(report.used).chain(report.billed);
        self.is_waived = self.is_throttled && !reports.any(|it| dimension(it, "output") > Some(0));
        self.is_extended |= report.kind == Kind::Extend;
        self.is_waived |= report.basis.is_unused() && !self.has_started(report.basis);
        let may_measure = report.kind == Kind::Release
            && matches!(report.basis, Basis::Unstated | Basis::Measured);
        self.is_measured = may_measure && self.total.is_some();

        let price = |usage: &Load| {
            let has_price = knows_endings || self.prices.contains_key("cache_write_1h");
            price(&self.prices, usage)
                .filter(|_| has_price || dimension(usage, "cache_write_1h") <= Some(0))
        };
        let Some(spend) = &mut self.spend else { return usage };
        if report.kind == Kind::Extend {
            // An extend without usage changes only the outcome.
            report.used?;
            let spends = totals.iter().filter_map(price);
            self.floor = spends.fold(self.floor, u64::max);
        }
        let least = if report.kind == Kind::Release { 0 } else { *spend };
        let due = report.billed.or(usage.as_ref()).map(price);
        let map =
            report.used.filter(|used| matches!(used, Load::Map(_)) && report.billed.is_none());
        let is_partial = map.is_some_and(|used| {
            let mut omitted =
                self.load.dimensions().filter(|it| dimension(used, it.0.as_str()).is_none());
            omitted.any(|(name, units)| units > self.dimensions.get(name).copied().unwrap_or(0))
        });
        self.is_measured = match due {
            Some(due) => may_measure && due.is_some() && !is_partial,
            None => self.is_measured && *spend <= self.floor,
        };
        let due = if self.is_waived { 0 } else { due.flatten().unwrap_or(*spend).max(self.floor) };
        *spend = due.max(least).min(caps::LOAD_MAX);
        usage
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
