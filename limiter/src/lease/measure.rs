//! Divides the final bill of a lease into its measured and its estimated part.
//!
//! Only reported units at an explicit price are measured. Suppose that a stream was stopped
//! after it had reported 1,000 input tokens, 800 of which were written to a cache that has no price. The
//! other 200 are then measured, and so is the fee per request. The cache and the output are an estimate.

use smallvec::SmallVec;

use crate::lease::billing::UsageReport;
use crate::model::command::Basis;
use crate::model::ids::LeaseSeq;
use crate::model::load::Load;
use crate::model::name::LimitName;
use crate::model::price::Prices;
use crate::state::State;
use crate::state::bill::Bill;
use crate::state::lease::LeaseRecord;
use crate::state::violation::InvariantViolation;

/// The measured part of a lease's cost. The default describes a lease without a report.
#[derive(Debug, Default)]
pub(crate) struct Measure {
    /// True if nothing is an estimate.
    pub is_measured: bool,
    /// The part of the spend that is measured although the rest is not.
    pub measured_spend: u64,
    /// The units that were reported and not guessed.
    pub known: Option<Load>,
    /// True if the lease certainly owes a fee per request.
    pub has_fee: bool,
    /// The dimensions in the report whose own price is missing.
    pub unpriced: SmallVec<[LimitName; 1]>,
}

impl Measure {
    /// The measure of a bill that is either all measured or all estimated.
    pub fn not_itemized(is_measured: bool) -> Self {
        Self { is_measured, ..Self::default() }
    }

    pub fn estimated_part_of(&self, spend: Option<u64>) -> u64 {
        spend.filter(|_| !self.is_measured).unwrap_or(0).saturating_sub(self.measured_spend)
    }

    /// The known units by the key of their price.
    pub fn billed(&self) -> impl Iterator<Item = (&str, u64)> {
        let scalar = self.known.iter().filter(|it| matches!(it, Load::Scalar(_)));
        let dimensions = self.known.iter().flat_map(Load::dimensions);
        (self.has_fee.then_some(("one", 1)).into_iter())
            .chain(scalar.map(|load| ("load", load.total())))
            .chain(dimensions.map(|(name, units)| (name.as_str(), units)))
            .filter(|(_, units)| *units > 0)
    }
}

impl State {
    /// Measures a lease whose bill a release has just corrected. `usage` is as for
    /// [`State::correct_bill`].
    pub(crate) fn measure(
        &mut self,
        seq: LeaseSeq,
        report: UsageReport<'_>,
        usage: Option<&Load>,
    ) -> Result<Measure, InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let is_complete = report.is_complete(lease, usage);
        let bill = lease.bill.as_deref().filter(|it| self.level().itemizes_bills() && !it.is_paid);
        let Some((bill, spend)) = bill.and_then(|bill| Some((bill, bill.spend?))) else {
            return Ok(Measure::not_itemized(
                is_complete && report.details().estimated_part.is_none(),
            ));
        };
        let known = report.known(lease, usage, is_complete);
        let measure = match report.details().spend {
            Some(_) => report.measure_stated(spend, known),
            None => report.measure_priced(&bill.prices, spend, known, usage, is_complete),
        };
        let estimated_spend = measure.estimated_part_of(Some(spend));
        if estimated_spend > 0 {
            let bill = self.records.edit_lease(seq)?.bill.get_or_insert_default();
            bill.estimated_spend = estimated_spend;
        }
        Ok(measure)
    }
}

impl UsageReport<'_> {
    fn is_stated_as_real(self) -> bool {
        matches!(self.basis, Basis::Unstated | Basis::Measured)
    }

    /// The units that the holder has reported, and has not guessed.
    fn known(self, lease: &LeaseRecord, usage: Option<&Load>, is_complete: bool) -> Option<Load> {
        match (self.billed, &self.details().estimated_part) {
            _ if !self.is_stated_as_real() => None,
            (Some(billed), Some(guessed)) => Some(billed.less(guessed)),
            (Some(billed), None) => Some(billed.clone()),
            (None, _) if is_complete => usage.cloned().or_else(|| lease.reported()),
            (None, _) => self.used.cloned(),
        }
    }

    /// Measures a spend that the holder has computed.
    fn measure_stated(self, spend: u64, known: Option<Load>) -> Measure {
        let is_guess = !self.is_stated_as_real() || self.details().estimated_part.is_some();
        let estimated = self.details().estimated_spend.unwrap_or(if is_guess { spend } else { 0 });
        Measure {
            is_measured: !is_guess && estimated == 0,
            measured_spend: spend.saturating_sub(estimated),
            known: known.filter(|known| matches!(known, Load::Map(_))),
            ..Measure::default()
        }
    }

    /// Measures a spend that was computed from the prices.
    fn measure_priced(
        self,
        prices: &Prices,
        spend: u64,
        known: Option<Load>,
        usage: Option<&Load>,
        is_complete: bool,
    ) -> Measure {
        // A request that has failed without any report may never have arrived.
        let was_served = is_complete || (self.is_stated_as_real() && !self.has_failed);
        let is_unpriced =
            |(name, units): &(&LimitName, u64)| *units > 0 && prices.given(name.as_str()).is_none();
        let reported = self.billed.or(usage).or(known.as_ref()).into_iter();
        let unpriced = reported.flat_map(Load::dimensions).filter(is_unpriced);
        let mut measure = Measure {
            unpriced: unpriced.map(|(name, _)| name.clone()).collect(),
            has_fee: was_served && prices.given("one").is_some_and(|fee| fee > 0),
            known: known.filter(|it| matches!(it, Load::Map(_)) || prices.given("load").is_some()),
            ..Measure::default()
        };
        measure.measured_spend = prices.spend_of_given(measure.billed()).min(spend);
        let is_reported = (is_complete && self.details().estimated_part.is_none())
            || (was_served && prices.is_fee());
        // With every price given, only higher running totals can make the two amounts differ.
        measure.is_measured =
            is_reported && (measure.unpriced.is_empty() || measure.measured_spend == spend);
        measure
    }

    /// Returns true if the bill of a lease, which this release has corrected, is based on all of its real usage.
    fn is_complete(self, lease: &LeaseRecord, usage: Option<&Load>) -> bool {
        let has_totals = lease.has_totals();
        let is_known = match lease.bill.as_deref() {
            Some(Bill { unpriced: Some(_), .. }) => false,
            Some(Bill { spend: Some(_), .. }) if self.billed.is_some() => true,
            Some(Bill { spend: Some(_), .. }) if usage.is_some() => !self.keeps_reservation(lease),
            // Running totals alone do not replace a higher reservation.
            Some(Bill { spend: Some(spend), floor, .. }) => has_totals && spend <= floor,
            Some(_) | None => usage.is_some() || has_totals,
        };
        is_known && self.is_stated_as_real()
    }

    /// Returns true if `used` omits a dimension, whose load then stands for its usage.
    fn keeps_reservation(self, lease: &LeaseRecord) -> bool {
        let Some(used @ Load::Map(_)) = self.used else { return false };
        lease.load.dimensions().any(|(name, units)| {
            let total = lease.progress.as_ref().and_then(|it| it.usage.dimensions.get(name));
            used.dimension(name.as_str()).is_none() && units > total.copied().unwrap_or(0)
        })
    }
}
