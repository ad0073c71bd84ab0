//! Carries a change of the spec, a calendar reset or a feature level through to a resource's lanes.
//!
//! There may be 200,000 of them. So such an event only starts a new epoch. A lane catches up with it
//! when it is next used, and a sweep visits the others in bounded steps.

use std::collections::BTreeMap;

use crate::model::ids::{LaneId, ResourceId};
use crate::model::load::Load;
use crate::model::name::LaneName;
use crate::model::spec::{Cost, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lanes::standing::{LaneSweep, Standing};
use crate::state::violation::InvariantViolation;

impl State {
    /// Updates the lanes of a resource to its spec, which has replaced `before`.
    pub(crate) fn respec_lanes(
        &mut self,
        now: LogTime,
        id: ResourceId,
        before: &ResourceSpec,
    ) -> Result<(), InvariantViolation> {
        let resource = self.records.resource(id)?;
        if resource.live.lanes.is_none() {
            let needs_lanes = !resource.spec.lanes.is_empty() && !resource.live.timers.is_empty();
            return if needs_lanes { self.start_lanes(now, id) } else { Ok(()) };
        }
        if resource.has_level_4_lanes() {
            return self.respec_level_4_lanes(now, id, before);
        }
        // The counters of level 4 cannot be read without their spec.
        if resource.fairness().and_then(|all| all.sweep).is_some_and(|sweep| sweep.upgrades) {
            let lanes = resource.live.lanes.iter().flat_map(|order| order.all.iter().copied());
            lanes.collect::<Vec<_>>().into_iter().for_each(|lane| self.upgrade_lane(lane, before));
        }
        self.begin_lane_epoch(id, false)
    }

    /// Has the fixed windows of every lane follow the periods of its resource.
    pub(crate) fn reset_lanes(&mut self, id: ResourceId) -> Result<(), InvariantViolation> {
        let resource = self.records.resource(id)?;
        match resource.lane_clock() {
            Some(_) if resource.has_level_4_lanes() => self.reset_level_4_lanes(id),
            Some(_) => self.begin_lane_epoch(id, false),
            None => Ok(()),
        }
    }

    /// Moves the lanes of every resource to the group's new level, which is at least 5. O(resources).
    pub(crate) fn upgrade_lanes(&mut self) -> Result<(), InvariantViolation> {
        let resources = self.records.resources.iter();
        let laned =
            resources.filter(|(_, resource)| resource.live.lanes.is_some() && !resource.deleted);
        for id in laned.map(|(id, _)| id).collect::<Vec<_>>() {
            let (level, resource) = (self.level(), self.records.resource(id)?);
            let (upgrades, measures_holds) =
                (resource.has_level_4_lanes(), resource.measures_holds());
            if let Some(clock) = self.records.edit_resource(id)?.lane_clock_mut() {
                clock.follow(level);
            }
            // The new epoch computes the strides of the waiters again.
            if upgrades || measures_holds {
                self.begin_lane_epoch(id, upgrades)?;
                self.finish_lanes(self.now(), id)?;
            }
        }
        Ok(())
    }

    /// Switches lanes from sharing the load to sharing the time of slots, if the load of a new request
    /// has dimensions. That lasts until the last lane is evicted.
    pub(crate) fn note_dimensions(
        &mut self,
        id: ResourceId,
        lane: &LaneName,
        load: &Load,
    ) -> Result<(), InvariantViolation> {
        if matches!(load, Load::Scalar(_)) || !self.level().learns_holds() {
            return Ok(());
        }
        let resource = self.records.resource(id)?;
        let Some(order) = resource.live.lanes.as_ref().filter(|_| resource.shares_load()) else {
            return Ok(());
        };
        let has_old_strides = order.all.len() > 1 || resource.live.has_waiting();
        if let Some(clock) = self.records.edit_resource(id)?.lane_clock_mut() {
            clock.has_dimensions = true;
        }
        if has_old_strides {
            self.begin_lane_epoch(id, false)?;
            self.lane_id(id, lane).map(|lane| self.catch_up_lane(lane, None));
        }
        Ok(())
    }

    /// Starts a sweep. The lanes with settings of their own catch up at once, since the reserves of
    /// each affect all others.
    fn begin_lane_epoch(
        &mut self,
        id: ResourceId,
        upgrades: bool,
    ) -> Result<(), InvariantViolation> {
        let record = self.records.edit_resource(id)?;
        if let Some(clock) = record.lane_clock_mut() {
            clock.epoch = clock.epoch.wrapping_add(1);
        }
        if let Some(fairness) = record.fairness_mut() {
            let sweep =
                fairness.sweep.get_or_insert(LaneSweep { upgrades, ..LaneSweep::default() });
            sweep.again = sweep.next != LaneId::default();
        }

        let spec = record.spec.clone();
        let held = if weighs_slots(&spec) { self.held_by_lane(id) } else { BTreeMap::new() };
        for (name, loads) in &held {
            self.lane_id(id, name).map(|lane| self.catch_up_lane(lane, Some(loads)));
        }
        for name in spec.lanes.keys().filter_map(|key| key.lane()) {
            self.lane_id(id, &name).map(|lane| self.catch_up_lane(lane, None));
        }
        self.index_reserves(id);
        Ok(())
    }

    /// The loads of the held leases of a resource, by lane.
    pub(crate) fn held_by_lane(&self, id: ResourceId) -> BTreeMap<LaneName, Vec<Load>> {
        let mut held: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for lease in self.live(id).held.iter().filter_map(|seq| self.records.leases.get(*seq)) {
            held.entry(lease.lane().clone()).or_default().push(lease.load.clone());
        }
        held
    }

    /// Continues the sweep, with up to half of the steps. Returns those left.
    pub(crate) fn sweep_lanes(
        &mut self,
        now: LogTime,
        id: ResourceId,
        mut steps: usize,
    ) -> Result<usize, InvariantViolation> {
        let kept = steps / 2;
        while let Some(sweep) = self.records.resource(id)?.fairness().and_then(|all| all.sweep) {
            let order = self.live(id).lanes.as_ref();
            let next = order.and_then(|order| order.all.range(sweep.next..).next().copied());
            if next.is_some() && steps == kept {
                break;
            }
            if let Some(fairness) = self.records.edit_resource(id)?.fairness_mut() {
                fairness.sweep = match next {
                    Some(lane) => Some(LaneSweep { next: LaneId(lane.0 + 1), ..sweep }),
                    None => sweep.again.then(LaneSweep::default),
                };
            }
            if let Some(lane) = next {
                self.refresh_lane(now, lane)?;
                steps -= 1;
            }
        }
        Ok(steps)
    }

    /// Gives a lane of level 4, whose counters follow `spec`, a standing that has yet to catch up.
    fn upgrade_lane(&mut self, id: LaneId, spec: &ResourceSpec) {
        let Some(lane) = self.records.lanes.get_mut(id).filter(|lane| lane.standing.is_none())
        else {
            return;
        };
        let Some(resource) = self.records.resources.get(lane.resource) else { return };
        let standing = Standing {
            epoch: resource.lane_clock().map_or(0, |clock| clock.epoch.wrapping_sub(1)),
            listing: lane.listing,
            parts: lane.level_4_parts(spec, resource),
            ..Standing::default()
        };
        let record = self.records.changes.edit(id.key(), &mut lane.record);
        (record.standing, record.ceilings, record.reserves) =
            (Some(Box::new(standing)), Vec::new(), Vec::new());
    }

    /// Brings a lane up to date if it is not. It then counts as changed.
    pub(crate) fn catch_up_lane(&mut self, id: LaneId, held: Option<&[Load]>) -> Option<()> {
        let lane = self.records.lanes.get(id)?;
        let resource = self.records.resources.get(lane.resource).filter(|it| it.is_stale(lane))?;
        let (clock, now) = (resource.lane_clock()?, self.now());
        let standing = Standing {
            epoch: clock.epoch,
            listing: lane.listing,
            averages: lane.standing.as_ref().map(|it| it.averages).unwrap_or_default(),
            parts: lane.parts_under(resource, held, now, self.level()),
            banked_at: now,
            ..Standing::default()
        };
        // The unit of virtual time may have changed, so the lane stays within reach of the clock.
        let head = lane.queue.head().and_then(|(_, seq)| self.records.leases.get(seq));
        let stride = resource.stride_of(
            &head.map_or(Load::Scalar(1), |head| head.load_in(&resource.spec).into_owned()),
        );
        let weight = u128::from(resource.spec.lane(&lane.name).weight.max(1));
        let (lag, lead) = (stride / weight, resource.debt_max(stride) / weight);

        let is_blocked = lane.is_blocked;
        let lane = self.records.lanes.get_mut(id)?;
        let record = self.records.changes.edit(id.key(), &mut lane.record);
        // The time at a ceiling that has changed earns no credit.
        for (priority, time) in clock.times.0.iter().filter(|_| is_blocked) {
            record.times.raise(*priority, *time);
        }
        for (priority, time) in &mut record.times.0 {
            let clock = clock.times.get(*priority);
            *time = (*time).clamp(clock.saturating_sub(lag), clock.saturating_add(lead));
        }
        (record.standing, record.ceilings, record.reserves) =
            (Some(Box::new(standing)), Vec::new(), Vec::new());
        self.records.resources.get_mut(record.resource)?.live.lanes.as_mut()?.changed.push(id);
        Some(())
    }
}

/// Returns true if a lane may have a part of a concurrency limit that counts loads. Only the held
/// leases tell its usage.
fn weighs_slots(spec: &ResourceSpec) -> bool {
    let mut weighted =
        spec.limits.iter().filter(|(_, it)| !it.rule.is_rate() && it.cost != Cost::One);
    weighted.any(|(name, _)| {
        spec.lanes.values().any(|lane| lane.max.contains_key(name) || !lane.reserve.is_empty())
    })
}
