//! Fast grants: blocks, their permits and their timers.
//!
//! A block holder *settles* each permit that it has granted, and finally *closes* its block. A
//! permit is *adopted* if its client uses it before it is settled. A block that is not closed in
//! time is *written off*: its reserved units are charged as if they had been granted. While a
//! resource's blocks are *recalled*, none opens, and the existing ones may be written off early.
//!
//! A step names a permit by `skip`, its distance from the block's next unsettled permit. A value
//! other than 0 simulates a message that is repeated or out of order. A `call` is the number of the
//! HTTP request that waits for a lease, or 0 if there is none.

use std::collections::{BTreeMap, BTreeSet};

use super::limit::{Charged, capacity, cost_of};
use super::pools::is_permanent;
use super::{LeaseStage, Model, Response};
use crate::steps::{Acquire, COSTS, Cost, Kind, Load, Open, Sync, Terms};

const SECOND_US: u64 = 1_000_000;
/// The latest time after which a block is written off: 2 s of validity plus 5 s of grace.
const WRITE_OFF_US: u64 = 7_000_000;

#[derive(Debug, Clone)]
pub struct Block {
    pub resource: usize,
    /// The number of its first permit.
    pub first: u64,
    /// The count of its permits that are settled.
    pub settled: u64,
    /// Random bits from which the ids of its permits are derived.
    pub salt: u128,
    holder: u64,
    permits: u64,
    ttl_ms: u64,
    /// The units that are still reserved for each kind of cost, in the order of [`COSTS`].
    units: [u64; 3],
    /// The numbers of the permits that are adopted, but not settled yet.
    adopted: BTreeSet<u64>,
    opened_at: u64,
    due: u64,
    is_written_off: bool,
    /// The charges, by limit, for the units that were still reserved when the block was written
    /// off.
    charges: BTreeMap<&'static str, Charged>,
    /// True once a permit may exceed the limits, because the limits have changed or a permit cost
    /// more than the block had left.
    pub(super) is_overdrawn: bool,
}

/// The way in which a permit's lease is charged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permit {
    /// The permit fits the block's reservation, so the bounds of the limits must hold.
    Reserved,
    /// The permit's block is overdrawn, so the charge may exceed the limits.
    Overdrawn,
    /// The load is unknown, so the rate limits are charged only when the permit is settled.
    Adopted,
}

impl Model {
    pub fn blocks_of(&self, id: usize) -> impl Iterator<Item = &Block> {
        self.blocks.iter().filter(move |block| block.resource == id)
    }

    /// The units of a limit that blocks reserve.
    pub fn reserved(&self, id: usize, limit: &str) -> u64 {
        let spec = &self.resources[id].limits[limit].spec;
        let reserved_by = |block: &Block| match spec.kind {
            Kind::Concurrency => block.permits - block.settled - block.adopted.len() as u64,
            _ => block.units[spec.cost as usize],
        };
        self.blocks_of(id).map(reserved_by).sum()
    }

    /// Returns the units charged to a limit for written-off blocks. They are refunded if the holder
    /// still closes the block.
    pub(super) fn written_off(&self, id: usize, limit: &str) -> u64 {
        let uid = self.resources[id].limits[limit].uid;
        let charges = self.blocks_of(id).filter_map(|block| block.charges.get(limit));
        charges.filter(|charge| charge.uid == uid).map(|charge| charge.units).sum()
    }

    /// Resolves a step's reference to a block: the `nth` newest block, wrapping around, of those
    /// that the resource `name` had when the entry began.
    pub fn block_target(&self, name: &str, nth: usize) -> Option<&Block> {
        let is_named = |block: &&Block| self.resources[block.resource].name == name;
        let blocks: Vec<_> = self.block_targets.iter().rev().filter(is_named).collect();
        blocks.get(nth % blocks.len().max(1)).copied()
    }

    /// Returns the index of the block that contains the permit `number`.
    fn block_with(&self, number: u64) -> Option<usize> {
        let has = |block: &Block| (block.first..block.first + block.permits).contains(&number);
        self.blocks.iter().position(has)
    }

