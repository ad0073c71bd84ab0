//! The ceilings and reserves of lanes, and the loads that they allow.
//!
//! A *part* is one lane's ceiling or reserve on one limit. The model counts it as a smaller copy of
//! that limit, its *parent*.

use super::limit::{TrackedLimit, capacity, cost, max_cost};
use super::{LeaseStage, Model, Response};
use crate::steps::{Acquire, Kind, LANES, Limit};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Ceiling,
    Reserve,
}

/// The counter of a ceiling or a reserve.
#[derive(Debug)]
pub struct Counter {
    /// The uid of the resource's limit that this ceiling or reserve is a part of.
    parent: u64,
    pub tracked: TrackedLimit,
}

/// A correction of a lease's charge under one limit.
#[derive(Debug, Clone, Copy)]
pub enum Correction {
    /// Usage beyond the charge.
    Debit(u64),
    /// Charged units that were not used.
    Unused(u64),
    /// The grant lapsed or was deferred, so the whole charge is refunded.
    Undelivered,
}

/// The capacity that corresponds to a part of the quota, rounded down.
fn scaled(parent: &Limit, quota: u64) -> u64 {
    capacity(parent) * quota / parent.quota
}

/// Returns the spec of a part: its parent with a lower quota, and a proportionally lower burst.
fn part_of(parent: &Limit, quota: u64) -> Limit {
    let quota = quota.min(parent.quota);
    let burst = (parent.kind == Kind::Bucket).then(|| scaled(parent, quota).max(1));
    Limit { quota, burst, ..parent.clone() }
}

impl Model {
    /// Carries the usage of every lane over to the present spec.
    pub(super) fn respec_lanes(&mut self, id: usize) {
        let has_leases = self.has_leases(id);
        let resource = &mut self.resources[id];
        resource.lanes.is_on |= has_leases && !resource.spec.lanes.is_empty();
        let mut known = std::mem::take(&mut resource.lanes.parts);
        for lane in LANES {
            let settings = resource.spec.lane(lane);
            for (part, amounts) in
                [(Part::Ceiling, &settings.max), (Part::Reserve, &settings.reserve)]
            {
                for (name, quota) in amounts {
                    let (key, parent) = ((lane, part, *name), &resource.limits[name]);
                    let spec = part_of(&parent.spec, *quota);
                    let tracked = match known.remove(&key).filter(|old| old.parent == parent.uid) {
                        Some(Counter { mut tracked, .. }) => {
                            tracked.respec(spec, self.now, self.level);
                            tracked.cap_backlog(self.now);
                            tracked
                        }
                        None => {
                            self.limits_created += 1;
                            TrackedLimit::new(spec, self.limits_created, self.now, self.level)
                        }
                    };
                    resource.lanes.parts.insert(key, Counter { parent: parent.uid, tracked });
                }
            }
        }
    }

    /// The held leases of a lane.
    pub fn lane_held(&self, id: usize, lane: &str) -> impl Iterator<Item = &Acquire> {
        let held = self
            .leases
            .iter()
            .filter(move |lease| lease.resource == id && lease.stage == LeaseStage::Held);
        held.map(|lease| &lease.acquire).filter(move |acquire| acquire.lane == lane)
    }

    /// Returns a lane's ceilings or reserves as (limit name, counter, cost of the held leases).
    fn parts(&self, id: usize, lane: &str, part: Part) -> Vec<(&'static str, &TrackedLimit, u64)> {
        let parts = self.resources[id].lanes.parts.iter();
        let own = parts.filter(|(key, _)| (key.0, key.1) == (lane, part));
        own.map(|(key, Counter { tracked, .. })| {
            let held = self.lane_held(id, lane).map(|held| cost(&tracked.spec, &held.load));
            (key.2, tracked, held.sum())
        })
        .collect()
    }

    /// Returns the other lanes' reserves of a limit as (counter, cost of the held leases).
    fn other_reserves(&self, id: usize, lane: &str, limit: &str) -> Vec<(&TrackedLimit, u64)> {
        let others = LANES.iter().filter(|other| **other != lane);
        let reserves = others.flat_map(|other| self.parts(id, other, Part::Reserve));
        reserves
            .filter(|(name, ..)| *name == limit)
            .map(|(_, reserve, held)| (reserve, held))
            .collect()
    }

