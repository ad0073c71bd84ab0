//! One node's side of fast grants for one resource: it grants permits, and reports them.
//!
//! A [`Holder`] learns of blocks only from its node's replica of the state, and keeps every report
//! until the replica shows it. It is as pure as the state: the caller supplies the time and the
//! randomness, and sends the commands.

mod demand;
mod renewal;

use std::collections::{BTreeSet, VecDeque};

use crate::caps;
use crate::holder::demand::Demand;
use crate::holder::renewal::Renewal;
use crate::model::api_key::KeyId;
use crate::model::block::{CloseBlock, HolderId, OpenBlock, Settle, SyncBlocks, Units, permit_id};
use crate::model::command::Acquire;
use crate::model::ids::{BlockId, LeaseSeq};
use crate::model::lease_id::LeaseId;
use crate::model::load::Load;
use crate::model::name::{RequestId, ResourceName};
use crate::model::outcome::{Grant, LeaseView, Phase};
use crate::model::spec::{Cost, Grants, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::admission::estimate::delivery_margin_ms;
use crate::state::admission::terms::Terms;
use crate::state::blocks::Block;

/// The approximate bytes of a settle without its strings, and of a dimension of its load.
const SETTLE_BYTES: usize = 256;
const DIMENSION_BYTES: usize = 48;
/// The approximate bytes of the largest open.
const OPEN_BYTES: usize = 1_100;

/// An acquire that a holder may grant.
#[derive(Debug, Clone, Copy)]
pub struct FastRequest<'a> {
    /// The request.
    pub acquire: &'a Acquire,
    /// The client's API key.
    pub owner: Option<KeyId>,
    /// The call number of the request.
    pub call: u64,
    /// True if the client sent an idempotency key, and so may repeat the request.
    pub is_keyed: bool,
}

/// The reason why a request takes the committed path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Miss {
    /// The holder has no valid block with a permit left.
    NoBlock,
    /// The resource has a queue, is paused, or has changed.
    Recalled,
    /// A cost or the TTL exceeds what the block has left, or what any block can have.
    TooLarge,
    /// No block can serve such a request: a retry, a pool, a load that is invalid or 0, or a
    /// resource that is not fast or has a limit that is too small.
    Ineligible,
    /// The request repeats one whose permit is not settled. It must wait for that first.
    Unsettled,
}

/// A [`SyncBlocks`] command that several holders fill, within its bounds.
#[derive(Debug)]
pub struct Report {
    /// The command.
    pub sync: SyncBlocks,
    bytes: usize,
    bytes_max: usize,
}

impl Report {
    /// Starts an empty report.
    #[must_use]
    pub fn new(holder: HolderId) -> Self {
        Self { sync: SyncBlocks::new(holder), bytes: 0, bytes_max: caps::SYNC_BYTES_MAX }
    }

    /// Starts an empty report whose size limit is halved for each failure of the previous reports,
    /// down to a sixteenth, which still holds the largest item.
    #[must_use]
    pub fn after_failures(holder: HolderId, failures: u32) -> Self {
        Self { bytes_max: caps::SYNC_BYTES_MAX >> failures.min(4), ..Self::new(holder) }
    }

    /// Returns true if the report only settles permits, and one of twice its size would still fit.
    #[must_use]
    pub fn can_wait(&self) -> bool {
        let has_space =
            2 * self.sync.items() <= caps::SYNC_ITEMS_MAX && 2 * self.bytes <= self.bytes_max;
        has_space && self.sync.opens.is_empty() && self.sync.closes.is_empty()
    }

    /// Takes the space for one more item, if there is any.
    fn take_space(&mut self, bytes: usize) -> bool {
        let fits = self.sync.items() < caps::SYNC_ITEMS_MAX && self.bytes + bytes <= self.bytes_max;
        self.bytes += if fits { bytes } else { 0 };
        fits
    }
}

