//! Counts a lease in daily usage. `state/daily/` keeps the rows.

use crate::model::ids::LeaseSeq;
use crate::model::load::Load;
use crate::model::name::{LaneName, RowName};
use crate::state::State;
use crate::state::bill::Adoption;
use crate::state::daily::row::Increment;
use crate::state::violation::InvariantViolation;

impl State {
    /// Counts a lease that has been released or has expired, with its reported usage.
    pub(crate) fn count_lease(
        &mut self,
        seq: LeaseSeq,
        reported: Option<Load>,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.edit_lease(seq)?;
        let (load, lane) = match lease.bill.as_mut().and_then(|bill| bill.adoption.as_deref_mut()) {
            None => (lease.load.clone(), lease.lane().clone()),
            Some(Adoption::Settled { load, lane }) => (load.clone(), lane.clone()),
            Some(adoption) => {
                *adoption = Adoption::Ended { reported };
                return Ok(());
            }
        };
        let usage = reported.as_ref().unwrap_or(&load);
        let more = Increment {
            leases: 1,
            estimated: reported.is_none().into(),
            used: usage.total(),
            spend: lease.spend(),
            estimated_spend: lease.spend().filter(|_| reported.is_none()).unwrap_or(0),
            dimensions: usage.dimensions().map(|(name, units)| (name.as_str(), units)).collect(),
        };
        self.count(seq, &lane, &more)
    }

    /// Counts what the release of an expired lease reports beyond its usage and spend at the expiry.
    pub(crate) fn count_excess(
        &mut self,
        seq: LeaseSeq,
        (earlier, spent): (Option<Load>, Option<u64>),
        reported: Option<Load>,
    ) -> Result<(), InvariantViolation> {
        let lease = self.records.lease(seq)?;
        let (load, lane) = match lease.bill.as_ref().and_then(|bill| bill.adoption.as_deref()) {
            None => (&lease.load, lease.lane().clone()),
            Some(Adoption::Settled { load, lane }) => (load, lane.clone()),
            Some(_) => return self.count_lease(seq, reported.or(earlier)),
        };
        let counted = earlier.as_ref().unwrap_or(load);
        let dimensions = reported.iter().flat_map(Load::dimensions).filter_map(|(name, units)| {
            let excess = units.saturating_sub(counted.dimension(name.as_str()).unwrap_or(0));
            (excess > 0).then_some((name.as_str(), excess))
        });
        let more = Increment {
            leases: 0,
            estimated: 0,
            estimated_spend: 0,
            used: reported
                .as_ref()
                .map_or(0, |usage| usage.total().saturating_sub(counted.total())),
            spend: lease.spend().zip(spent).map(|(spend, spent)| spend.saturating_sub(spent)),
            dimensions: dimensions.collect(),
        };
        let is_any = more.used > 0 || more.spend > Some(0) || !more.dimensions.is_empty();
        if is_any { self.count(seq, &lane, &more) } else { Ok(()) }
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
            Adoption::Ended { reported } => self.count_lease(seq, reported),
            Adoption::Unsettled | Adoption::Settled { .. } => Ok(()),
        }
    }

    fn count(
        &mut self,
        seq: LeaseSeq,
        lane: &LaneName,
        more: &Increment<'_>,
    ) -> Result<(), InvariantViolation> {
        let resource = self.records.resource(self.records.lease(seq)?.resource)?;
        if resource.spec.keeps_usage(self.level()) {
            self.add_usage(RowName::pair(&resource.name, lane), resource.spec.usage_days, more);
        }
        Ok(())
    }
}
