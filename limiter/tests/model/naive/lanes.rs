//! Weighted fair queuing among lanes. A grant advances its lane's virtual time by its load divided
//! by the lane's weight. Within a priority, the waiter with the lowest virtual finish time is next.

use std::collections::BTreeMap;

use super::limit::TrackedLimit;
use super::shares::{Counter, Part};
use super::{LeaseStage, Model};
use crate::steps::{Acquire, LANES};

/// The virtual time of one unit at weight 1. It is divisible by every weight that the steps use.
const UNIT: u64 = 12;

/// Virtual times by priority.
type Times = BTreeMap<u8, u64>;

/// A waiter's position in the fair order, as (priority, virtual finish time, lease). The lowest
/// goes first.
type Turn = (u8, u64, usize);

/// The lanes of a resource. Their counters are never evicted.
#[derive(Debug, Default)]
pub struct Lanes {
    /// True while the resource keeps virtual times.
    pub is_on: bool,
    /// The resource's virtual times: the highest finish times of the grants that were made in turn.
    clock: Times,
    by_name: BTreeMap<&'static str, Lane>,
    /// The counters of ceilings and reserves, by lane, part and limit name.
    pub(super) parts: BTreeMap<(&'static str, Part, &'static str), Counter>,
}

#[derive(Debug, Default)]
struct Lane {
    times: Times,
    /// True if a ceiling blocks the lane's first waiter.
    is_blocked: bool,
    idle_since: Option<u64>,
}

fn time_at(times: &Times, priority: u8) -> u64 {
    times.get(&priority).copied().unwrap_or(0)
}

fn raise(times: &mut Times, priority: u8, time: u64) {
    times.insert(priority, time_at(times, priority).max(time));
}

impl Lanes {
    pub(super) fn counters(&mut self) -> impl Iterator<Item = &mut TrackedLimit> {
        self.parts.values_mut().map(|part| &mut part.tracked)
    }

    fn time(&self, lane: &str, priority: u8) -> u64 {
        self.by_name.get(lane).map_or(0, |lane| time_at(&lane.times, priority))
    }
}

impl Model {
    /// Turns on virtual times if the request names a lane, or the resource configures lanes.
    pub(super) fn open_lane(&mut self, id: usize, lane: &str) {
        let resource = &mut self.resources[id];
        resource.lanes.is_on |= lane != "default" || !resource.spec.lanes.is_empty();
    }

    /// The waiters of a lane that are not passed over, in order.
    pub fn lane_queue(&self, id: usize, lane: &str) -> Vec<usize> {
        let mut queue = self.queue(id);
        queue.retain(|lease| self.leases[*lease].acquire.lane == lane);
        queue
    }

    fn virtual_cost(&self, id: usize, lane: &str, load: u64) -> u64 {
        load.max(1) * UNIT / self.resources[id].spec.lane(lane).weight
    }

    /// Returns the turn of a lane's first request. A new request starts no earlier than the
    /// resource's virtual time.
    fn turn(&self, id: usize, lease: usize, acquire: &Acquire, is_new: bool) -> Turn {
        let (lanes, priority) = (&self.resources[id].lanes, acquire.priority);
        let floor = if is_new { time_at(&lanes.clock, priority) } else { 0 };
        let start = lanes.time(acquire.lane, priority).max(floor);
        (priority, start + self.virtual_cost(id, acquire.lane, acquire.load.total()), lease)
    }

    /// The turns of the lanes whose first waiter fits their ceilings, lowest first.
    fn ready(&self, id: usize) -> Vec<Turn> {
        let queue = self.queue(id);
        let heads = LANES.iter().filter_map(|lane| {
            let head = *queue.iter().find(|lease| self.leases[**lease].acquire.lane == *lane)?;
            let acquire = &self.leases[head].acquire;
            self.full_ceilings(id, acquire).is_empty().then(|| self.turn(id, head, acquire, false))
        });
        let mut ready: Vec<_> = heads.collect();
        ready.sort_unstable();
        ready
    }