    /// Applies a block holder's report: settles permits, then closes the block, and then opens a
    /// new one. Each part is optional.
    pub(super) fn sync(&mut self, sync: &Sync) -> Response {
        let mut created = Vec::new();
        if let Some(target) = self.block_target(sync.resource, sync.block).cloned() {
            let next = (target.first + target.settled).saturating_add_signed(sync.skip);
            for (number, (acquire, call)) in (next..).zip(&sync.settles) {
                let Some(block) = self.block_with(number) else { continue };
                created.extend(self.settle_permit(block, (number, target.salt), acquire, *call));
                let is_last = number + 1 == next + sync.settles.len() as u64;
                if is_last || self.block_with(number + 1) != Some(block) {
                    self.grant_waiters(self.blocks[block].resource);
                }
            }
            // A close takes effect only if every permit that the holder granted is settled.
            let granted = sync.close.map(|more| target.settled + more);
            let is_closed =
                |block: &Block| (block.first, Some(block.settled)) == (target.first, granted);
            if let Some(block) = self.blocks.iter().position(is_closed) {
                self.covered_cases.push("block closed");
                let block = self.blocks.remove(block);
                self.refund_write_off(&block);
                self.grant_waiters(target.resource);
            }
        }
        sync.open.iter().for_each(|open| self.open(sync.resource, open));
        Response::Permits(created)
    }

    /// Refunds the write-off of a block that its holder closes late, from level 5 on.
    fn refund_write_off(&mut self, block: &Block) {
        let resource = &mut self.resources[block.resource];
        for (name, limit) in resource.limits.iter_mut().filter(|_| self.level > 4) {
            let charge = block.charges.get(name).filter(|charge| charge.uid == limit.uid);
            if charge.is_some_and(|charge| limit.refund(charge, charge.units, self.now) > 0) {
                self.covered_cases.push("write-off refunded");
            }
        }
    }

    /// After a rejection, recalls the blocks of each resource on which the request would have fit
    /// if no blocks had reserved capacity. A recall lasts 3 s.
    pub(super) fn recall_after(&mut self, acquire: &Acquire, response: &Response) {
        let is_rejected = match response {
            // The same cases for a pool. Its candidate rejections are all of one kind, permanent or
            // not, so the first stands for all.
            Response::OneOf(rejections) => {
                !is_permanent(&rejections[0]) || matches!(rejections[0], Response::Budget(..))
            }
            Response::LimitExceeded(_)
            | Response::QueueFull(_)
            | Response::LaneFull(_)
            | Response::Budget(..) => true,
            _ => false,
        };
        let names = std::iter::once(&acquire.resource).chain(&acquire.alternatives);
        let ids: Vec<_> = names.filter_map(|name| self.find(name)).collect();
        for id in ids.into_iter().filter(|_| is_rejected && self.level > 4).collect::<Vec<_>>() {
            let fits_without_blocks = self.resources[id].limits.iter().all(|(name, limit)| {
                let needed = self.needed(&limit.spec, &acquire.load);
                limit.fits(needed, self.held_cost(id, name), self.now)
            });
            if fits_without_blocks
                && !self.blocking(id, &acquire.load).is_empty()
                && self.permanent_rejection(id, &acquire.load).is_none()
                && !self.has_waiters(id)
                && !self.is_paused(id)
            {
                self.covered_cases.push("recalled by a rejection");
                self.recalled_until.insert(id, self.now + 3 * SECOND_US);
            }
        }
    }

    fn is_recalled(&self, id: usize) -> bool {
        self.recalled_until.get(&id).is_some_and(|until| self.now < *until)
    }

    /// Returns true if any lease waits, even one that was passed over or waits to be recharged.
    pub(super) fn has_waiters(&self, id: usize) -> bool {
        !self.waiters_where(id, |_| true).is_empty() || self.first_deferred(id).is_some()
    }

    /// Settles one permit of a block. Returns the lease that this creates, if any.
    fn settle_permit(
        &mut self,
        block: usize,
        (number, salt): (u64, u128),
        acquire: &Acquire,
        call: u64,
    ) -> Option<usize> {
        let block = &mut self.blocks[block];
        if number != block.first + block.settled {
            self.covered_cases.push("settle ignored");
            return None;
        }
        let (id, costs) = (block.resource, COSTS.map(|cost| cost_of(cost, &acquire.load)));
        block.settled += 1;
        for (left, cost) in block.units.iter_mut().zip(costs) {
            block.is_overdrawn |= cost > *left;
            *left = left.saturating_sub(cost);
        }
        let permit = if block.is_overdrawn { Permit::Overdrawn } else { Permit::Reserved };
        let was_adopted = block.adopted.remove(&number);
        if self.resources[id].deleted {
            self.covered_cases.push("settled after a delete");
            return None;
        }
        if was_adopted {
            self.covered_cases.push("settled after its adoption");
            self.settle_adopted(id, number, costs);
            let lease =
                self.leases.iter().position(|lease| lease.number == number && !lease.is_evicted);
            lease.into_iter().for_each(|lease| self.settle_bill(lease, acquire));
            return None;
        }

        let is_taken = self.lease_of_request(acquire.request).is_some()
            || self
                .remembered
                .iter()
                .any(|request_record| request_record.request == acquire.request);
        self.covered_cases.push(if is_taken { "duplicate key" } else { "settled" });
        let lease = self.hold_permit(id, (number, salt), acquire, call, permit);
        self.leases[lease].is_unkeyed = is_taken;
        Some(lease)
    }

