//! The commands of blocks. `model/block.rs` introduces the terms.

use crate::caps;
use crate::lease::access::Legacy;
use crate::lease::transitions::GrantStamp;
use crate::model::block::{
    Adopt, BlockEvent, CloseBlock, GrantPath, HolderId, OpenBlock, Settle, SyncBlocks, units_of,
};
use crate::model::command::NO_CALL;
use crate::model::event::EventKind;
use crate::model::ids::{BlockId, LeaseSeq, ResourceId};
use crate::model::lease_id::LeaseId;
use crate::model::load::Load;
use crate::model::name::{DEFAULT_LANE, RequestId};
use crate::model::numbers::{Metadata, Priority};
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::model::spec::{Cost, Grants};
use crate::model::time::LogTime;
use crate::state::bill::Adoption;
use crate::state::blocks::Block;
use crate::state::blocks::size::trim;
use crate::state::lease::{Client, Ended, LeaseRecord, LeaseStage, OutageRole};
use crate::state::store::records::RecordKey;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    pub(crate) fn sync_blocks(&mut self, entry: &mut Entry, sync: SyncBlocks) -> Outcome {
        let mut settles = sync.settles.into_iter().peekable();
        while let Some(first) = settles.next() {
            let Some((id, block, _)) = self.block_of(first.lease.number()) else { continue };
            let numbers = id.permit(0)..id.permit(block.permits);
            let more = std::iter::from_fn(|| {
                settles.next_if(|next| numbers.contains(&next.lease.number()))
            });
            self.with_block(entry, id, |state, entry| {
                let mut all = std::iter::once(first).chain(more);
                all.try_for_each(|settle| state.settle_permit(entry, id, settle))
            })?;
        }
        for CloseBlock { block, granted } in sync.closes {
            let block = BlockId(block);
            if self.records.blocks.get(&block).is_some_and(|found| found.settled == granted) {
                self.close_block(entry, block)?;
            }
        }
        for open in sync.opens {
            self.open_block(entry, sync.holder, open)?;
        }
        Ok(Reply::Noted)
    }

    /// The number of further leases and permits that the group has space for.
    pub(crate) fn lease_space(&self) -> u64 {
        (caps::LEASES_LIVE_MAX.saturating_sub(self.leases_live()) as u64)
            .saturating_sub(self.indexes.permits)
    }

    /// Changes a block together with its resource, which may have been deleted. Nothing is granted
    /// until the reservations have been summed again.
    pub(super) fn with_block(
        &mut self,
        entry: &mut Entry,
        id: BlockId,
        change: impl FnOnce(&mut Self, &mut Entry) -> Result<(), InvariantViolation>,
    ) -> Result<(), Refusal> {
        let resource = self.block(id)?.resource;
        self.with_resource(entry, resource, Legacy::Advances, |state, entry| {
            state.unlist_block(id);
            let result = change(state, entry);
            state.list_block(id);
            Ok(result?)
        })
    }

    pub(super) fn block(&self, id: BlockId) -> Result<&Block, InvariantViolation> {
        let block = self.records.blocks.get(&id).map(|block| &**block);
        block.ok_or_else(|| InvariantViolation::new("a block is missing"))
    }

    pub(super) fn edit_block(&mut self, id: BlockId) -> Result<&mut Block, InvariantViolation> {
        let block = self.records.blocks.get_mut(&id);
        let block = block.ok_or_else(|| InvariantViolation::new("a block is missing"))?;
        Ok(self.records.changes.edit(id.key(), block))
    }

    /// Charges a permit now, without asking whether it fits: its units were reserved until now.
    fn settle_permit(
        &mut self,
        entry: &mut Entry,
        id: BlockId,
        settle: Settle,
    ) -> Result<(), InvariantViolation> {
        let Settle { lease, mut acquire, ttl_ms, call } = settle;
        let block = self.block(id)?;
        let resource = block.resource;
        if lease.number() != id.permit(block.settled) {
            return Ok(());
        }
        let (body, is_alive) = (acquire.normalize(self.level()), self.is_alive(resource));

        let block = self.edit_block(id)?;
        // The holder spelled the dimensions by the limits of the block, which may have changed.
        let load = acquire.load.aliased(|name| block.counts(name));
        let was_adopted = block.settle_next(&load);
        if !is_alive {
            return Ok(());
        }
        let current = self.records.resource(resource)?;
        let load = current.spec.spell(&load);
        if current.spec.ignores(&load) {
            entry.emit(current, EventKind::UsageWarning);
        }
        if was_adopted {
            self.count_adopted(lease.number(), &load, acquire.lane)?;
            return self.settle_adopted(entry, resource, lease, load);
        }

        let (request, path) = if self.find_request(&acquire.request).is_none() {
            (acquire.request, GrantPath::Fast)
        } else {
            (acquire.request.without_key(lease.seq), GrantPath::FastDuplicate)
        };
        let mut record = LeaseRecord {
            body,
            load,
            priority: acquire.priority.get(),
            ttl_ms,
            metadata: acquire.metadata,
            client: Client::of_call(call),
            ..permit_record(self.block(id)?, lease, request, entry.now)
        };
        // A permit cannot be refused any more, so it does without a lane that is one too many.
        if let Some(lane) =
            acquire.lane.filter(|lane| self.open_lane(entry.now, resource, lane).is_ok())
        {
            record.edit_share(|share| share.lane = Some(lane));
        }
        self.hold_permit(entry, id, lease.number(), record, path)
    }

    fn hold_permit(
        &mut self,
        entry: &mut Entry,
        id: BlockId,
        seq: LeaseSeq,
        record: LeaseRecord,
        path: GrantPath,
    ) -> Result<(), InvariantViolation> {
        let (block, resource) = (self.block(id)?, record.resource);
        let stamp = GrantStamp {
            fencing_token: block.first_token + id.position(seq),
            log_index: block.log_index,
            path,
        };
        if record.named_lane().is_none()
            && self.open_lane(entry.now, resource, &DEFAULT_LANE).is_err()
        {
            return Err(InvariantViolation::new("the default lane cannot be opened"));
        }
        self.insert_lease(seq, record);
        self.charge_lane(entry.now, resource, seq)?;
        self.hold(entry, seq, stamp)?;
        // The next permit of the report competes with the turns that this one has moved.
        if self.live(resource).has_waiting() {
            self.refresh_lanes(entry.now, resource, 0)?;
        }
        Ok(())
    }

    /// Charges the rates of a permit that is a lease already, so that it costs the larger of its load
    /// and its usage. Its deadline stays, because its client may have been told it.
    fn settle_adopted(
        &mut self,
        entry: &mut Entry,
        id: ResourceId,
        lease: LeaseId,
        load: Load,
    ) -> Result<(), InvariantViolation> {
        let corrects = self.level().corrects_adoptions();
        let record = self.records.leases.get_mut(lease.number()).filter(|_| corrects);
        let mut record =
            record.map(|record| self.records.changes.edit(lease.number().key(), record));
        let debited = match record.as_deref().map(|record| &record.stage) {
            Some(LeaseStage::Ended(Ended { corrections: Some(made), .. })) => made.debited.clone(),
            Some(_) | None => Vec::new(),
        };

        let mut credited = Vec::new();
        let resource = self.records.resources.get_mut(id);
        let resource = resource.ok_or_else(|| InvariantViolation::new("a resource is missing"))?;
        let limits = self.records.changes.edit(id.key(), &mut resource.record).limits_mut();
        for mut limit in limits.filter(|limit| limit.spec.rule.is_rate()) {
            let cost = limit.cost(&load);
            let debit = debited.iter().find(|(name, _)| name == limit.name);
            let credit = debit.map_or(0, |(_, units)| cost.min(*units));
            limit.charge(cost - credit, entry.now);
            limit.list(credit, &mut credited);
            if let Some(progress) = record.as_mut().and_then(|record| record.progress.as_mut()) {
                let counted = progress.usage.counted.entry(limit.counter.id).or_default();
                *counted = counted.saturating_add(cost - credit);
            }
        }
        entry.emit(resource, EventKind::Block(BlockEvent::SettledLate { lease, load, credited }));
        Ok(())
    }

    pub(crate) fn adopt(&mut self, entry: &mut Entry, Adopt { lease, owner }: Adopt) -> Outcome {
        let block = self.block_of(lease.number()).filter(|_| self.is_unsettled(lease, owner));
        let Some((id, _, nth)) = block else { return Ok(Reply::Noted) };
        self.with_block(entry, id, |state, entry| {
            let block = state.edit_block(id)?;
            block.adopted.insert(nth);
            let mut record =
                permit_record(block, lease, RequestId::unkeyed(owner, lease.seq), entry.now);
            // The client has presented the id, so its grant is not late.
            record.progress.get_or_insert_default().recharges = caps::RECHARGES_MAX;
            if state.records.resource(record.resource)?.spec.usage_days > 0 {
                record.bill.get_or_insert_default().adoption = Some(Box::new(Adoption::Unsettled));
            }
            state.hold_permit(entry, id, lease.number(), record, GrantPath::Adopted)
        })?;
        Ok(Reply::Noted)
    }

    fn open_block(
        &mut self,
        entry: &mut Entry,
        holder: HolderId,
        open: OpenBlock,
    ) -> Result<(), Refusal> {
        let Some(id) = self.resolve(entry, &open.resource)? else { return Ok(()) };
        self.with_resource(entry, id, Legacy::Advances, |state, entry| {
            let resource = state.records.resource(id)?;
            let own: Vec<_> = state
                .blocks_named(&resource.name)
                .filter(|(_, block)| block.holder == holder)
                .collect();
            // Two specs of one entry can have the same version, as when an override is reverted.
            let may_open = resource.effective_index != entry.index
                && resource.spec.effective_grants() == Grants::Fast
                && !resource.name.is_template()
                && !resource.has_waiting()
                && resource.paused_until().max(resource.recalled_until()) <= entry.now
                && own.len() < caps::BLOCKS_PER_HOLDER_MAX
                && own.iter().all(|(_, block)| block.salt != open.salt)
                && state.records.blocks.len() < caps::BLOCKS_MAX;
            let permits_max = caps::BLOCK_PERMITS_MAX.min(state.lease_space());
            let own = own.into_iter().map(|(_, block)| block).filter(|block| block.resource == id);
            let own: Option<Vec<_>> = state.level().caps_blocks().then(|| own.collect());
            let units = trim(resource, &open.units, permits_max, own.as_deref(), entry.now);
            let Some(units) = units.filter(|_| may_open) else { return Ok(()) };

            let meta = &state.records.meta;
            let (first, permits) = (BlockId(meta.leases_made + 1), units_of(&units, &Cost::One));
            let opened = BlockEvent::Opened { block: first.0, units: units.clone() };
            let block = Block {
                first_token: meta.fencing_token + 1,
                permits,
                ttl_ms: open.ttl_ms.min(caps::BLOCK_TTL_MS_MAX),
                resource: id,
                name: resource.name.clone(),
                version: (resource.version, resource.effective_index),
                holder,
                sent_us: open.sent_us,
                salt: open.salt,
                stamp: entry.now,
                log_index: entry.index,
                units,
                settled: 0,
                adopted: [].into(),
                is_written_off: false,
                check_at: Some(entry.now.after_us(caps::BLOCK_VALID_US))
                    .filter(|_| state.level().refunds_write_offs()),
                write_off: None,
            };
            entry.emit(resource, EventKind::Block(opened));
            let meta = state.records.changes.edit(RecordKey::Meta, &mut state.records.meta);
            meta.leases_made += permits;
            meta.fencing_token += permits;
            let block = state.records.changes.create(first.key(), block);
            state.records.blocks.insert(first, block);
            state.list_block(first);
            Ok(())
        })
    }
}

/// The record of a permit whose request is unknown, before it is held.
fn permit_record(block: &Block, lease: LeaseId, request: RequestId, now: LogTime) -> LeaseRecord {
    LeaseRecord {
        tag: lease.tag,
        resource: block.resource,
        resource_name: block.name.clone(),
        request,
        body: 0,
        load: Load::Scalar(0),
        priority: Priority::DEFAULT.get(),
        ttl_ms: block.ttl_ms,
        metadata: Metadata::default(),
        arrived: now,
        stage: LeaseStage::Waiting { until: now, alive_until: now },
        client: Client::of_call(NO_CALL),
        progress: None,
        share: None,
        is_fast: true,
        bill: None,
        terms: None,
        outage: OutageRole::Waits,
    }
}