/// A block of this holder.
#[derive(Debug)]
struct Held {
    id: BlockId,
    /// The amounts that it began with.
    units: Units,
    /// The amounts that have not been handed out.
    left: Units,
    granted: u64,
    /// The granted permits that the replica does not show as settled, and whether each has a key.
    unsettled: VecDeque<(Settle, bool)>,
    /// Once true, the block never grants again.
    is_stopped: bool,
}

/// The blocks, unsettled permits and recent demand of one resource in one process.
#[derive(Debug)]
pub struct Holder {
    id: HolderId,
    resource: ResourceName,
    /// Oldest first. Only the last can be granting.
    blocks: Vec<Held>,
    /// The idempotency keys of the unsettled permits.
    keys: BTreeSet<RequestId>,
    demand: Demand,
    /// No block is requested before this time, unless the last request was granted.
    ask_from_us: u64,
    /// The time of the first request for a block. An earlier holder may have used older blocks.
    first_asked_us: u64,
    /// The newest block that was ever taken up. None is taken up twice, even if a replica lags.
    newest: BlockId,
}

fn is_valid(block: &Block, now_us: u64) -> bool {
    now_us < block.sent_us.saturating_add(caps::BLOCK_VALID_US - caps::BLOCK_MARGIN_US)
}

impl Holder {
    /// Creates a holder without blocks. A process must use one `id`, and no other process that one.
    #[must_use]
    pub fn new(id: HolderId, resource: ResourceName) -> Self {
        let (blocks, keys, demand) = Default::default();
        Self {
            id,
            resource,
            blocks,
            keys,
            demand,
            ask_from_us: 0,
            first_asked_us: u64::MAX,
            newest: BlockId(0),
        }
    }

    /// Grants a permit. `now_us` must be read while the caller has exclusive access, from a clock
    /// that counts every pause of the machine. `log_now` only dates the view.
    ///
    /// # Errors
    /// [`Miss`] if the request must take the committed path.
    pub fn grant(
        &mut self,
        state: &State,
        request: FastRequest<'_>,
        (now_us, log_now): (u64, LogTime),
    ) -> Result<LeaseView, Miss> {
        let FastRequest { acquire, owner, call, is_keyed } = request;
        if is_keyed && self.keys.contains(&acquire.request) {
            return Err(Miss::Unsettled);
        }
        let (_, resource) = state.find_current(&self.resource).ok_or(Miss::Ineligible)?;
        let spec = &*resource.spec;
        let Terms { load, ttl_ms, .. } = spec.terms(acquire, state.level());
        let is_eligible = acquire.alternatives.is_empty()
            && acquire.validate().is_ok()
            && resource.impossible(&load).is_none()
            && spec.uncounted(&load, state.level()).is_none()
            && load.total() > 0
            && ttl_ms <= caps::BLOCK_TTL_MS_MAX
            && !(is_keyed && state.find_request(&acquire.request).is_some());
        if !is_eligible {
            return Err(Miss::Ineligible);
        }

        let usable = self.check_block(state, &load, ttl_ms, now_us);
        // A request that no block could hold is no reason to reserve one.
        if usable.is_err()
            && state.level().caps_blocks()
            && resource.limits().any(|limit| limit.cost(&load) > limit.block_cap())
        {
            return Err(state.may_open(&self.resource).err().unwrap_or(Miss::TooLarge));
        }
        self.demand.record(now_us, spec, &load, ttl_ms);
        let (block, held) = (usable?, self.blocks.last_mut().ok_or(Miss::NoBlock)?);

        held.left.iter_mut().for_each(|(cost, left)| *left -= load.cost(cost));
        let (lease, token) = (
            permit_id(block.salt, held.id.permit(held.granted).0, owner),
            block.first_token + held.granted,
        );
        held.granted += 1;
        // A resource with fast grants has no budgets, and its group may be below level 10.
        let settled = Acquire { terms: None, try_in_outage: false, ..acquire.clone() };
        held.unsettled.push_back((Settle { lease, acquire: settled, ttl_ms, call }, is_keyed));
        self.keys.extend(is_keyed.then(|| acquire.request.clone()));
        Ok(LeaseView {
            id: lease,
            resource: acquire.resource.clone(),
            phase: Phase::Held(grant_view(spec, &load, token, block.log_index, ttl_ms, log_now)),
            load,
            priority: acquire.priority.get(),
            metadata: acquire.metadata.clone(),
            lane: acquire.lane.clone().filter(|lane| !lane.is_default()),
            any_of: Vec::new(),
            is_fast: true,
        })
    }

