//! Splits the bill of a lease into a measured and an estimated part.
//!
//! Suppose that input costs 1 and output 10, and that a release bills 20 input, 7 `cache_read` and 5
//! output, of which 4 are a guess. Of the spend of 77, the guess makes 40 an estimate, and the
//! missing price of `cache_read` another 7.

use std::collections::{BTreeMap, BTreeSet};

use ratequeue_limiter::{Load, Prices, WorkOutcome};

use super::prices::{own_rate, parts, total};
use super::request::dimension;
use super::usage::Report;

/// The effect of a lease on the fields of a row that tell how certain its spend is.
#[derive(Debug, Clone, Default)]
pub struct Measure {
    pub is_estimated: bool,
    pub estimated_spend: u64,
    pub billed: BTreeMap<String, u64>,
    pub unpriced: BTreeSet<String>,
}

impl Measure {
    /// A bill that is measured or estimated as a whole.
    pub fn whole(spend: Option<u64>, is_measured: bool) -> Self {
        let estimated_spend = spend.filter(|_| !is_measured).unwrap_or(0);
        Self { is_estimated: !is_measured, estimated_spend, ..Self::default() }
    }
}

/// The statement of a release about the bill of a lease with a spend.
pub struct Statement<'a> {
    pub report: Report<'a>,
    /// The usage, completed by the load and by earlier reports.
    pub usage: Option<&'a Load>,
    /// True if the spend is the price of all real usage.
    pub is_complete: bool,
}

impl Statement<'_> {
    /// The nonzero units that were reported and not guessed.
    fn known(&self) -> BTreeMap<String, u64> {
        let usage = if self.is_complete { self.usage } else { self.report.used };
        let units = self.report.billed.or(usage).filter(|_| self.report.is_real());
        let guessed = |name| self.report.guess().and_then(|it| dimension(it, name)).unwrap_or(0);
        let known = units.into_iter().flat_map(parts);
        let known =
            known.map(|(name, units)| (name.to_owned(), units.saturating_sub(guessed(name))));
        known.filter(|(_, units)| *units > 0).collect()
    }

    /// Itemizes a spend that the release has stated. It replaces the prices, and with them the fee.
    pub fn of_stated(&self, spend: u64, estimate: Option<u64>) -> Measure {
        let has_guess = !self.report.is_real() || self.report.guess().is_some();
        let estimated_spend = estimate.unwrap_or(u64::from(has_guess) * spend).min(spend);
        let mut billed = self.known();
        billed.remove("load");
        let is_estimated = has_guess || estimated_spend > 0;
        Measure { is_estimated, estimated_spend, billed, ..Measure::default() }
    }

    /// Itemizes a spend that these prices gave. `is_fee_only` tells that the price of `load` is only
    /// implied.
    pub fn of_priced(&self, spend: u64, prices: &Prices, is_fee_only: bool) -> Measure {
        let has_failed = self.report.outcome == Some(WorkOutcome::Failed);
        let was_served = self.is_complete || (self.report.is_real() && !has_failed);
        let mut billed = self.known();
        if is_fee_only || own_rate(prices, "load").is_none() {
            billed.remove("load");
        }
        let has_fee = was_served && own_rate(prices, "one") > Some(0);
        billed.extend(has_fee.then(|| ("one".to_owned(), 1)));

        let reported = self.report.billed.or(self.usage).into_iter().flat_map(Load::dimensions);
        let unpriced: BTreeSet<_> = reported
            .filter(|(name, units)| *units > 0 && own_rate(prices, name.as_str()).is_none())
            .map(|(name, _)| name.to_string())
            .collect();
        let is_reported =
            (self.is_complete && self.report.guess().is_none()) || (was_served && is_fee_only);
        // Running totals can keep the spend above the price of a complete report.
        let measured = if is_reported && unpriced.is_empty() {
            spend
        } else {
            total(billed.iter().filter_map(|(name, units)| Some((own_rate(prices, name)?, *units))))
        };
        let estimated_spend = spend.saturating_sub(measured);
        Measure {
            is_estimated: !is_reported || estimated_spend > 0,
            estimated_spend,
            billed,
            unpriced,
        }
    }
}
