//! Moves the virtual time of a lane: when it takes a turn, and when its usage is reported.

use crate::caps;
use crate::collections::lanes::order::Turn;
use crate::lease::lanes::accounts::EditLane;
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::spec::Cost;
use crate::state::State;
use crate::state::lanes::binding::Binding;
use crate::state::lanes::parts::PartSizes;
use crate::state::lanes::standing::{Averages, HeadStride, Measure, UsageRatio};
use crate::state::lease::ReportedUsage;
use crate::state::resource::ResourceRecord;

/// The way in which a lease got its grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entitlement {
    Turn,
    Reserve,
    /// A fast grant that overtook a waiter.
    Block,
}

impl EditLane<'_> {
    fn weight(&self) -> u128 {
        self.resource.spec.lane(&self.record.name).weight.max(1).into()
    }

    /// Advances the lane by the turn of its lease.
    pub fn take_turn(&mut self, turn: Turn, head: HeadStride, entitlement: Entitlement) {
        let (weight, clock) = (self.weight(), self.clock.times.get(turn.priority));
        let Some(standing) = &mut self.record.standing else { return };
        // No lane has been put at a disadvantage by a turn without rivals.
        if !self.has_rival {
            standing.credit = 0;
        }
        let stride = head.ratio.of(head.stride);
        let mut time = turn.finish.saturating_sub(standing.spend_credit(stride / 2) / weight);
        if entitlement == Entitlement::Reserve {
            // A lane whose reserve exceeds its share owes nothing for the difference.
            let sizes = PartSizes::new(self.resource, &standing.parts);
            let lead = sizes.reserved_of(self.resource.debt_max(stride)) / weight;
            let start = turn.finish.saturating_sub(stride / weight);
            time = time.min(clock.saturating_add(lead).max(start));
        }
        self.record.times.set(turn.priority, time);
    }

    /// Corrects the stride that the lane has paid for its lease, whose load has the stride `estimated`.
    fn settle(&mut self, paid: u128, due: u128, estimated: u128) {
        let (priority, weight) = (self.lease.priority, self.weight());
        let (clock, most) = (self.clock.times.get(priority), self.resource.debt_max(estimated));
        let time = self.record.times.find(priority).unwrap_or(clock);
        let Some(standing) = self.record.standing.as_mut().filter(|_| due != paid) else { return };
        let time = if due > paid {
            let debt = due - paid - standing.spend_credit(due - paid);
            time.saturating_add(debt / weight).min(clock.saturating_add(most / weight).max(time))
        } else {
            let back = ((paid - due) / weight).min(time.saturating_sub(clock));
            if self.has_rival && self.lease.share.as_ref().is_none_or(|it| !it.earns_no_credit) {
                let most = most / u128::from(caps::LANE_SLACK_DIVISOR);
                standing.credit = (standing.credit + (paid - due - back * weight)).min(most);
            }
            time - back
        };
        self.record.times.set(priority, time);
        self.record.idle_until = None;
    }
}

impl State {
    /// Edits the search for the limit that binds, if a resource has a choice.
    pub(crate) fn edit_binding(
        &mut self,
        id: ResourceId,
        change: impl FnOnce(&mut Binding, &ResourceRecord),
    ) -> Option<()> {
        self.records.resources.get(id).filter(|it| it.counters.len() > 1)?.fairness()?;
        let record = self.records.edit_resource(id).ok()?;
        let mut binding = std::mem::take(&mut record.fairness_mut()?.binding);
        change(&mut binding, record);
        record.fairness_mut().map(|fairness| fairness.binding = binding)
    }

