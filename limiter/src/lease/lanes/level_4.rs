//! The rules for lanes that only feature level 4 has, and that its logs need in order to replay.
//!
//! A lane's counters follow the spec by position, so every change visits all lanes. A report moves a
//! lane's virtual time by the difference to the load.

use crate::limit::{Counter, HeldCost, Limit, part};
use crate::model::ids::{LeaseSeq, ResourceId};
use crate::model::lane::LaneAmounts;
use crate::model::load::Load;
use crate::model::spec::{Cost, LimitSpec, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lanes::stride::virtual_cost;
use crate::state::lanes::{LANE_RULES, LaneRecord};
use crate::state::resource::ResourceRecord;
use crate::state::violation::InvariantViolation;

impl State {
    /// Carries the usage of every lane over from the previous spec of its resource. O(lanes).
    pub(crate) fn respec_level_4_lanes(
        &mut self,
        now: LogTime,
        id: ResourceId,
        before: &ResourceSpec,
    ) -> Result<(), InvariantViolation> {
        if let Some(clock) = self.records.edit_resource(id)?.lane_clock_mut() {
            clock.epoch = clock.epoch.wrapping_add(1);
        }
        let held = self.held_by_lane(id);
        self.edit_lanes(id, |resource, lane| {
            let (old, new) = (before.lane(&lane.name), resource.spec.lane(&lane.name));
            let held = held.get(&lane.name).map_or(&[][..], Vec::as_slice);
            let convert = |old: &LaneAmounts, new: &LaneAmounts, known: &[Counter]| {
                let mut known = known.to_vec();
                let copy =
                    |limit: Limit<'_, &mut Counter>| (limit.spec.clone(), limit.counter.clone());
                let known: Vec<_> = map_parts(before, old, &mut known, copy).collect();
                counters(resource, new, &known, held, now)
            };
            lane.ceilings = convert(&old.max, &new.max, &lane.ceilings);
            lane.reserves = convert(&old.reserve, &new.reserve, &lane.reserves);
        })
    }

    /// Moves the fixed windows of every lane to the periods of its resource. O(lanes).
    pub(crate) fn reset_level_4_lanes(&mut self, id: ResourceId) -> Result<(), InvariantViolation> {
        self.edit_lanes(id, |resource, lane| {
            for counter in lane.ceilings.iter_mut().chain(&mut lane.reserves) {
                let whole = resource.counters.iter().find(|whole| whole.id == counter.id);
                whole.into_iter().for_each(|whole| counter.follow_period(whole));
            }
        })
    }

    fn edit_lanes(
        &mut self,
        id: ResourceId,
        change: impl Fn(&ResourceRecord, &mut LaneRecord),
    ) -> Result<(), InvariantViolation> {
        if self.records.resource(id)?.live.lanes.is_none() {
            return Ok(());
        }
        let Some(resource) = self.records.resources.get_mut(id) else { return Ok(()) };
        let order = resource.live.lanes.get_or_insert_default();
        for lane_id in &order.all {
            let Some(lane) = self.records.lanes.get_mut(*lane_id) else { continue };
            change(&resource.record, self.records.changes.edit(lane_id.key(), &mut lane.record));
            order.changed.push(*lane_id);
        }
        Ok(())
    }

    /// Corrects the virtual time of a lease's lane from one scalar usage to another.
    pub(crate) fn correct_virtual_time(
        &mut self,
        id: ResourceId,
        seq: LeaseSeq,
        before: u64,
        after: u64,
    ) {
        let Some(lane) = self.edit_lane(id, seq) else { return };
        let (lease, record, spec, clock) =
            (lane.lease, lane.record, &lane.resource.spec, lane.clock);
        if after == before
            || (after < before && lease.share.as_ref().is_some_and(|share| share.earns_no_credit))
        {
            return;
        }
        let cost = |load| virtual_cost(load, spec.lane(&record.name).weight);
        let time =
            record.times.find(lease.priority).unwrap_or_else(|| clock.times.get(lease.priority));
        let time = time.saturating_add(cost(after)).saturating_sub(cost(before));
        record.times.set(lease.priority, time);
        record.idle_until = None;
    }
}

/// Maps the ceilings or the reserves of a lane, as limits.
pub(super) fn map_parts<T>(
    spec: &ResourceSpec,
    amounts: &LaneAmounts,
    counters: &mut [Counter],
    mut map: impl FnMut(Limit<'_, &mut Counter>) -> T,
) -> impl Iterator<Item = T> {
    amounts.iter().zip(counters).filter_map(move |((name, quota), counter)| {
        let spec = part::spec_of(spec.limits.get(name)?, *quota, spec.feedback);
        Some(map(Limit { name, spec: &spec, counter, reserved: 0 }))
    })
}

/// The counters for a lane's ceilings or reserves. Usage carries over from the `known` ones
/// wherever that of the whole limit did.
pub(super) fn counters(
    resource: &ResourceRecord,
    amounts: &LaneAmounts,
    known: &[(LimitSpec, Counter)],
    held: &[Load],
    now: LogTime,
) -> Vec<Counter> {
    let held = |cost: &Cost| HeldCost(held.iter().map(|load| u128::from(load.cost(cost))).sum());
    let epoch = resource.lane_clock().map_or(0, |clock| clock.epoch);
    let mut counters = Vec::with_capacity(amounts.len());
    counters.extend(resource.limits().filter_map(|whole| {
        let spec = part::spec_of(whole.spec, *amounts.get(whole.name)?, resource.spec.feedback);
        let id = whole.counter.id;
        let mut counter = match known.iter().find(|(_, counter)| counter.id == id).cloned() {
            Some((before, mut counter)) => {
                counter.respec(&before, &spec, now, held);
                counter.cap_backlog(&spec, LANE_RULES);
                counter
            }
            None => Counter { epoch, ..Counter::new(id, &spec, now, held) },
        };
        counter.follow_period(whole.counter);
        Some(counter)
    }));
    counters
}
