//! Recounts the usage and the spend of one lease from the reports of its holder.

use std::collections::BTreeMap;

use ratequeue_limiter::{LimitName, Load, Prices, ResourceSpec, WorkOutcome, caps};

use super::request::{SPELLINGS, counts, dimension, price};

/// An extend or a release.
#[derive(Debug, Clone, Copy, Default)]
pub struct Report<'a> {
    pub used: Option<&'a Load>,
    pub billed: Option<&'a Load>,
    pub outcome: Option<WorkOutcome>,
    pub kind: Kind,
}

/// The occasion of a report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Kind {
    Extend,
    /// The release of a held lease, which alone can lower a charge.
    #[default]
    Release,
    /// The release of an expired lease.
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
}

impl Usage {
    pub fn new(load: Load, prices: Prices) -> Self {
        let (floor, scalar, dimensions, total, is_throttled, is_waived) = Default::default();
        let spend = price(&prices, &load);
        Self { load, prices, spend, floor, scalar, dimensions, total, is_throttled, is_waived }
    }

    /// Applies a report. Returns the complete usage, unless the report has none.
    pub fn report(&mut self, report: Report<'_>, spec: &ResourceSpec) -> Option<Load> {
        let usage = report.used.and_then(|used| self.complete(self.spell(used, spec)));
        let totals = [Load::Scalar(self.scalar), Load::Map(self.dimensions.clone().into())];
        self.is_throttled = match report.outcome {
            Some(WorkOutcome::Throttled) => true,
            Some(WorkOutcome::Ok) => false,
            Some(WorkOutcome::Failed) | None => self.is_throttled,
        };
        let mut reports = totals.iter().chain(report.used).chain(report.billed);
        self.is_waived = self.is_throttled && !reports.any(|it| dimension(it, "output") > Some(0));

        let Some(spend) = &mut self.spend else { return usage };
        if report.kind == Kind::Extend {
            // An extend without usage changes only the outcome.
            report.used?;
            let spends = totals.iter().filter_map(|total| price(&self.prices, total));
            self.floor = spends.fold(self.floor, u64::max);
        }
        let least = if report.kind == Kind::Release { 0 } else { *spend };
        let due = report.billed.or(usage.as_ref()).and_then(|usage| price(&self.prices, usage));
        let due = if self.is_waived { 0 } else { due.unwrap_or(*spend).max(self.floor) };
        *spend = due.max(least).min(caps::LOAD_MAX);
        usage
    }

    /// Spells a report like the load and the limits. Only a resource with budgets, prices or daily
    /// usage shortens a name.
    fn spell(&self, used: &Load, spec: &ResourceSpec) -> Load {
        let Load::Map(map) = used else { return used.clone() };
        let is_known = |name: &str| {
            counts(spec, name) || self.load.dimensions().any(|(own, _)| own.as_str() == name)
        };
        let mut map = BTreeMap::clone(map);
        let shortens = spec.is_billed() || spec.usage_days > 0;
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