    /// The block that the holder grants from, with its record.
    fn granting<'a>(&self, state: &'a State) -> Option<(&Held, &'a Block)> {
        let held = self.blocks.last().filter(|held| !held.is_stopped)?;
        Some((held, state.records.blocks.get(&held.id)?))
    }

    /// Returns the record of the last block if that can grant a request now.
    fn check_block<'a>(
        &self,
        state: &'a State,
        load: &Load,
        ttl_ms: u64,
        now_us: u64,
    ) -> Result<&'a Block, Miss> {
        let Some((held, block)) = self.granting(state) else {
            return Err(state.may_open(&self.resource).err().unwrap_or(Miss::NoBlock));
        };
        if !is_valid(block, now_us) || held.granted == block.permits {
            return Err(Miss::NoBlock);
        }
        if state.is_recalled(block) {
            return Err(Miss::Recalled);
        }
        // As on the committed path, an explicit 0 needs one free unit.
        let needed = |cost: &Cost| load.cost(cost).max(load.mentions(cost).into());
        if ttl_ms > block.ttl_ms || held.left.iter().any(|(cost, left)| needed(cost) > *left) {
            return Err(Miss::TooLarge);
        }
        Ok(block)
    }

    /// Returns true if a permit with this idempotency key is not known to be settled.
    #[must_use]
    pub fn is_unsettled(&self, request: &RequestId) -> bool {
        self.keys.contains(request)
    }

    /// Returns the newest permit that is not known to be settled. Permits are settled in order.
    #[must_use]
    pub fn last_unsettled(&self) -> Option<LeaseId> {
        self.blocks.iter().rev().find_map(|held| Some(held.unsettled.back()?.0.lease))
    }

    /// Follows the replica, and adds what it lacks to a report. With a `salt`, which must be random
    /// and unique, it may ask for a block; without one it stops all its blocks. The replica must
    /// have applied the previous report, or that must have failed.
    pub fn report(&mut self, state: &State, now_us: u64, salt: Option<u128>, report: &mut Report) {
        self.follow(state, now_us, salt.is_none());
        let renewal = self.renewal(state, now_us);
        if let (Renewal::InPlace | Renewal::Close, Some(held)) = (renewal, self.blocks.last_mut()) {
            held.is_stopped = true;
        }

        let mut open = 0;
        for held in &self.blocks {
            let mut settles = held.unsettled.iter().map(|(settle, _)| settle);
            let is_complete = settles.all(|settle| {
                let fits = report.take_space(bytes_of(settle));
                report.sync.settles.extend(fits.then(|| settle.clone()));
                fits
            });
            if held.is_stopped && is_complete && report.take_space(SETTLE_BYTES) {
                report.sync.closes.push(CloseBlock { block: held.id.0, granted: held.granted });
            } else {
                open += 1;
            }
        }

        if let Some(salt) = salt
            && open < caps::BLOCKS_PER_HOLDER_MAX
            && matches!(renewal, Renewal::Beside | Renewal::InPlace)
            && report.take_space(OPEN_BYTES)
        {
            let (resource, (units, ttl_ms)) = (self.resource.clone(), self.demand.wanted(now_us));
            report.sync.opens.push(OpenBlock { resource, sent_us: now_us, salt, units, ttl_ms });
            self.ask_from_us = now_us.saturating_add(caps::BLOCK_RETRY_US);
            self.first_asked_us = self.first_asked_us.min(now_us);
        }
    }

    /// Takes up new blocks, drops what is settled or closed, and stops the blocks that are done.
    fn follow(&mut self, state: &State, now_us: u64, stops: bool) {
        for (id, block) in state.blocks_named(&self.resource) {
            if block.holder == self.id && block.sent_us >= self.first_asked_us && id > self.newest {
                self.blocks.iter_mut().for_each(|older| older.is_stopped = true);
                let (units, left, unsettled) =
                    (block.units.clone(), block.units.clone(), VecDeque::new());
                self.blocks.push(Held {
                    id,
                    units,
                    left,
                    granted: 0,
                    unsettled,
                    is_stopped: false,
                });
                (self.newest, self.ask_from_us) = (id, 0);
            }
        }

        self.blocks.retain_mut(|held| {
            let block = state.records.blocks.get(&held.id);
            let next = block.map_or(LeaseSeq::NEW, |block| held.id.permit(block.settled));
            while held.unsettled.front().is_some_and(|(settle, _)| settle.lease.number() < next) {
                if let Some((settle, true)) = held.unsettled.pop_front() {
                    self.keys.remove(&settle.acquire.request);
                }
            }
            let Some(block) = block else { return false };
            let is_used_up = held.left.iter().any(|(_, left)| *left == 0);
            held.is_stopped |=
                stops || is_used_up || !is_valid(block, now_us) || state.is_recalled(block);
            true
        });
    }

    /// Returns true while the holder has a block, of which the state needs to hear.
    #[must_use]
    pub fn has_blocks(&self) -> bool {
        !self.blocks.is_empty()
    }

    /// Returns the time until which the holder would renew its blocks, if it has had so few requests
    /// lately that a busier resource should take its place.
    #[must_use]
    pub fn idle_until_us(&self, now_us: u64) -> Option<u64> {
        self.demand.is_idle(now_us).then(|| self.demand.lasts_until_us())
    }

    /// Stops all blocks and drops the demand, so that the holder finishes unless it gets a request.
    pub fn retire(&mut self) {
        self.demand = Demand::default();
        self.blocks.iter_mut().for_each(|held| held.is_stopped = true);
    }

    /// Returns true if the holder has no block and wants none, so that it can be dropped.
    #[must_use]
    pub fn is_finished(&self, now_us: u64) -> bool {
        self.blocks.is_empty() && !self.demand.is_recent(now_us)
    }
}