    /// Returns the rejection for a load that its lane can never be granted.
    pub(super) fn permanent_rejection_in_lane(
        &self,
        id: usize,
        acquire: &Acquire,
    ) -> Option<Response> {
        let spec = &self.resources[id].spec;
        let exceeds = |(name, limit): &(&&str, &Limit)| {
            let reserves = self.other_reserves(id, acquire.lane, name);
            let quotas = reserves.iter().map(|(reserve, _)| reserve.spec.quota);
            let mut max_load =
                capacity(limit) - quotas.clone().map(|quota| scaled(limit, quota)).sum::<u64>();
            if limit.overdraft && max_load > 0 {
                max_load = max_load.max(limit.quota - quotas.sum::<u64>());
            }
            let ceiling = spec.lane(acquire.lane).max.get(*name);
            let ceiling = ceiling.map_or(u64::MAX, |max| max_cost(&part_of(limit, *max)));
            self.needed(limit, &acquire.load) > max_load.min(ceiling)
        };
        self.permanent_rejection(id, &acquire.load).or_else(|| {
            spec.limits
                .iter()
                .find(exceeds)
                .map(|(name, _)| Response::LoadExceeds((*name).to_owned()))
        })
    }

    /// Returns true if a load fits one limit without taking the unused reserves of other lanes.
    pub(super) fn fits_with_other_reserves(
        &self,
        id: usize,
        name: &str,
        acquire: &Acquire,
    ) -> bool {
        let (limit, held) = (&self.resources[id].limits[name], self.held_cost(id, name));
        let mut needed = self.needed(&limit.spec, &acquire.load);
        let reserves = self.other_reserves(id, acquire.lane, name);
        if reserves.is_empty() {
            return self.fits(id, name, needed);
        }

        // Count the unused units of the other lanes' reserves as taken. `taken` is multiplied by
        // `scale`, so that it keeps fractions of a unit.
        let (mut taken, scale) = limit.exact_usage(held, self.now);
        let mut unreserved = capacity(&limit.spec);
        for (reserve, held) in reserves {
            let withheld = scaled(&limit.spec, reserve.spec.quota);
            taken += (u128::from(withheld) * scale)
                .saturating_sub(reserve.exact_usage(held, self.now).0);
            unreserved -= withheld;
        }
        if limit.spec.overdraft {
            needed = needed.min(unreserved.max(1));
        }
        // Blocks for fast grants reserve units too.
        needed += self.reserved(id, name);
        taken + u128::from(needed) * scale <= u128::from(capacity(&limit.spec)) * scale
    }

    /// Returns true if the resource can grant a request now, provided that it is the lane's turn.
    pub(super) fn fits_in_turn(&self, id: usize, acquire: &Acquire) -> bool {
        let mut names = self.resources[id].limits.keys();
        !self.is_paused(id) && names.all(|name| self.fits_with_other_reserves(id, name, acquire))
    }

    /// Returns true if the reserves of a request's lane allow a grant even when it is not the
    /// lane's turn.
    pub(super) fn fits_reserve(&self, id: usize, acquire: &Acquire) -> bool {
        let reserves = self.parts(id, acquire.lane, Part::Reserve);
        let fits = |(name, limit): (&&str, &TrackedLimit)| {
            let Some((_, reserve, held)) = reserves.iter().find(|(own, ..)| own == name) else {
                return self.fits_with_other_reserves(id, name, acquire);
            };
            let needed = self.needed(&limit.spec, &acquire.load);
            // The overdraft of another lane does not delay a reserve.
            let (used, scale) = limit.exact_usage(self.held_cost(id, name), self.now);
            let taken = u128::from(needed + self.reserved(id, name));
            used + taken * scale <= u128::from(max_cost(&limit.spec)) * scale
                && needed <= max_cost(&reserve.spec)
                && reserve.fits(needed, *held, self.now)
        };
        !reserves.is_empty() && !self.is_paused(id) && self.resources[id].limits.iter().all(fits)
    }

