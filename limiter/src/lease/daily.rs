//! Counts a lease in daily usage. `state/daily/` keeps the rows.

use crate::lease::measure::Measure;
use crate::model::ids::LeaseSeq;
use crate::model::load::Load;
use crate::model::name::{LaneName, RowName};
use crate::state::State;
use crate::state::bill::Adoption;
use crate::state::daily::row::{Increment, Posting};
use crate::state::lease::LeaseRecord;
use crate::state::violation::InvariantViolation;

impl State {
    /// Counts a lease that has been released or has expired, with its reported usage.
    pub(crate) fn count_lease(
        &mut self,
        seq: LeaseSeq,
        reported: Option<Load>,
        measure: &Measure,
    ) -> Result<(), InvariantViolation> {
        let unmarked = Measure::not_itemized(reported.is_some());
        let measure = if self.level().marks_estimates() { measure } else { &unmarked };
        let lease = self.records.lease(seq)?;
        let Some((load, lane)) = terms(lease) else {
            return self.await_settle(
                seq,
                match reported {
                    Some(reported) if !measure.is_measured => Adoption::Estimated { reported },
                    reported => Adoption::Ended { reported },
                },
            );
        };
        let (usage, lane) = (reported.unwrap_or_else(|| load.clone()), lane.clone());
        let has_expired = lease.expiry().is_some();
        let posting = self.count(seq, &lane, &increment(&usage, lease.spend(), measure))?;
        if has_expired && let Some(bill) = &mut self.records.edit_lease(seq)?.bill {
            bill.expiry.iter_mut().for_each(|expiry| expiry.posting = posting);
        }
        Ok(())
    }

    /// Replaces the running `totals` and the spend that were counted at an expiry. `report` is as for
    /// [`State::count_lease`], or `None` if the lease does not count.
    pub(crate) fn recount_lease(
        &mut self,
        seq: LeaseSeq,
        totals: Option<&Load>,
        spent: Option<u64>,
        report: Option<(Option<Load>, Measure)>,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let Some((load, lane)) = terms(lease) else {
            return match report {
                Some((reported, measure)) => self.count_lease(seq, reported, &measure),
                None => self.await_settle(seq, Adoption::Unsettled),
            };
        };
        let Some(posting) = lease.expiry().and_then(|expiry| expiry.posting) else { return Ok(()) };
        let (load, pair) = (load.clone(), RowName::pair(&lease.resource_name, lane));
        let new = report.as_ref().map_or_else(Increment::default, |(reported, measure)| {
            increment(reported.as_ref().unwrap_or(&load), lease.spend(), measure)
        });
        let unreported = Measure::default();
        self.amend_usage(
            pair,
            posting,
            &increment(totals.unwrap_or(&load), spent, &unreported),
            &new,
        );
        Ok(())
    }

    /// Records how an adopted permit will count once it is settled.
    fn await_settle(&mut self, seq: LeaseSeq, end: Adoption) -> Result<(), InvariantViolation> {
        if let Some(bill) = &mut self.records.edit_lease(seq)?.bill {
            bill.adoption = Some(Box::new(end));
        }
        Ok(())
    }

    /// Counts the usage and spend that a late report adds to a lease that expired below level 6.
    pub(crate) fn count_excess(
        &mut self,
        seq: LeaseSeq,
        earlier: Option<Load>,
        spent: Option<u64>,
        reported: Option<Load>,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let Some((load, lane)) = terms(lease) else {
            return self.await_settle(seq, Adoption::Ended { reported: reported.or(earlier) });
        };
        let counted = earlier.as_ref().unwrap_or(load);
        let dimensions = reported.iter().flat_map(Load::dimensions).filter_map(|(name, units)| {
            let excess = units.saturating_sub(counted.dimension(name.as_str()).unwrap_or(0));
            (excess > 0).then_some((name.as_str(), excess))
        });
        let more = Increment {
            used: reported
                .as_ref()
                .map_or(0, |usage| usage.total().saturating_sub(counted.total())),
            spend: lease.spend().zip(spent).map(|(spend, spent)| spend.saturating_sub(spent)),
            dimensions: dimensions.collect(),
            ..Increment::default()
        };
        let is_any = more.used > 0 || more.spend > Some(0) || !more.dimensions.is_empty();
        if is_any { self.count(seq, &lane.clone(), &more).map(drop) } else { Ok(()) }
    }

    /// Records the load and the lane of an adopted permit, and counts it if it has ended.
    pub(crate) fn count_adopted(
        &mut self,
        seq: LeaseSeq,
        load: &Load,
        lane: Option<LaneName>,
    ) -> Result<(), InvariantViolation> {
        if self.records.leases.get(seq).is_none_or(|lease| lease.bill.is_none()) {
            return Ok(());
        }
        let bill = self.records.edit_lease(seq)?.bill.as_mut();
        let Some(adoption) = bill.and_then(|bill| bill.adoption.as_deref_mut()) else {
            return Ok(());
        };
        let settled =
            Adoption::Settled { load: load.clone(), lane: lane.unwrap_or(LaneName::DEFAULT) };
        match std::mem::replace(adoption, settled) {
            Adoption::Ended { reported } => {
                let measure = Measure::not_itemized(reported.is_some());
                self.count_lease(seq, reported, &measure)
            }
            Adoption::Estimated { reported } => {
                self.count_lease(seq, Some(reported), &Measure::default())
            }
            Adoption::Unsettled | Adoption::Settled { .. } => Ok(()),
        }
    }

    fn count(
        &mut self,
        seq: LeaseSeq,
        lane: &LaneName,
        more: &Increment<'_>,
    ) -> Result<Option<Posting>, InvariantViolation> {
        let resource = self.records.resource(self.records.lease(seq)?.resource)?;
        if !resource.spec.keeps_usage(self.level()) {
            return Ok(None);
        }
        Ok(Some(self.add_usage(
            RowName::pair(&resource.name, lane),
            resource.spec.usage_days,
            more,
        )))
    }
}

/// The load and the lane of a lease; `None` for an adopted permit that has not been settled.
fn terms(lease: &LeaseRecord) -> Option<(&Load, &LaneName)> {
    match lease.bill.as_ref().and_then(|bill| bill.adoption.as_deref()) {
        None => Some((&lease.load, lease.lane())),
        Some(Adoption::Settled { load, lane }) => Some((load, lane)),
        Some(_) => None,
    }
}

/// The contribution of one lease to a row.
fn increment<'a>(usage: &'a Load, spend: Option<u64>, measure: &'a Measure) -> Increment<'a> {
    Increment {
        leases: 1,
        estimated: (!measure.is_measured).into(),
        used: usage.total(),
        spend,
        estimated_spend: measure.estimated_part_of(spend),
        dimensions: usage.dimensions().map(|(name, units)| (name.as_str(), units)).collect(),
        billed: measure.billed().collect(),
        unpriced: measure.unpriced.iter().map(|name| name.as_str()).collect(),
    }
}