impl State {
    /// Checks that a request for a block of the resource has a chance.
    fn may_open(&self, name: &ResourceName) -> Result<(), Miss> {
        let (id, record) = self.find_current(name).ok_or(Miss::Ineligible)?;
        let allows_blocks = record.spec.limits.values().all(|limit| limit.rule.allows_blocks());
        if record.spec.effective_grants() != Grants::Fast || !allows_blocks {
            return Err(Miss::Ineligible);
        }
        let is_recalled = self.live(id).has_waiting()
            || self.now() < record.paused_until().max(record.recalled_until());
        if is_recalled { Err(Miss::Recalled) } else { Ok(()) }
    }
}

fn bytes_of(settle: &Settle) -> usize {
    let Acquire { request, resource, load, metadata, lane, .. } = &settle.acquire;
    let lane = lane.as_ref().map_or(0, |lane| lane.as_str().len());
    let text = request.as_str().len() + resource.as_str().len() + lane + metadata.bytes();
    SETTLE_BYTES + text + DIMENSION_BYTES * load.dimensions().count()
}

fn grant_view(
    spec: &ResourceSpec,
    load: &Load,
    fencing_token: u64,
    log_index: u64,
    ttl_ms: u64,
    now: LogTime,
) -> Grant {
    let charged = spec.limits.iter().map(|(name, limit)| (name.clone(), load.cost(&limit.cost)));
    Grant {
        bill: None,
        fencing_token,
        charged: charged.filter(|(_, cost)| *cost > 0).collect(),
        deadline: now.after_ms(ttl_ms),
        expires_in_ms: ttl_ms,
        waited_ms: 0,
        log_index,
        granted_ago_ms: 0,
        late_after_ms: delivery_margin_ms(spec, load),
        has_age: true,
    }
}
