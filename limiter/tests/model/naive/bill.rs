//! The bill of a granted lease: its reports, and the usage and spend that follow from them.
//!
//! A bill is *waived*, and costs nothing, if the provider throttled the request before any output.
//! A *final* report is that of a release, and only it can lower the spend.

use std::collections::BTreeMap;

use super::daily::{Key, Row};
use super::limit::Charged;
use super::reports::actual;
use crate::steps::{Acquire, Cost, Load, Report, Used};

/// The cap on a spend and on the sums in a usage row.
pub const MAX: u64 = 1 << 53;

/// Prices per million units, by dimension. The key `one` counts one unit per request.
pub type Prices = BTreeMap<&'static str, u64>;

/// Returns the price of one request, rounded up, or `None` if one of its parts has no price.
///
/// The suffix `_tokens` is ignored in names. A part without its own price falls back to its name
/// without `_1h`, and a `cache_` part then to the price of `input`.
fn price(prices: &Prices, parts: &[(&str, u64)]) -> Option<u64> {
    let find = |name: &str| {
        let short = name.trim_end_matches("_tokens");
        prices.iter().find(|(key, _)| key.trim_end_matches("_tokens") == short).map(|(_, n)| *n)
    };
    let mut sum = u128::from(find("one").unwrap_or(0));
    for (name, units) in parts.iter().filter(|(_, units)| *units > 0) {
        let without_1h = find(name.trim_end_matches("_1h"));
        let price =
            find(name).or(without_1h).or(find("input").filter(|_| name.starts_with("cache_")))?;
        sum += u128::from(price) * u128::from(*units);
    }
    Some(u64::try_from(sum.div_ceil(1_000_000)).unwrap())
}

pub fn price_of(prices: &Prices, load: &Load) -> Option<u64> {
    match *load {
        Load::Scalar(units) => price(prices, &[("load", units)]),
        Load::Map { a, b } => price(prices, &[("a", a), ("output", b)]),
    }
}

/// A charge to one limit of a budget.
#[derive(Debug, Clone)]
pub struct BudgetCharge {
    pub budget: usize,
    /// The name of the limit at the grant.
    pub limit: &'static str,
    pub charged: Charged,
    /// The usage that has been applied to the limit, including units that were dropped because of
    /// its debt cap.
    pub counted: u64,
    /// The part of `counted` that was really charged or debited.
    pub paid: u64,
}

/// The usage of a lease or of a day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub used: u64,
    pub dimensions: [u64; 2],
    pub spend: Option<u64>,
}

impl Usage {
    /// Combines two usages, amount by amount.
    pub fn zip(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        let spend = combine(self.spend.unwrap_or(0), other.spend.unwrap_or(0));
        Self {
            used: combine(self.used, other.used),
            dimensions: [0, 1].map(|i| combine(self.dimensions[i], other.dimensions[i])),
            spend: self.spend.or(other.spend).and(Some(spend)),
        }
    }
}

#[derive(Debug, Clone)]
pub struct Bill {
    pub resource: usize,
    pub lane: &'static str,
    /// The load at the grant, which is 0 for an adopted permit.
    load: Load,
    /// The load that counts as the usage if there is no report.
    estimate: Load,
    prices: Prices,
    pub spend: Option<u64>,
    /// The lower bound of the spend: the price of the running totals that extends have reported.
    floor: u64,
    /// True if the last report could not be priced.
    pub is_unpriced: bool,
    pub charges: Vec<BudgetCharge>,
    /// The shadow budgets that would have rejected the request.
    pub over_budget: Vec<String>,
    reports: Vec<Used>,
    /// The usage according to the reports.
    reported: Option<Load>,
    /// True if a `throttled` report can waive the bill. That requires budgets, prices or daily
    /// usage.
    pub is_waivable: bool,
    is_throttled: bool,
    has_output: bool,
    /// True for an adopted permit whose load and lane the usage rows still wait for.
    pub is_unsettled: bool,
    pub has_ended: bool,
    pub is_extended: bool,
    /// True if the release reported the real usage, not an estimate.
    pub is_measured: bool,
    /// True if the lease has expired, and a late release will still count in full.
    pub awaits_report: bool,
    /// The lease's contribution to the usage rows, as (row key, amounts, is in a daily row, is in a
    /// monthly row).
    pub posted: Option<(Key, Row, bool, bool)>,
}

impl Bill {
    pub fn new(resource: usize, acquire: &Acquire, prices: Prices) -> Self {
        Self {
            resource,
            lane: acquire.lane,
            load: acquire.load.clone(),
            estimate: acquire.load.clone(),
            spend: price_of(&prices, &acquire.load).filter(|_| !prices.is_empty()),
            prices,
            floor: 0,
            is_unpriced: false,
            charges: Vec::new(),
            over_budget: Vec::new(),
            reports: Vec::new(),
            reported: None,
            is_waivable: false,
            is_throttled: false,
            has_output: false,
            is_unsettled: false,
            has_ended: false,
            is_extended: false,
            is_measured: false,
            awaits_report: false,
            posted: None,
        }
    }

    /// Takes the load and the lane from the acquire of an adopted permit, once it is settled.
    pub fn settle(&mut self, acquire: &Acquire) {
        (self.estimate, self.lane, self.is_unsettled) = (acquire.load.clone(), acquire.lane, false);
    }

    /// Makes the running totals that extends have reported the usage of an expired lease.
    pub fn expire(&mut self) {
        self.reported = self.running_totals();
    }

