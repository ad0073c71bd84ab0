//! The lifecycle of a lane: it is created for a request, competes while its ceilings allow, and is evicted
//! once it has no lease, usage or debt.

use crate::caps;
use crate::collections::lanes::order::Listing;
use crate::lease::lanes::level_4;
use crate::limit::{HeldCost, part};
use crate::model::ids::{LaneId, LeaseSeq, ResourceId};
use crate::model::load::Load;
use crate::model::name::{DEFAULT_LANE, LaneName};
use crate::model::outcome::Refusal;
use crate::model::spec::Cost;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::lanes::standing::{HeadStride, Standing};
use crate::state::lanes::{LaneClock, LaneRecord, VirtualTimes, parts};
use crate::state::resource::Resource;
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
        if is_plain {
            return Ok(());
        }
        if let Some(lane) = self.lane_id(id, name) {
            self.catch_up_lane(lane, None);
            return Ok(());
        }
        let is_full = self.records.lanes.len() >= caps::LANES_MAX
            || order.is_some_and(|order| order.all.len() >= caps::LANES_PER_RESOURCE_MAX);
        if is_full && !name.is_default() && !resource.spec.lanes.contains_key(name.as_str()) {
            let space_at = lane_space_at(resource, name).filter(|_| self.level().isolates_lanes());
            let until = |at: LogTime| Refusal::NoLaneSpace { retry_after_ms: at.in_ms(now).max(1) };
            return Err(space_at.map_or(Refusal::TooManyLanes, until));
        }
        self.start_lanes(now, id)?;
        if self.lane_id(id, name).is_none() {
            self.create_lane(now, id, name, &[])?;
        }
        Ok(())
    }

    /// Gives a resource lanes, with its live leases in the default one. O(live leases), but only
    /// once until the resource has none.
    pub(super) fn start_lanes(
        &mut self,
        now: LogTime,
        id: ResourceId,
    ) -> Result<(), InvariantViolation> {
        let live = &mut self.records.resource_mut(id)?.live;
        if live.lanes.is_some() {
            return Ok(());
        }
        live.lanes = Some(Box::default());
        let seqs: Vec<LeaseSeq> =
            live.queue.kept_from(0, LeaseSeq::FIRST).chain(live.held.iter().copied()).collect();
        let mut clock = LaneClock::default();
        clock.follow(self.level());
        self.records.edit_resource(id)?.edit_sharing(|sharing| sharing.lanes = Some(clock));
        self.index_reserves(id);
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

    fn create_lane(
        &mut self,
        now: LogTime,
        id: ResourceId,
        name: &LaneName,
        held: &[Load],
    ) -> Result<LaneId, InvariantViolation> {
        let resource = self.records.resource(id)?;
        let settings = resource.spec.lane(name);
        let mut lane = LaneRecord {
            resource: id,
            name: name.clone(),
            times: VirtualTimes::default(),
            ceilings: Vec::new(),
            reserves: Vec::new(),
            is_blocked: false,
            idle_until: None,
            standing: None,
        };
        if let Some(LaneClock { epoch, .. }) = resource.lane_clock()
            && !resource.has_level_4_lanes()
        {
            let held =
                |cost: &Cost| HeldCost(held.iter().map(|it| u128::from(it.cost(cost))).sum());
            let parts =
                parts::convert(&[], resource, settings, |cost| Some(held(cost)), now, self.level());
            lane.standing =
                Some(Box::new(Standing { epoch: *epoch, parts, ..Standing::default() }));
        } else {
            lane.ceilings = level_4::counters(resource, &settings.max, &[], held, now);
            lane.reserves = level_4::counters(resource, &settings.reserve, &[], held, now);
        }
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.lanes_made += 1;
        let lane_id = LaneId(meta.lanes_made);
        let lane = self.records.changes.create(lane_id.key(), lane);
        self.records.lanes.insert(lane_id, lane.into());
        self.indexes.lanes.insert(self.lane_hash(id, name), lane_id.0);
        let order = self.records.resource_mut(id)?.live.lanes.get_or_insert_default();
        order.all.insert(lane_id);
        self.indexes.crowded.extend(order.is_crowded().then_some(id));
        order.changed.push(lane_id);
        self.recount_reserves(id, name, lane_id);
        Ok(lane_id)
    }

    /// Updates the lanes that have changed, and then those whose time has come, or whose turn has
    /// while they are out of date. Returns the steps left.
    pub(crate) fn refresh_lanes(
        &mut self,
        now: LogTime,
        id: ResourceId,
        mut steps: usize,
    ) -> Result<usize, InvariantViolation> {
        if self.live(id).lanes.is_none() {
            return Ok(steps);
        }
        self.follow_paces(id);
        while let Some(order) = &mut self.records.resource_mut(id)?.live.lanes {
            let lane_id = match order.changed.pop() {
                Some(lane_id) => lane_id,
                None => {
                    let due = (steps > 0).then(|| self.due_lane(now, id));
                    let Some(lane_id) = due.flatten() else { break };
                    steps -= 1;
                    lane_id
                }
            };
            self.refresh_lane(now, lane_id)?;
        }
        Ok(steps)
    }

    fn due_lane(&self, now: LogTime, id: ResourceId) -> Option<LaneId> {
        let resource = self.records.resources.get(id)?;
        let order = resource.live.lanes.as_ref()?;
        let woken = order.asleep.first().filter(|(at, _)| *at <= now).map(|(_, lane)| *lane);
        if woken.is_some() || !resource.is_sweeping_lanes() {
            return woken;
        }
        let next = order.recharging.values().take(1).chain(order.ready.values().take(1));
        next.copied().find(|id| self.records.lanes.get(*id).is_some_and(|it| resource.is_stale(it)))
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
            return Ok(());
        }
        let has_reserves = match resource.has_level_4_lanes() {
            false => order.reserves.is_some(),
            true => resource.spec.lanes.values().any(|lane| !lane.reserve.is_empty()),
        };
        if has_reserves && let Some(clock) = self.records.edit_resource(id)?.lane_clock_mut() {
            clock.advanced = now;
        }
        if self.live(id).lanes.as_ref().is_some_and(|order| order.ready.is_empty()) {
            self.note_blocker(now, id);
        }
        Ok(())
    }

    /// Counts the time for which each limit holds the queue back. Returns true if that may have
    /// admitted a waiter with a reserve.
    pub(crate) fn note_blocker(&mut self, now: LogTime, id: ResourceId) -> bool {
        let Some(resource) = self.records.resources.get(id) else { return false };
        let Some(fairness) = resource.fairness().filter(|_| resource.counters.len() > 1) else {
            return false;
        };
        let blocker = self.blocker(resource.with_id(id), now);
        if blocker.is_none() && !fairness.binding.is_blocked() {
            return false;
        }
        self.edit_binding(id, |binding, resource| {
            binding.note_blocker(blocker, now, resource.limits())
        });
        self.follow_paces(id).is_some()
    }

    /// Blocks, unblocks or evicts a lane, if it exists, and updates its listing.
    pub(super) fn refresh_lane(
        &mut self,
        now: LogTime,
        id: LaneId,
    ) -> Result<(), InvariantViolation> {
        self.catch_up_lane(id, None);
        let Some(lane) = self.records.lanes.get(id) else { return Ok(()) };
        let resource = self.records.resources.get(lane.resource);
        let Some((resource, clock)) = resource.and_then(|found| Some((found, found.lane_clock()?)))
        else {
            return Err(InvariantViolation::new("the resource of a lane has no lanes"));
        };
        let (is_blocked, is_idle) = (!self.first_fit(resource, lane).is_by(now), lane.is_idle());
        let is_empty =
            is_idle && part::empty_fit(&resource.parts(lane, now, self.level())).is_by(now);
        let head = lane.queue.head().and_then(|(_, seq)| {
            let lease = self.records.leases.get(seq)?;
            let head = resource
                .head_stride(lane, lease.request_with(seq, &lease.load_in(&resource.spec)))?;
            let ratio = lane.standing.as_ref()?.ratio(head.measure, resource.fairness()?);
            Some(HeadStride { ratio, ..head })
        });

        let Some(lane) = self.records.lanes.get_mut(id) else { return Ok(()) };
        let record = self.records.changes.edit(id.key(), &mut lane.record);
        if record.is_blocked && !is_blocked {
            // The time at a ceiling earns no more credit than it takes to keep the lane's place.
            let lag = head.map_or(0, |head| resource.lag_max(&record.name, head.stride));
            for (priority, time) in &clock.times.0 {
                record.times.raise(*priority, time.saturating_sub(lag));
            }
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
        if is_empty && record.times.0.is_empty() {
            self.remove_lane(id);
            return Ok(());
        }

        if let Some(standing) = &mut record.standing {
            standing.head = head;
            let listing =
                self.records.lanes.get(id).map(|lane| self.derive_listing(resource, lane));
            let lane = self.records.lanes.get_mut(id);
            let record = lane.map(|lane| self.records.changes.edit(id.key(), &mut lane.record));
            if let Some(standing) = record.and_then(|record| record.standing.as_mut()) {
                standing.listing = listing.unwrap_or_default();
            }
        }
        self.relist_lane(id);
        Ok(())
    }

    pub(crate) fn remove_lane(&mut self, lane_id: LaneId) {
        let Some(mut lane) = self.records.lanes.remove(lane_id) else { return };
        let resource = self.records.resources.get_mut(lane.resource);
        if let Some(order) = resource.and_then(|resource| resource.live.lanes.as_mut()) {
            order.relist(lane_id, &mut lane.listing, Listing::Unlisted);
            order.rerank(lane_id, &mut lane.ranked, 0);
            order.all.remove(&lane_id);
            if !order.is_crowded() {
                self.indexes.crowded.remove(&lane.resource);
            }
        }
        self.recount_reserves(lane.resource, &lane.name, lane_id);
        self.indexes.lanes.remove(self.lane_hash(lane.resource, &lane.name), lane_id.0);
        self.records.changes.remove(lane_id.key(), lane.record);
    }
}

/// The time at which a resource is expected to evict a lane; `None` if that takes a release.
fn lane_space_at(resource: &Resource, name: &LaneName) -> Option<LogTime> {
    let order = resource.live.lanes.as_ref()?;
    // Lanes with the same settings stay until their fixed windows reset.
    let capped =
        resource.limits().filter(|limit| resource.spec.lane(name).max.contains_key(limit.name));
    let reset = capped.filter_map(|limit| Some(limit.counter.period()?.1)).max();
    reset.or(order.asleep.first().map(|(at, _)| *at).filter(|_| order.busiest.is_empty()))
}