    /// Returns true if `turn` comes before the turn of every other lane that is ready.
    fn is_next(&self, id: usize, turn: Turn, lane: &str) -> bool {
        let is_other_lane = |other: &&Turn| self.leases[other.2].acquire.lane != lane;
        self.ready(id).iter().filter(is_other_lane).all(|other| turn < *other)
    }

    /// Returns the waiter whose turn it is, or the first waiter if ceilings block every lane.
    pub fn head(&self, id: usize) -> Option<usize> {
        self.ready(id).first().map(|turn| turn.2).or(self.queue(id).first().copied())
    }

    /// Returns true if a new request can be granted without queueing.
    pub(super) fn admits(&self, id: usize, acquire: &Acquire) -> bool {
        // The request must have a higher priority than all waiters of its lane. As the newest
        // request it loses every tie, so `usize::MAX` stands for its lease.
        let is_behind = |lease: &usize| acquire.priority < self.leases[*lease].acquire.priority;
        let is_next = || self.is_next(id, self.turn(id, usize::MAX, acquire, true), acquire.lane);
        self.first_deferred(id).is_none()
            && self.lane_queue(id, acquire.lane).iter().all(is_behind)
            && self.full_ceilings(id, acquire).is_empty()
            && (self.fits_reserve(id, acquire) || (is_next() && self.fits_in_turn(id, acquire)))
    }

    /// Returns the waiter to grant next, and whether it fits. A waiter that fits its lane's reserve
    /// goes first, even out of turn.
    pub(super) fn next_waiter(&self, id: usize) -> Option<(usize, bool)> {
        let ready: Vec<_> = self.ready(id).iter().map(|turn| turn.2).collect();
        let reserved =
            ready.iter().filter(|lease| self.fits_reserve(id, &self.leases[**lease].acquire));
        match reserved.min() {
            Some(lease) => Some((*lease, true)),
            None => ready
                .first()
                .map(|head| (*head, self.fits_in_turn(id, &self.leases[*head].acquire))),
        }
    }

    /// Advances a lane's virtual time to the resource's if `lease` is the lane's only waiter of its
    /// priority, so that the lane gets no credit for the time it was idle.
    pub(super) fn activate_lane(&mut self, id: usize, lease: usize) {
        let Acquire { lane, priority, .. } = self.leases[lease].acquire;
        let has_same_priority =
            |other: &usize| *other != lease && self.leases[*other].acquire.priority == priority;
        if self.resources[id].lanes.is_on
            && !self.lane_queue(id, lane).iter().any(has_same_priority)
        {
            let Lanes { clock, by_name, .. } = &mut self.resources[id].lanes;
            raise(&mut by_name.entry(lane).or_default().times, priority, time_at(clock, priority));
        }
    }

    /// Charges the lane of a lease that is about to be granted.
    pub(super) fn charge_lane(&mut self, lease: usize, was_queued: bool) {
        let (id, acquire) = (self.leases[lease].resource, self.leases[lease].acquire.clone());
        if !self.resources[id].lanes.is_on {
            return;
        }
        if self.leases[lease].permit.is_some() {
            return self.charge_lane_for_permit(id, lease, &acquire);
        }
        let turn = self.turn(id, lease, &acquire, !was_queued);
        let is_next = self.is_next(id, turn, acquire.lane);
        let is_earlier = |other: &usize| {
            *other < lease && self.leases[*other].acquire.priority == acquire.priority
        };
        if !is_next {
            self.covered_cases.push("granted out of turn");
        } else if self.queue(id).iter().any(is_earlier) {
            self.covered_cases.push("overtakes another lane");
        }

        self.charge_parts(lease);
        self.leases[lease].is_out_of_turn = !is_next;
        if is_next {
            let Lanes { clock, by_name, .. } = &mut self.resources[id].lanes;
            by_name.entry(acquire.lane).or_default().times.insert(turn.0, turn.1);
            raise(clock, turn.0, turn.1);
        }
    }

