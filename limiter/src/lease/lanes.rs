//! The life of a lane: it is created for a request, follows changes of the spec, competes while its
//! ceilings allow, and is evicted once it equals a new one.

use std::collections::BTreeMap;

use crate::caps;
use crate::collections::lane_order::Listing;
use crate::limit::{Counter, HeldCost, Limit, part};
use crate::model::ids::{LaneId, LeaseSeq, ResourceId};
use crate::model::lane::LaneAmounts;
use crate::model::load::Load;
use crate::model::name::LaneName;
use crate::model::outcome::Refusal;
use crate::model::spec::{Cost, LimitSpec, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lanes::{LaneClock, LaneRecord, VirtualTimes, map_parts};
use crate::state::lease::DEFAULT_LANE;
use crate::state::resource::ResourceRecord;
use crate::state::store::records::RecordKey;
use crate::state::violation::InvariantViolation;

impl State {
    /// Makes sure that a lane exists if its resource needs lanes. It is evicted again when the
    /// resource is advanced, unless it was used.
    pub(crate) fn open_lane(
        &mut self,
        now: LogTime,
        id: ResourceId,
        name: &LaneName,
    ) -> Result<(), Refusal> {
        let resource = self.records.resource(id)?;
        let order = resource.live.lanes.as_ref();
        let is_plain = order.is_none() && resource.spec.lanes.is_empty() && name.is_default();
        if is_plain || self.lane_id(id, name).is_some() {
            return Ok(());
        }
        let is_full = self.records.lanes.len() >= caps::LANES_MAX
            || order.is_some_and(|order| order.all.len() >= caps::LANES_PER_RESOURCE_MAX);
        if is_full && !name.is_default() && !resource.spec.lanes.contains_key(name.as_str()) {
            return Err(Refusal::TooManyLanes);
        }
        self.start_lanes(now, id)?;
        if self.lane_id(id, name).is_none() {
            self.create_lane(now, id, name, &[])?;
        }
        Ok(())
    }

    /// Gives a resource lanes, with its live leases in the default one. O(live leases), but only
    /// once until the resource has none.
    fn start_lanes(&mut self, now: LogTime, id: ResourceId) -> Result<(), InvariantViolation> {
        let live = &mut self.records.resource_mut(id)?.live;
        if live.lanes.is_some() {
            return Ok(());
        }
        live.lanes = Some(Box::default());
        let seqs: Vec<LeaseSeq> =
            live.queue.kept_from(0, LeaseSeq::FIRST).chain(live.held.iter().copied()).collect();
        self.records
            .edit_resource(id)?
            .edit_sharing(|sharing| sharing.lanes = Some(LaneClock::default()));
        if seqs.is_empty() {
            return Ok(());
        }

        let held = self.held_by_lane(id).remove(&DEFAULT_LANE).unwrap_or_default();
        let lane_id = self.create_lane(now, id, &DEFAULT_LANE, &held)?;
        if let Some(lane) = self.records.lanes.get_mut(lane_id) {
            let leases = seqs.iter().filter_map(|seq| Some((*seq, self.records.leases.get(*seq)?)));
            leases.for_each(|(seq, lease)| lane.add(seq, lease));
        }
        self.refresh_lane(now, lane_id)
    }

    /// The loads of the held leases of a resource, by lane.
    fn held_by_lane(&self, id: ResourceId) -> BTreeMap<LaneName, Vec<Load>> {
        let mut held: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for lease in self.live(id).held.iter().filter_map(|seq| self.records.leases.get(*seq)) {
            held.entry(lease.lane().clone()).or_default().push(lease.load.clone());
        }
        held
    }

    fn create_lane(
        &mut self,
        now: LogTime,
        id: ResourceId,
        name: &LaneName,
        held: &[Load],
    ) -> Result<LaneId, InvariantViolation> {
        let resource = self.records.resource(id)?;
        let settings = resource.spec.lane(name);
        let lane = LaneRecord {
            resource: id,
            name: name.clone(),
            times: VirtualTimes::default(),
            ceilings: counters(resource, &settings.max, &[], held, now),
            reserves: counters(resource, &settings.reserve, &[], held, now),
            is_blocked: false,
            idle_until: None,
        };
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.lanes_made += 1;
        let lane_id = LaneId(meta.lanes_made);
        let lane = self.records.changes.create(lane_id.key(), lane);
        self.records.lanes.insert(lane_id, lane.into());
        self.indexes.lanes.insert(self.lane_hash(id, name), lane_id.0);
        let order = self.records.resource_mut(id)?.live.lanes.get_or_insert_default();
        order.all.insert(lane_id);
        order.changed.push(lane_id);
        Ok(lane_id)
    }

    /// Carries the usage of every lane over from the previous spec of its resource. O(lanes).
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
        if let Some(clock) = self.records.edit_resource(id)?.lane_clock_mut() {
            clock.epoch = clock.epoch.wrapping_add(1);
        }
        let held = self.held_by_lane(id);
        self.edit_lanes(id, |resource, lane| {
            let (old, new) = (before.lane(&lane.name), resource.spec.lane(&lane.name));
            let held = held.get(&lane.name).map_or(&[][..], Vec::as_slice);
            let convert = |old: &LaneAmounts, new: &LaneAmounts, known: &[Counter]| {
                let copy = |limit: Limit<'_>| (limit.spec.clone(), limit.counter.clone());
                let known: Vec<_> = map_parts(before, old, known, copy).collect();
                counters(resource, new, &known, held, now)
            };
            lane.ceilings = convert(&old.max, &new.max, &lane.ceilings);
            lane.reserves = convert(&old.reserve, &new.reserve, &lane.reserves);
        })
    }

    /// Moves the fixed windows of every lane to the periods of its resource. O(lanes).
    pub(crate) fn reset_lanes(&mut self, id: ResourceId) -> Result<(), InvariantViolation> {
        self.edit_lanes(id, |resource, lane| {
            for counter in lane.ceilings.iter_mut().chain(&mut lane.reserves) {
                let whole = resource.counters.iter().find(|whole| whole.id == counter.id);
                whole
                    .and_then(Counter::period)
                    .into_iter()
                    .for_each(|now| counter.enter_period(now));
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

    /// Updates the lanes that have changed, and then those whose time has come. Returns the
    /// remaining budget.
    pub(crate) fn refresh_lanes(
        &mut self,
        now: LogTime,
        id: ResourceId,
        mut budget: usize,
    ) -> Result<usize, InvariantViolation> {
        if self.live(id).lanes.is_none() {
            return Ok(budget);
        }
        while let Some(order) = &mut self.records.resource_mut(id)?.live.lanes {
            let lane_id = match (order.changed.pop(), order.asleep.first()) {
                (Some(lane_id), _) => lane_id,
                (None, Some((at, lane_id))) if *at <= now && budget > 0 => {
                    budget -= 1;
                    *lane_id
                }
                (None, _) => break,
            };
            self.refresh_lane(now, lane_id)?;
        }
        Ok(budget)
    }

    /// Completes the advancing of a resource with lanes, and takes them away if none is left.
    pub(crate) fn finish_lanes(
        &mut self,
        now: LogTime,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        self.refresh_lanes(now, id, 0)?;
        let Some(resource) = self.records.resources.get_mut(id) else { return Ok(()) };
        let Some(order) = &resource.live.lanes else { return Ok(()) };
        if order.all.is_empty() {
            resource.live.lanes = None;
            resource.live.shrink();
            self.records.edit_resource(id)?.edit_sharing(|sharing| sharing.lanes = None);
        } else if resource.spec.lanes.values().any(|lane| !lane.reserve.is_empty())
            && let Some(clock) = self.records.edit_resource(id)?.lane_clock_mut()
        {
            clock.advanced = now;
        }
        Ok(())
    }

    /// Blocks, unblocks or evicts a lane, if it exists, and updates its listing.
    fn refresh_lane(&mut self, now: LogTime, lane_id: LaneId) -> Result<(), InvariantViolation> {
        let Some(lane) = self.records.lanes.get_mut(lane_id) else { return Ok(()) };
        let resource = self.records.resources.get(lane.resource);
        let Some((spec, clock)) =
            resource.and_then(|found| Some((&found.spec, found.lane_clock()?)))
        else {
            return Err(InvariantViolation::new("the resource of a lane has no lanes"));
        };
        let head = lane.queue.head().and_then(|(_, seq)| self.records.leases.get(seq));
        let is_blocked =
            head.is_some_and(|head| !lane.ceiling_fit(spec, &head.load_in(spec)).is_by(now));
        let is_idle = lane.is_idle();

        let record = self.records.changes.edit(lane_id.key(), &mut lane.record);
        if record.is_blocked && !is_blocked {
            // Like idleness, the time at a ceiling earns no credit.
            clock.times.0.iter().for_each(|(priority, time)| record.times.raise(*priority, *time));
        }
        record.is_blocked = is_blocked;
        match record.idle_until {
            _ if !is_idle => record.idle_until = None,
            None => {
                record.times.0.retain(|(priority, time)| *time > clock.times.get(*priority));
                record.idle_until = Some(now.after_us(caps::LANE_DEBT_US));
            }
            Some(until) if until <= now => record.times.0.clear(),
            Some(_) => {}
        }

        if is_idle && record.times.0.is_empty() && record.empty_fit(spec).is_by(now) {
            self.remove_lane(lane_id);
        } else {
            self.relist_lane(lane_id);
        }
        Ok(())
    }

    pub(crate) fn remove_lane(&mut self, lane_id: LaneId) {
        let Some(mut lane) = self.records.lanes.remove(lane_id) else { return };
        let resource = self.records.resources.get_mut(lane.resource);
        if let Some(order) = resource.and_then(|resource| resource.live.lanes.as_mut()) {
            order.relist(lane_id, &mut lane.listing, Listing::Unlisted);
            order.all.remove(&lane_id);
        }
        self.indexes.lanes.remove(self.lane_hash(lane.resource, &lane.name), lane_id.0);
        self.records.changes.remove(lane_id.key(), lane.record);
    }
}

/// The counters for a lane's ceilings or reserves. Usage carries over from the `known` ones
/// wherever that of the whole limit did.
fn counters(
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
                counter.cap_backlog(spec.rule);
                counter
            }
            None => Counter { epoch, ..Counter::new(id, &spec, now, held) },
        };
        whole.counter.period().into_iter().for_each(|period| counter.enter_period(period));
        Some(counter)
    }));
    counters
}
