//! The bill of a granted lease: its reports, and the usage and spend that follow from them.
//!
//! A bill is *waived*, and costs nothing, if the provider throttled the request before any output.
//! A *final* report is that of a release, and only it can lower the spend.

use super::daily::{Key, Row};
use super::limit::Charged;
use super::pricing::{
    Items, Parts, Prices, Split, given_price, load_rate, parts_of, price, price_of, report_rate,
    unpriced,
};
use super::reports::actual;
use crate::steps::{Acquire, Cost, Load, Report, Used};

/// The cap on a spend and on the sums in a usage row.
pub const MAX: u64 = 1 << 53;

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
    /// The units that the lease earmarks while it is held.
    pub earmark: u64,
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
    /// The price of the lease, even if another one pays for it.
    pub spend: Option<u64>,
    /// True if another lease pays for the request.
    pub is_paid: bool,
    /// True if `one` is the only price.
    pub is_fee_only: bool,
    /// The result of a release at level 10 or above.
    pub split: Option<Split>,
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
            is_paid: acquire.terms.paid.is_some(),
            is_fee_only: false,
            split: None,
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

    pub fn is_reported(&self) -> bool {
        self.reported.is_some()
    }

    /// Returns true if the usage rows count this lease as an estimate.
    pub fn is_estimated(&self, level: u32) -> bool {
        match (level, &self.split) {
            (..6, _) => self.reported.is_none(),
            (_, Some(split)) => split.is_estimated,
            (_, None) => !self.is_measured,
        }
    }

    /// The spend that the lease is billed.
    pub fn billed_spend(&self) -> Option<u64> {
        self.spend.map(|spend| if self.is_paid { 0 } else { spend })
    }

    /// The part of that which is an estimate.
    pub fn estimated_spend(&self) -> u64 {
        let spend = self.billed_spend().unwrap_or(0);
        let whole = if self.is_measured { 0 } else { spend };
        self.split.as_ref().map_or(whole, |split| split.estimated_spend)
    }

    pub fn items(&self) -> Items {
        self.split.as_ref().map(|split| split.items.clone()).unwrap_or_default()
    }

    /// The reported usage, or else the load.
    pub fn usage(&self) -> Usage {
        let usage = self.reported.as_ref().unwrap_or(&self.estimate);
        Usage { used: usage.total(), dimensions: dimensions(usage), spend: self.billed_spend() }
    }

    /// Records a report. If it includes usage, returns that usage with any omitted dimensions
    /// filled in.
    pub fn record(&mut self, report: &Report, is_final: bool, level: u32) -> Option<Load> {
        let used = report.used.filter(|used| *used != Used::Map([None, None]));
        self.reports.extend(used);
        let mut billed = report.billed.into_iter().flatten();
        self.has_output |= matches!(used, Some(Used::Map([_, Some(1..)])))
            || billed.any(|(name, units)| name.contains("output") && *units > 0);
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
        self.is_paid |= report.paid.is_some();
        let stated = report.spend.filter(|_| is_final && !self.is_waived());
        self.spend = self.spend.or(stated).map(|before| match self.is_waived() {
            true => {
                if is_final {
                    0
                } else {
                    before
                }
            }
            false => {
                let price = self.price_report(report, usage.as_ref(), level, before);
                let floor = if report.spend.is_some() { 0 } else { self.floor };
                price.max(if is_final { 0 } else { before }).max(floor).min(MAX)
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
        if is_final && level > 9 {
            self.split = Some(self.split_by(report, usage.as_ref()));
        }
        usage
    }

    /// Returns the units that a final report states and does not guess.
    fn known(&self, report: &Report) -> Parts {
        let sent = report.used.map(|used| match used {
            Used::Scalar(units) => Load::Scalar(units),
            Used::Map([a, b]) => Load::Map { a: a.unwrap_or(0), b: b.unwrap_or(0) },
        });
        let usage = if self.is_measured { &self.reported } else { &sent };
        let parts = report.billed.map(<[_]>::to_vec).or(usage.as_ref().map(parts_of));
        let mut parts =
            parts.filter(|_| !report.is_estimated && !report.is_unused).unwrap_or_default();
        for (name, guessed) in report.estimated_part.unwrap_or_default() {
            parts.iter_mut().filter(|it| it.0 == *name).for_each(|it| it.1 -= guessed);
        }
        // A single number is an item only at a price that someone gave.
        let has_price =
            self.prices.contains_key("load") && !self.is_fee_only && report.spend.is_none();
        parts.retain(|(name, _)| *name != "load" || has_price);
        parts
    }

    /// Splits the bill by its final report.
    fn split_by(&self, report: &Report, usage: Option<&Load>) -> Split {
        let is_complete = self.is_measured && report.estimated_part.is_none();
        let Some(spend) = self.spend.filter(|_| !self.is_paid) else {
            return Split { is_estimated: !is_complete, ..Split::default() };
        };
        let (mut known, is_real) = (self.known(report), !report.is_estimated && !report.is_unused);
        if report.spend.is_some() {
            // A stated spend replaces the prices, and with them the fee.
            let has_guess = !is_real || report.estimated_part.is_some();
            let stated = report.estimated_spend.unwrap_or(u64::from(has_guess) * spend);
            let (estimated_spend, items) = (stated.min(spend), Items::new(known, []));
            return Split { is_estimated: has_guess || stated > 0, estimated_spend, items };
        }

        let was_served = self.is_measured || (is_real && report.is_ok != Some(false));
        known.extend((was_served && self.prices.get("one") > Some(&0)).then_some(("one", 1)));
        let usage = usage.or(self.reported.as_ref().filter(|_| self.is_measured));
        let parts = report.billed.map(<[_]>::to_vec).or(usage.map(parts_of)).unwrap_or_default();
        let unpriced = unpriced(&self.prices, &parts);
        let is_reported = is_complete || (was_served && self.is_fee_only);
        let estimated_spend = match is_reported && unpriced.is_empty() {
            true => 0,
            false => spend.saturating_sub(given_price(&self.prices, &known)),
        };
        let is_estimated = !is_reported || estimated_spend > 0;
        Split { is_estimated, estimated_spend, items: Items::new(known, unpriced) }
    }

    /// Returns the stated spend, or the price of `billed`, or else that of the usage. If a part has
    /// no price, the spend stays as `before`, unless from level 10 on the other parts cost more.
    fn price_report(
        &mut self,
        report: &Report,
        usage: Option<&Load>,
        level: u32,
        before: u64,
    ) -> u64 {
        let parts = report.billed.map(<[_]>::to_vec).or(usage.map(parts_of));
        let (None, Some(parts)) = (report.spend, parts) else {
            return report.spend.unwrap_or(before);
        };
        let whole = price(&self.prices, &parts, if level > 9 { report_rate } else { load_rate });
        self.is_unpriced = whole.is_none();
        let rest =
            price(&self.prices, &parts, |prices, name| report_rate(prices, name).or(Some(0)));
        whole.unwrap_or(before.max(rest.filter(|_| level > 9).unwrap_or(0)))
    }

    /// Raises `floor` to the highest price of the totals that have been reported so far.
    fn raise_floor(&mut self) {
        let [a, b] = self.highest().map(Option::unwrap_or_default);
        let scalars = self.reports.iter().filter_map(|used| match used {
            Used::Scalar(units) => Some(Load::Scalar(*units)),
            Used::Map(_) => None,
        });
        let totals = scalars.chain([Load::Scalar(0), Load::Map { a, b }]);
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