    /// Charges the lane of a permit. A permit always advances its lane's virtual time, even out of
    /// turn. It is older than all waiters, so it counts as lease 0 and wins a tie.
    fn charge_lane_for_permit(&mut self, id: usize, lease: usize, acquire: &Acquire) {
        let has_same_priority =
            |other: &usize| self.leases[*other].acquire.priority == acquire.priority;
        let is_new = !self.lane_queue(id, acquire.lane).iter().any(has_same_priority);
        let turn = self.turn(id, 0, acquire, is_new);
        let is_next = self.ready(id).iter().all(|other| turn <= *other);
        self.charge_parts(lease);
        let Lanes { clock, by_name, .. } = &mut self.resources[id].lanes;
        by_name.entry(acquire.lane).or_default().times.insert(turn.0, turn.1);
        if is_next {
            raise(clock, turn.0, turn.1);
        }
    }

    /// Corrects a lane's virtual time when a report changes a lease's usage from `before` to
    /// `after`. A grant out of turn did not advance the virtual time, so it gets no refund.
    pub(super) fn correct_virtual_time(&mut self, lease: usize, before: u64, after: u64) {
        let lease = &self.leases[lease];
        let (id, Acquire { lane, priority, .. }) = (lease.resource, lease.acquire.clone());
        let skips_refund = after < before && lease.is_out_of_turn;
        if !self.resources[id].lanes.is_on || after == before || skips_refund {
            return;
        }
        let [before, after] = [before, after].map(|load| self.virtual_cost(id, lane, load));
        let Lanes { clock, by_name, .. } = &mut self.resources[id].lanes;
        let lane = by_name.entry(lane).or_default();
        let time = lane.times.entry(priority).or_insert(time_at(clock, priority));
        *time = (*time + after).saturating_sub(before);
        lane.idle_since = None;
    }

    /// Updates which lanes are blocked or idle, and drops the virtual times once no lane is in use.
    pub(super) fn refresh_lanes(&mut self, id: usize) {
        if !self.resources[id].lanes.is_on {
            return;
        }
        let (now, mut is_on) = (self.now, false);
        for name in LANES {
            let head = self.lane_queue(id, name).first().map(|head| &self.leases[*head].acquire);
            let is_blocked = head.is_some_and(|head| !self.full_ceilings(id, head).is_empty());
            let has_leases = self.leases.iter().any(|lease| {
                let is_live = matches!(lease.stage, LeaseStage::Waiting | LeaseStage::Held);
                is_live && lease.is_in(id) && lease.acquire.lane == name
            });

            let Lanes { clock, by_name, parts, .. } = &mut self.resources[id].lanes;
            let lane = by_name.entry(name).or_default();
            // A lane gets no credit for the time in which a ceiling blocked it.
            if std::mem::replace(&mut lane.is_blocked, is_blocked) && !is_blocked {
                self.covered_cases.push("lane unblocked");
                clock.iter().for_each(|(priority, time)| raise(&mut lane.times, *priority, *time));
            }
            // An idle lane keeps only the times that are ahead of the resource's, and only for 60
            // s.
            match lane.idle_since {
                _ if has_leases => lane.idle_since = None,
                None => {
                    lane.times.retain(|priority, time| *time > time_at(clock, *priority));
                    lane.idle_since = Some(now);
                }
                Some(since) if now >= since + 60_000_000 => lane.times.clear(),
                Some(_) => {}
            }

            let mut own = parts.iter().filter(|((lane, ..), _)| *lane == name);
            if has_leases
                || !lane.times.is_empty()
                || own.any(|(_, part)| part.tracked.used(0, now) > 0)
            {
                is_on = true;
            } else {
                lane.idle_since = None;
            }
        }
        if !is_on {
            let lanes = &mut self.resources[id].lanes;
            (lanes.is_on, lanes.clock) = (false, Times::new());
        }
    }
}