    /// Creates the held lease of a permit.
    fn hold_permit(
        &mut self,
        id: usize,
        (number, salt): (u64, u128),
        acquire: &Acquire,
        call: u64,
        permit: Permit,
    ) -> usize {
        self.open_lane(id, acquire.lane);
        let lease = self.create_lease(acquire, call, &[id], number);
        (self.leases[lease].permit, self.leases[lease].salt) = (Some(permit), salt);
        self.leases[lease].ttl_ms = acquire.ttl_ms.unwrap();
        // A permit never waits. Mark it as held first, so that charging its lane does not count it
        // as a waiter.
        self.leases[lease].stage = LeaseStage::Held;
        self.grant(lease, false);
        lease
    }

    /// Charges the load of an adopted permit when it is settled. From level 5 on, no unit is charged
    /// twice: this subtracts what the lease's release has debited, and adds the rest to `counted`,
    /// which later usage reports subtract.
    fn settle_adopted(&mut self, id: usize, number: u64, costs: [u64; 3]) {
        let lease = self.leases.iter_mut().find(|lease| lease.number == number).unwrap();
        let avoids_double_charge = self.level > 4 && !lease.is_evicted;
        let debited = match &lease.released {
            Some(Response::Released { debited, stage: LeaseStage::Released, .. })
                if avoids_double_charge =>
            {
                debited.iter().cloned().collect()
            }
            _ => BTreeMap::new(),
        };
        let limits = self.resources[id].limits.iter_mut();
        for (name, limit) in limits.filter(|(_, limit)| limit.spec.kind != Kind::Concurrency) {
            let cost = costs[limit.spec.cost as usize];
            let units = cost.saturating_sub(debited.get(*name).copied().unwrap_or(0));
            // `usize::MAX` is no lease's index, so this charge is never refunded.
            limit.count(usize::MAX, units, self.now);
            if avoids_double_charge {
                *lease.progress.counted.entry(limit.uid).or_default() += units;
            }
        }
    }

    /// Charges a block's reserved units to the rate limits. The block stays until its permits have
    /// expired.
    fn write_off(&mut self, nth: usize) {
        self.covered_cases.push("block written off");
        let block = &mut self.blocks[nth];
        block.is_written_off = true;
        block.due = block.opened_at + WRITE_OFF_US + block.ttl_ms * 1000;
        let units = std::mem::take(&mut block.units);
        // An owner that identifies this block, and cannot be a lease's index.
        let owner = usize::MAX / 2 - usize::try_from(block.first).unwrap();
        let limits = self.resources[block.resource].limits.iter_mut();
        for (name, limit) in limits.filter(|(_, limit)| limit.spec.kind != Kind::Concurrency) {
            let charge = limit.count(owner, units[limit.spec.cost as usize], self.now);
            block.charges.insert(name, charge);
        }
    }

    /// Adopts a permit: creates its lease before the block holder has settled it. Later steps refer
    /// to the lease by `request`.
    pub(super) fn adopt(&mut self, request: u64, target: Option<&Block>, skip: i64) -> Response {
        let none = Response::Permits(Vec::new());
        let Some(target) = target else { return none };
        let number = (target.first + target.settled).saturating_add_signed(skip);
        let Some(block) = self.block_with(number) else { return none };
        let block = &mut self.blocks[block];
        let (id, ttl_ms) = (block.resource, Some(block.ttl_ms));
        let is_unsettled = block.salt == target.salt && number >= block.first + block.settled;
        if !is_unsettled || self.resources[id].deleted || !block.adopted.insert(number) {
            return none;
        }

        let (resource, load, alternatives) = (self.resources[id].name, Load::Scalar(0), Vec::new());
        let (priority, wait_ms, lane) = (5, 0, "default");
        let acquire = Acquire {
            request,
            resource,
            load,
            priority,
            wait_ms,
            ttl_ms,
            lane,
            names_lane: false,
            user: None,
            alternatives,
            terms: Terms::default(),
        };
        let lease = self.hold_permit(id, (number, target.salt), &acquire, 0, Permit::Adopted);
        (self.leases[lease].is_unkeyed, self.leases[lease].progress.is_delivered) = (true, true);
        self.covered_cases.push("adopted");
        self.grant_waiters(id);
        Response::Permits(vec![lease])
    }

