//! The end of a block: by its holder's close, or by its timers if the holder stays silent.
//!
//! ```text
//!   0 s          2 s                    7 s                  7 s + TTL
//!   | valid      | grace period         | written off        | removed
//! ```
//!
//! A write-off charges all that the block still reserves. It comes early in the grace period if a
//! request needs the units, because only charged units drain. If the holder returns, its settles
//! charge what it did grant, and its close refunds the write-off.

use crate::caps;
use crate::limit::gate::Origin;
use crate::model::block::{BlockEvent, units_of};
use crate::model::event::EventKind;
use crate::model::ids::BlockId;
use crate::model::outcome::Refusal;
use crate::state::blocks::WriteOff;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Removes a block whose permits are all settled.
    pub(super) fn close_block(&mut self, entry: &mut Entry, id: BlockId) -> Result<(), Refusal> {
        self.with_block(entry, id, |state, entry| {
            let write_off = state.edit_block(id)?.write_off.take();
            state.remove_block(entry, id, write_off)
        })
    }

    /// Removes a block, and refunds a write-off. The queue gets what that frees.
    fn remove_block(
        &mut self,
        entry: &mut Entry,
        id: BlockId,
        write_off: Option<Box<WriteOff>>,
    ) -> Result<(), InvariantViolation> {
        let resource = self.block(id)?.resource;
        let block = self.records.blocks.remove(&id);
        block.map(|block| self.records.changes.remove(id.key(), block));
        if !self.is_alive(resource) {
            return Ok(());
        }

        let mut refunded = Vec::new();
        if let Some(WriteOff { at, charges }) = write_off.as_deref() {
            let origin = Origin { at: *at, is_rejected: false };
            for mut limit in self.records.edit_resource(resource)?.limits_mut() {
                let Some(charge) = limit.charge_in(charges) else { continue };
                let units = limit.refund(charge, charge.amount, origin, entry.now);
                limit.list(units, &mut refunded);
            }
        }
        let ended = EventKind::Block(BlockEvent::Ended { block: id.0, refunded });
        entry.emit(self.records.resource(resource)?, ended);
        Ok(())
    }

    /// Charges what a silent holder may have granted. Its slots stay reserved for the block's TTL.
    fn write_off(&mut self, entry: &mut Entry, id: BlockId) -> Result<(), InvariantViolation> {
        let block = self.edit_block(id)?;
        let (resource, units) = (block.resource, block.units.clone());
        (block.is_written_off, block.check_at) = (true, None);
        block.units.iter_mut().for_each(|(_, left)| *left = 0);
        if !self.is_alive(resource) {
            return Ok(());
        }

        let (mut charges, mut debited) = (Vec::new(), Vec::new());
        let limits = self.records.edit_resource(resource)?.limits_mut();
        for mut limit in limits.filter(|limit| limit.spec.rule.is_rate()) {
            let charge = limit.charge(units_of(&units, &limit.spec.cost), entry.now);
            limit.list(charge.amount, &mut debited);
            charges.push(charge);
        }
        if self.level().refunds_write_offs() {
            self.edit_block(id)?.write_off = Some(Box::new(WriteOff { at: entry.now, charges }));
        }
        let event = EventKind::Block(BlockEvent::WrittenOff { block: id.0, debited });
        entry.emit(self.records.resource(resource)?, event);
        Ok(())
    }

    fn on_block_timer(&mut self, entry: &mut Entry, id: BlockId) -> Result<(), InvariantViolation> {
        let block = self.block(id)?;
        if block.is_written_off {
            return self.remove_block(entry, id, None);
        }
        let resource = self.records.resources.get(block.resource).filter(|found| !found.deleted);
        let is_needed =
            resource.is_some_and(|found| found.has_waiting() || entry.now < found.recalled_until());
        let grace_ends = block.grace_ends();
        if is_needed || grace_ends <= entry.now {
            return self.write_off(entry, id);
        }
        let next = entry.now.after_us(caps::BLOCK_CHECK_US).min(grace_ends);
        self.edit_block(id)?.check_at = Some(next);
        Ok(())
    }

    /// Writes off and removes the blocks whose time has come. Returns the steps left.
    pub(crate) fn run_block_timers(&mut self, entry: &mut Entry, steps: usize) -> usize {
        // Advancing a resource draws on the entry's work allowance, which is this one meanwhile.
        let kept = std::mem::replace(&mut entry.work_left, steps);
        while let Some((at, id)) = self.indexes.block_timers.first().copied() {
            if at > entry.now || entry.work_left == 0 {
                break;
            }
            entry.work_left -= 1;
            let result = self.with_block(entry, id, |state, entry| state.on_block_timer(entry, id));
            if let Err(refusal) = result {
                entry.violations.push(format!("the timer of a block failed: {refusal:?}"));
            }
            entry.work_left = self.advance_touched(entry, entry.work_left);
        }
        std::mem::replace(&mut entry.work_left, kept)
    }
}