    /// Settles the turn of a lease with a report, given the usage known before and after it. Only a
    /// final one refunds, and counts what it does not name as the load.
    pub(crate) fn correct_turn(
        &mut self,
        id: ResourceId,
        seq: LeaseSeq,
        before: &ReportedUsage,
        after: &ReportedUsage,
        is_final: bool,
    ) -> Option<()> {
        self.records.resources.get(id)?.fairness()?;
        let now = self.now();
        let mut lane = self.edit_lane(id, seq)?;
        let (lease, resource) = (lane.lease, lane.resource);
        let stride = |usage: &ReportedUsage, or_load: bool| {
            resource.stride(|cost| {
                let load = lease.load.cost(cost);
                let units = usage.of(cost).unwrap_or(if or_load { load } else { 0 });
                if resource.keeps_unused(cost) { units.max(load) } else { units }
            })
        };
        let (estimated, used) = (resource.stride_of(&lease.load), stride(after, is_final));
        let hold = (is_final && lease.is_held() && resource.measures_holds())
            .then(|| UsageRatio::of_hold(now.since_us(lease.origin().at)));
        let paid = lease.share.as_ref().and_then(|share| share.paid);
        let (paid_in, ratio) = paid.unwrap_or((Measure::Report, UsageRatio::FULL));

        let (measure, paid) = (resource.measure(), ratio.of(estimated));
        match (paid_in, measure, hold) {
            (Measure::Report, Measure::Report, _) => {
                let paid = paid.max(before.total.map_or(0, |_| stride(before, false)));
                lane.settle(paid, if is_final { used } else { used.max(paid) }, estimated);
            }
            (Measure::Hold, Measure::Hold, Some(hold)) => {
                lane.settle(paid, hold.of(estimated), estimated);
            }
            // A stride in one measure cannot be corrected in the other.
            (Measure::Report | Measure::Hold, ..) => {}
        }
        if !is_final {
            return Some(());
        }

        // A request that was rejected or never sent says nothing about the next ones.
        if after.total != Some(0) {
            let report =
                (measure == Measure::Report).then(|| UsageRatio::of_report(used, estimated));
            self.learn(id, seq, [(Measure::Report, report), (Measure::Hold, hold)]);
        }
        let load = self.records.leases.get(seq)?.load.clone();
        self.edit_binding(id, |binding, resource| {
            binding.note_report(&load, |cost| after.of(cost), resource.limits());
        })
    }

    /// Adds the ratios of a lease to the averages of its lane and of its resource.
    fn learn(
        &mut self,
        id: ResourceId,
        seq: LeaseSeq,
        ratios: [(Measure, Option<UsageRatio>); 2],
    ) -> Option<()> {
        let ratios = ratios.into_iter().filter_map(|(measure, ratio)| Some((measure, ratio?)));
        let learns_holds = self.level().learns_holds();
        let learn = |averages: &mut Averages, others: Averages| {
            for (measure, ratio) in ratios.clone() {
                averages.learn(measure, ratio, others);
                if learns_holds && measure == Measure::Hold {
                    averages.cap_hold(ratio);
                }
            }
        };
        let all = &mut self.records.edit_resource(id).ok()?.fairness_mut()?.averages;
        let before = *all;
        learn(all, Averages::default());
        learn(&mut self.edit_lane(id, seq)?.record.standing.as_mut()?.averages, before);
        Some(())
    }

    /// Settles the turn of a held lease that ends without a final report. It has used its load, or
    /// more if it has said so.
    pub(crate) fn correct_unreported(&mut self, id: ResourceId, seq: LeaseSeq) -> Option<()> {
        self.records.resources.get(id)?.fairness()?;
        let lease = self.records.leases.get(seq).filter(|lease| lease.is_held())?;
        let before = lease.progress.as_ref().map(|it| it.usage.clone()).unwrap_or_default();
        let mut after = before.clone();
        after.total = after.total.map(|total| total.max(lease.load.total()));
        for (name, units) in lease.load.dimensions() {
            after.dimensions.entry(name.clone()).and_modify(|used| *used = units.max(*used));
        }
        self.correct_turn(id, seq, &before, &after, true)
    }
}

impl ReportedUsage {
    /// The reported units of a cost, if any.
    fn of(&self, cost: &Cost) -> Option<u64> {
        match cost {
            Cost::One => None,
            Cost::Load => self.total,
            Cost::Dimension(name) => self.dimensions.get(name).copied(),
        }
    }
}
