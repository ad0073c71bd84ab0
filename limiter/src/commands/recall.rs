//! Recalls the blocks that cause a rejection.
//!
//! A waiter recalls blocks by being in the queue. A request that does not wait leaves no trace, so
//! an idle holder would renew its block and have the same request rejected at every retry.

use smallvec::SmallVec;

use crate::caps;
use crate::limit::{Fit, Limit};
use crate::model::command::Acquire;
use crate::model::ids::ResourceId;
use crate::model::load::Load;
use crate::model::outcome::{Outcome, Refusal};
use crate::model::time::LogTime;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    /// Decides an acquire. If reserved units reject it, their blocks are recalled for its retry.
    pub(crate) fn acquire_or_recall(
        &mut self,
        entry: &mut Entry,
        acquire: Acquire,
        call: u64,
    ) -> Outcome {
        if self.records.blocks.is_empty() || !self.level().recalls_on_rejection() {
            return self.acquire(entry, acquire, call);
        }
        let with_blocks = acquire.members().filter(|name| self.indexes.blocks.contains_key(*name));
        let names: SmallVec<[_; 1]> = with_blocks.cloned().collect();
        let (load, is_pool) = (acquire.load.clone(), !acquire.alternatives.is_empty());

        let mut outcome = self.acquire(entry, acquire, call);
        let mut blocked = match &mut outcome {
            Err(
                Refusal::LimitExceeded(blocked)
                | Refusal::QueueFull(blocked)
                | Refusal::LaneQueueFull { blocked, .. },
            ) => Some(blocked),
            // Another member of a pool may be held up only by its blocks.
            Err(Refusal::Paused { .. } | Refusal::Budget(_)) => None,
            Ok(_) | Err(_) => return outcome,
        };
        for name in &names {
            let Some(id) = self.find_resource(name) else { continue };
            let delay_ms = self.recall_for(id, &load, entry.now)?;
            if let (Some(delay_ms), Some(blocked)) = (delay_ms, &mut blocked) {
                let of_others = if is_pool { blocked.retry_after_ms } else { u64::MAX };
                blocked.retry_after_ms = delay_ms.min(of_others);
            }
        }
        outcome
    }

    /// Recalls the blocks of a resource if the load would fit without them. Returns the delay until
    /// a retry can succeed, or `None` if blocks do not prolong that.
    fn recall_for(
        &mut self,
        id: ResourceId,
        load: &Load,
        now: LogTime,
    ) -> Result<Option<u64>, InvariantViolation> {
        let (resource, level) = (self.records.resource(id)?, self.level());
        let load = resource.spec.spell(load);
        let is_open = !resource.has_waiting() && resource.paused_until() <= now;
        if !is_open || resource.impossible(&load).is_some() || resource.fits(&load, now, level) {
            return Ok(None);
        }
        let needed = |limit: &Limit<'_>| limit.needed(&load, level);
        let beside_blocks = resource.limits().map(|limit| limit.fit(needed(&limit)));
        let beside_ms = beside_blocks.fold(Fit::ALWAYS, Ord::max).time().map(|at| at.in_ms(now));
        let alone_ms = resource.record.limits().map(|limit| {
            let fits_us = limit.fits_in_us(needed(&limit).into(), 0, now);
            fits_us.map_or(caps::RETRY_AFTER_CONCURRENCY_MS, |us| us.div_ceil(1000))
        });
        let alone_ms = alone_ms.fold(1, u64::max).min(caps::DURATION_MS_MAX);

        if resource.record.limits().all(|limit| limit.fits(needed(&limit), now)) {
            let until = now.after_us(caps::BLOCK_RECALL_US);
            self.records.edit_resource(id)?.edit_sharing(|sharing| sharing.recalled_until = until);
            let close_ms = caps::BLOCK_RECALL_RETRY_MS;
            return Ok(Some(beside_ms.map_or(close_ms, |ms| ms.clamp(1, close_ms))));
        }
        // If the request still does not fit beside the blocks, that retry recalls them.
        let is_prolonged = beside_ms.is_none_or(|ms| ms > alone_ms + caps::BLOCK_RECALL_RETRY_MS);
        let has_ceilings = resource.spec.lanes.values().any(|lane| !lane.max.is_empty());
        Ok((is_prolonged && !has_ceilings).then_some(alone_ms))
    }
}