    /// Opens a block. None opens if other requests need the capacity, if the resource is paused or
    /// was changed in this log entry, or if the holder already has two. A resource with billing has
    /// no fast grants.
    ///
    /// All blocks together reserve at most half of a limit's free units. From level 5 on, one
    /// holder reserves at most 10 s of a rate limit's refill or 1% of its quota, whichever is
    /// larger.
    fn open(&mut self, name: &str, open: &Open) {
        let Some(id) = self.find(name).filter(|id| !self.resources[*id].is_evicted) else { return };
        let resource = &self.resources[id];
        let is_own = |block: &&Block| {
            self.resources[block.resource].name == name && block.holder == open.holder
        };
        let own_salts: Vec<_> = self.blocks.iter().filter(is_own).map(|block| block.salt).collect();
        let is_contended = self.has_waiters(id) || self.is_recalled(id);
        let changed_in_this_entry = resource.changed_in == self.entries;
        let is_fast = resource.spec.is_fast && !resource.spec.billing.is_billed();
        if !is_fast || changed_in_this_entry || is_contended || self.is_paused(id) {
            return;
        }

        let (mut units, mut costs) = (open.units, vec![Cost::One]);
        for (name, limit) in &resource.limits {
            let used = limit.used(self.held_cost(id, name), self.now);
            let half = capacity(&limit.spec).saturating_sub(used) / 2;
            let amount = &mut units[limit.spec.cost as usize];
            *amount = half.saturating_sub(self.reserved(id, name)).min(*amount);
            if self.level > 4 && limit.spec.kind != Kind::Concurrency {
                let refill =
                    u128::from(limit.spec.quota) * 10_000 / u128::from(limit.spec.window_ms);
                let cap = u64::try_from(refill).unwrap_or(u64::MAX).max(limit.spec.quota / 100);
                let own = self.blocks_of(id).filter(|block| block.holder == open.holder);
                let own: u64 = own.map(|block| block.units[limit.spec.cost as usize]).sum();
                *amount = cap.saturating_sub(own).min(*amount);
            }
            costs.push(limit.spec.cost);
        }
        let is_empty = costs.iter().any(|cost| units[*cost as usize] == 0);
        if is_empty || own_salts.len() == 2 || own_salts.contains(&open.salt) {
            return;
        }
        self.blocks.push(Block {
            resource: id,
            first: self.numbers + 1,
            settled: 0,
            salt: open.salt,
            holder: open.holder,
            permits: units[0],
            ttl_ms: open.ttl_ms,
            units: COSTS.map(|cost| if costs.contains(&cost) { units[cost as usize] } else { 0 }),
            adopted: BTreeSet::new(),
            opened_at: self.now,
            due: self.now + if self.level > 4 { 2 * SECOND_US } else { WRITE_OFF_US },
            charges: BTreeMap::new(),
            is_written_off: false,
            is_overdrawn: false,
        });
        self.numbers += units[0];
        self.covered_cases.push("block opened");
    }

    /// Writes off or removes the blocks whose timers are due, earliest first. During its grace
    /// period, a block is checked every second, and is written off early if a request needs its
    /// units.
    pub(super) fn run_block_timers(&mut self) {
        loop {
            let due = (0..self.blocks.len()).filter(|nth| self.blocks[*nth].due <= self.now);
            let Some(nth) = due.min_by_key(|nth| self.blocks[*nth].due) else { return };
            let id = self.blocks[nth].resource;
            self.advance(id);
            let is_needed =
                !self.resources[id].deleted && (self.has_waiters(id) || self.is_recalled(id));
            let latest = self.blocks[nth].opened_at + WRITE_OFF_US;
            if self.blocks[nth].is_written_off {
                self.covered_cases.push("block removed");
                self.blocks.remove(nth);
            } else if is_needed || latest <= self.now {
                self.covered_cases.extend((self.now < latest).then_some("written off early"));
                self.write_off(nth);
            } else {
                self.blocks[nth].due = latest.min(self.now + SECOND_US);
            }
            self.advance(id);
            self.advance_touched();
        }
    }
}