    /// Returns the names of the limits whose ceiling in the request's lane blocks the request now.
    pub(super) fn full_ceilings(&self, id: usize, acquire: &Acquire) -> Vec<&'static str> {
        let ceilings = self.parts(id, acquire.lane, Part::Ceiling).into_iter();
        let full = ceilings.filter(|(_, ceiling, held)| {
            !ceiling.fits(self.needed(&ceiling.spec, &acquire.load), *held, self.now)
        });
        full.map(|(name, ..)| name).collect()
    }

    /// Returns the limits and ceilings that a rejection names, or `queue` if none of them blocks
    /// the request.
    pub(super) fn violated(&self, id: usize, acquire: &Acquire) -> Vec<String> {
        let blocking = self.blocking(id, &acquire.load);
        let limits = self.resources[id].limits.keys().map(|name| (*name).to_owned());
        let limits = limits.filter(|name| {
            blocking.contains(name) || !self.fits_with_other_reserves(id, name, acquire)
        });
        let ceilings = self.full_ceilings(id, acquire).into_iter();
        let violated: Vec<_> = limits.chain(ceilings.map(|name| format!("lane:{name}"))).collect();
        if violated.is_empty() { vec!["queue".to_owned()] } else { violated }
    }

    /// Charges the lease `id` to the ceilings and reserves of its lane.
    pub(super) fn charge_parts(&mut self, id: usize) {
        let is_reserved = self.fits_reserve(self.leases[id].resource, &self.leases[id].acquire);
        let (now, lease) = (self.now, &mut self.leases[id]);
        for ((lane, part, _), Counter { tracked, .. }) in
            &mut self.resources[lease.resource].lanes.parts
        {
            if *lane != lease.acquire.lane {
                continue;
            }
            let units = cost(&tracked.spec, &lease.acquire.load);
            lease.lane_charges.push(match part {
                Part::Ceiling if lease.permit.is_some() => tracked.count(id, units, now),
                Part::Ceiling => tracked.charge(id, units, now),
                // If the grant does not fit the reserve, charge the reserve's bucket only for the
                // units that it has free, so that it does not go into debt.
                Part::Reserve if tracked.spec.kind == Kind::Bucket && !is_reserved => {
                    let free = capacity(&tracked.spec).saturating_sub(tracked.used(0, now));
                    tracked.count(id, units.min(free), now)
                }
                Part::Reserve => tracked.count(id, units, now),
            });
        }
    }

    /// Charges the deferred lease `id` again to its lane's ceilings and reserves of rate limits.
    /// `owner` identifies the new charges.
    pub(super) fn recharge_parts(&mut self, id: usize, owner: usize) {
        let (now, lease) = (self.now, &mut self.leases[id]);
        for ((lane, part, _), Counter { tracked, .. }) in
            &mut self.resources[lease.resource].lanes.parts
        {
            if *lane != lease.acquire.lane || tracked.spec.kind == Kind::Concurrency {
                continue;
            }
            let units = cost(&tracked.spec, &lease.acquire.load);
            let free = capacity(&tracked.spec).saturating_sub(tracked.used(0, now));
            lease.lane_charges.push(match (part, tracked.spec.kind) {
                (Part::Ceiling, _) => tracked.charge(owner, units, now),
                (Part::Reserve, Kind::Bucket) => tracked.count(owner, units.min(free), now),
                (Part::Reserve, _) => tracked.count(owner, units, now),
            });
        }
    }

    /// Applies the corrections of a lease, by limit, to the counters of its lane.
    pub(super) fn correct_lane(
        &mut self,
        id: usize,
        correction_for: impl Fn(&str) -> Option<Correction>,
    ) {
        let (now, lease) = (self.now, &self.leases[id]);
        for ((lane, _, name), Counter { tracked, .. }) in
            &mut self.resources[lease.resource].lanes.parts
        {
            let charge = lease.lane_charges.iter().find(|charge| charge.uid == tracked.uid);
            match (correction_for(name).filter(|_| *lane == lease.acquire.lane), charge) {
                (Some(Correction::Debit(units)), _) => _ = tracked.debit(units, now),
                (Some(Correction::Unused(units)), Some(charge)) => {
                    tracked.refund_unused(charge, units.min(charge.units), now);
                }
                (Some(Correction::Undelivered), Some(charge)) => {
                    _ = tracked.refund(charge, charge.units, now)
                }
                (None, _) | (_, None) => {}
            }
        }
    }
}
