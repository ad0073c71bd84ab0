//! The indexes of blocks, and the reads that holders and responses need.

use crate::collections::live::Reservations;
use crate::model::api_key::KeyId;
use crate::model::block::permit_id;
use crate::model::ids::{BlockId, LeaseSeq, ResourceId};
use crate::model::lease_id::LeaseId;
use crate::model::name::ResourceName;
use crate::model::spec::Grants;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::blocks::Block;
use crate::state::check::{Broken, ensure};

impl State {
    /// The blocks of a name with their ids, oldest first.
    pub(crate) fn blocks_named<'a>(
        &'a self,
        name: &ResourceName,
    ) -> impl Iterator<Item = (BlockId, &'a Block)> + use<'a> {
        let ids = self.indexes.blocks.get(name).into_iter().flatten();
        ids.filter_map(|id| Some((*id, &**self.records.blocks.get(id)?)))
    }

    /// The block that a lease number belongs to, and the number's position in it.
    pub(crate) fn block_of(&self, seq: LeaseSeq) -> Option<(BlockId, &Block, u64)> {
        let (id, block) = self.records.blocks.range(..=BlockId(seq.0)).next_back()?;
        Some((*id, &**block, id.position(seq))).filter(|(_, _, nth)| *nth < block.permits)
    }

    /// Returns true if the holder of a block should stop: its resource has a queue, is paused or
    /// deleted, has another version or a lower pace, or has rejected a request because of blocks.
    pub(crate) fn is_recalled(&self, block: &Block) -> bool {
        self.live(block.resource).has_waiting()
            || self.current(block.resource).is_none_or(|record| {
                (record.version, record.effective_index) != block.version
                    || self.now() < record.paused_until().max(record.recalled_until())
                    || record.gates().any(|gate| gate.is_lowered_since(block.stamp))
            })
    }

    /// The way in which a resource grants leases; `None` if it does not exist.
    #[must_use]
    pub fn grants(&self, name: &ResourceName) -> Option<Grants> {
        self.find_current(name).map(|(_, record)| record.spec.effective_grants())
    }

    /// Returns true if `owner` may have received this id as a permit that is not a lease yet.
    #[must_use]
    pub fn is_unsettled(&self, lease: LeaseId, owner: Option<KeyId>) -> bool {
        self.block_of(lease.number()).is_some_and(|(_, block, nth)| {
            nth >= block.settled
                && !block.adopted.contains(&nth)
                && permit_id(block.salt, lease.seq, owner) == lease
                && self.current(block.resource).is_some()
        })
    }

    /// The resource of the permit with this lease number, if that is not a lease yet. The permit may
    /// never have been granted.
    #[must_use]
    pub fn pending_permit(&self, lease: LeaseId) -> Option<&ResourceName> {
        let (_, block, nth) = self.block_of(lease.number())?;
        (nth >= block.settled && !block.adopted.contains(&nth)).then_some(&block.name)
    }

    /// Returns true while a holder may still grant against a change that was made by the log entry
    /// `index`. For a template, that is any holder of a recalled block.
    #[must_use]
    pub fn awaits_holders(&self, name: &ResourceName, index: u64, now: LogTime) -> bool {
        let may_grant = |block: &Block| {
            block.log_index <= index && now < block.valid_until() && self.is_recalled(block)
        };
        if !name.is_template() {
            return self.blocks_named(name).any(|(_, block)| may_grant(block));
        }
        let newest_first = self.records.blocks.values().rev();
        newest_first.take_while(|block| now < block.valid_until()).any(|block| may_grant(block))
    }

    /// Counts a block in the indexes and in the reservations of its resource.
    pub(crate) fn list_block(&mut self, id: BlockId) {
        let Some(block) = self.records.blocks.get(&id) else { return };
        let ids = self.indexes.blocks.entry(block.name.clone()).or_default();
        ids.insert(ids.partition_point(|other| *other < id), id);
        self.indexes.block_timers.insert((block.timer(), id));
        self.indexes.permits += block.slots();
        let (resource, name) = (block.resource, block.name.clone());
        self.sum_blocks(resource, &name);
    }

    /// Undoes [`State::list_block`].
    pub(crate) fn unlist_block(&mut self, id: BlockId) {
        let Some(block) = self.records.blocks.get(&id) else { return };
        let ids = self.indexes.blocks.entry(block.name.clone()).or_default();
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            self.indexes.blocks.remove(&block.name);
        }
        self.indexes.block_timers.remove(&(block.timer(), id));
        self.indexes.permits = self.indexes.permits.saturating_sub(block.slots());
        let (resource, name) = (block.resource, block.name.clone());
        self.sum_blocks(resource, &name);
    }

    fn sum_blocks(&mut self, id: ResourceId, name: &ResourceName) {
        let sums = self.reservations(id, name);
        if let Some(resource) = self.records.resources.get_mut(id) {
            resource.live.blocks = sums;
            resource.live.shrink();
        }
    }

    /// The sums over the blocks of a resource. Those of a deleted namesake do not count.
    fn reservations(&self, id: ResourceId, name: &ResourceName) -> Option<Box<Reservations>> {
        let mut sums: Option<Box<Reservations>> = None;
        for (_, block) in self.blocks_named(name).filter(|(_, block)| block.resource == id) {
            let sums = sums.get_or_insert_default();
            sums.blocks += 1;
            sums.slots += block.slots();
            for (cost, amount) in &block.units {
                match sums.units.iter_mut().find(|(other, _)| other == cost) {
                    Some((_, sum)) => *sum = sum.saturating_add(*amount),
                    None => sums.units.push((cost.clone(), *amount)),
                }
            }
        }
        sums
    }

    /// Blocks are indexed and summed, and share no number with each other or with a committed
    /// lease.
    pub(crate) fn check_blocks(&self) -> Result<(), Broken> {
        let (mut next, mut permits) = (0, 0);
        for (id, block) in &self.records.blocks {
            let is_listed = self.blocks_named(&block.name).any(|(other, _)| other == *id)
                && self.indexes.block_timers.contains(&(block.timer(), *id));
            ensure(is_listed && id.0 >= next, || format!("block {id} overlaps or is not indexed"))?;
            next = id.0 + block.permits;
            permits += block.slots();
            let is_lease = |nth: &u64| *nth < block.settled || block.adopted.contains(nth);
            let is_early =
                |nth| self.records.leases.get(id.permit(nth)).is_some() && !is_lease(&nth);
            ensure(!(0..block.permits).any(is_early), || {
                format!("a permit of block {id} is taken")
            })?;
        }
        for (id, resource) in self.records.resources.iter() {
            ensure(resource.live.blocks == self.reservations(id, &resource.name), || {
                format!("{}: the sums of its blocks are wrong", resource.name)
            })?;
        }
        let is_exact = permits == self.indexes.permits
            && self.indexes.block_timers.len() == self.records.blocks.len()
            && next <= self.records.meta.leases_made + 1;
        ensure(is_exact, || "the indexes of blocks are wrong".to_owned())
    }
}