    /// Returns true if a release would now cost the tenant nothing.
    pub fn is_waived(&self) -> bool {
        self.is_throttled && !self.has_output
    }

    /// Returns true if a release validly states that the work never started. An extend proves that
    /// it did start, unless the releasing client sent all extends and none reported usage.
    pub fn is_unused(&self, report: &Report) -> bool {
        report.is_unused && (!self.is_extended || report.is_extended && self.reports.is_empty())
    }

    /// Returns true if the usage rows count this lease as an estimate.
    pub fn is_estimated(&self, level: u32) -> bool {
        if level > 5 { !self.is_measured } else { self.reported.is_none() }
    }

    /// The reported usage, or else the load.
    pub fn usage(&self) -> Usage {
        let usage = self.reported.as_ref().unwrap_or(&self.estimate);
        Usage { used: usage.total(), dimensions: dimensions(usage), spend: self.spend }
    }

    /// Records a report. If it includes usage, returns that usage with any omitted dimensions
    /// filled in.
    pub fn record(&mut self, report: &Report, is_final: bool) -> Option<Load> {
        let used = report.used.filter(|used| *used != Used::Map([None, None]));
        self.reports.extend(used);
        let mut billed = report.billed.into_iter().flatten();
        self.has_output |= matches!(used, Some(Used::Map([_, Some(1..)])))
            || billed.any(|(name, units)| name.starts_with("output") && *units > 0);
        self.is_throttled |= report.throttled.is_some() && self.is_waivable;
        self.is_throttled &= report.is_ok != Some(true);

        // An extend without usage reports only an outcome, which is recorded above.
        if report.used.is_none() && !is_final && !self.has_ended {
            return None;
        }
        let usage = used.and_then(|used| self.complete(used));
        if !(self.is_waived() && self.has_ended) {
            self.reported = usage.clone().or(self.running_totals());
        }
        if !is_final && !self.has_ended {
            self.raise_floor();
        }
        self.is_unpriced = false;
        self.spend = self.spend.map(|before| match self.is_waived() {
            true => {
                if is_final {
                    0
                } else {
                    before
                }
            }
            false => {
                let price = self.price_report(report, usage.as_ref()).unwrap_or(before);
                price.max(if is_final { 0 } else { before }).max(self.floor).min(MAX)
            }
        });
        // The real usage is unknown if the report omits a dimension whose load exceeds all of its
        // reports.
        let is_below_load = |i: usize| dimensions(&self.load)[i] > self.highest()[i].unwrap_or(0);
        let is_partial = matches!(used, Some(Used::Map(units)) if (0..2).any(|i| units[i].is_none() && is_below_load(i)));
        let is_known = match self.spend {
            Some(_) if is_partial && report.billed.is_none() => false,
            None => self.reported.is_some(),
            Some(_) if usage.is_some() || report.billed.is_some() => !self.is_unpriced,
            Some(spend) => self.reported.is_some() && spend <= self.floor,
        };
        self.is_measured = is_final && is_known && !report.is_estimated && !report.is_unused;
        usage
    }

    /// Returns the price of `billed`, or else of the usage. Returns `None` if both are missing, or
    /// if a part has no price.
    fn price_report(&mut self, report: &Report, usage: Option<&Load>) -> Option<u64> {
        let price = match report.billed {
            Some(parts) => price(&self.prices, parts),
            None => price_of(&self.prices, usage?),
        };
        self.is_unpriced = price.is_none();
        price
    }

    /// Raises `floor` to the highest price of the totals that have been reported so far.
    fn raise_floor(&mut self) {
        let [a, b] = self.highest().map(Option::unwrap_or_default);
        let scalars = self.reports.iter().filter_map(|used| match used {
            Used::Scalar(units) => Some(Load::Scalar(*units)),
            Used::Map(_) => None,
        });
        let totals = scalars.chain([Load::Map { a, b }]);
        self.floor =
            totals.filter_map(|total| price_of(&self.prices, &total)).fold(self.floor, u64::max);
    }

    /// The highest reported units of each dimension.
    pub fn highest(&self) -> [Option<u64>; 2] {
        let units_of =
            |used: &Used, i: usize| if let Used::Map(units) = used { units[i] } else { None };
        [0, 1].map(|i| self.reports.iter().filter_map(|used| units_of(used, i)).max())
    }

    /// Returns the usage according to all reports so far, or `None` if there are none.
    fn running_totals(&self) -> Option<Load> {
        let total = actual(&self.load, &self.reports, Cost::Load)?;
        let [a, b] = self.highest().map(Option::unwrap_or_default);
        match self.highest() {
            [None, None] => Some(Load::Scalar(total)),
            _ if a + b == total => Some(Load::Map { a, b }),
            highest => self.complete(Used::Map(highest)),
        }
    }

    /// Returns the usage after a report. A dimension that the report omits counts at least its
    /// load. The result is a scalar if the dimensions do not add up to the total.
    fn complete(&self, used: Used) -> Option<Load> {
        let total = actual(&self.load, &self.reports, Cost::Load)?;
        let highest = self.highest().map(Option::unwrap_or_default);
        let [a, b] = [0, 1].map(|i| match used {
            Used::Map(units) if units[i].is_none() => highest[i].max(dimensions(&self.load)[i]),
            _ => highest[i],
        });
        let is_map = a + b == total && used != Used::Scalar(total);
        Some(if is_map { Load::Map { a, b } } else { Load::Scalar(total) })
    }
}

fn dimensions(load: &Load) -> [u64; 2] {
    if let Load::Map { a, b } = *load { [a, b] } else { [0, 0] }
}
