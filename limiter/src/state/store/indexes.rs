//! Indexes derived from the records.
//!
//! [`Indexes::of`] rebuilds them. The queue, held set and timers of a resource are derived too, and
//! are stored next to its record ([`Resource`]) because every decision needs both.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::caps;
use crate::collections::ended::EndedLeases;
use crate::collections::id_schedule::IdSchedule;
use crate::collections::index::Index;
use crate::collections::paged::Paged;
use crate::collections::past::PastClaimIndex;
use crate::collections::prefixes::Prefixes;
use crate::model::ids::{BlockId, LeaseSeq, ResourceId};
use crate::model::name::{NamePattern, ResourceName};
use crate::model::time::LogTime;
use crate::state::bill::BillIndex;
use crate::state::copies::CopyIndex;
use crate::state::daily::index::UsageIndex;
use crate::state::lease::{LeaseRecord, LeaseStage};
use crate::state::resource::{Resource, ResourceRecord};
use crate::state::store::records::Records;
use crate::state::templates::index::OwnIndex;
use crate::state::violation::Inconsistent;

/// The group-wide indexes.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    /// Current reservations, in name order.
    pub claimed: BTreeMap<ResourceName, u64>,
    /// Released reservations that are still retained.
    pub past: PastClaimIndex,
    /// Resources in name order, without deleted ones and copies.
    pub names: BTreeMap<ResourceName, ResourceId>,
    /// The same resources by the hash of their name, for the acquire path.
    pub name_index: Index,
    /// Leases and retained changes by request id, encoded by [`Retained::number`].
    pub requests: Index,
    /// Resources with timed work, by due time.
    pub due: BTreeSet<(LogTime, ResourceId)>,
    /// Resources with leftover work: deleted ones, and those with a sweep in progress.
    pub left_over: BTreeSet<ResourceId>,
    /// Ended leases in eviction order.
    pub ended: EndedLeases,
    /// The expired leases that are past that retention, and kept for a late report.
    pub archived: EndedLeases,
    /// The approximate size of all retained records.
    pub retained_bytes: u64,
    /// The current reservations of templates, by prefix.
    pub claimed_prefixes: Prefixes<u64>,
    /// Templates by prefix.
    pub templates: Prefixes<ResourceId>,
    /// The number of instances by the `match` of their template.
    pub instances: BTreeMap<NamePattern, u64>,
    /// The number of all instances.
    pub instances_len: usize,
    /// Instances that are not idle, by name.
    pub busy: BTreeMap<ResourceName, ResourceId>,
    /// Idle instances, by the interval of their eviction.
    pub idle: IdSchedule<ResourceId>,
    /// Lanes by the hash of their resource and name.
    pub lanes: Index,
    /// Resources with at least [`caps::LANES_CROWDED`] lanes.
    pub crowded: BTreeSet<ResourceId>,
    /// Resources with a fixed window that have waiters or lanes, and so must notice a reset at once.
    pub awaiting_reset: BTreeSet<ResourceId>,
    /// Budgets and pool members that were changed on the side, and need advancing.
    /// Empty between commands.
    pub touched: VecDeque<ResourceId>,
    /// Blocks by the name of their resource, which may have been deleted since.
    pub blocks: BTreeMap<ResourceName, Vec<BlockId>>,
    /// Blocks by the time of their write-off or removal.
    pub block_timers: BTreeSet<(LogTime, BlockId)>,
    /// The permits of all blocks that are not leases yet.
    pub permits: u64,
    pub quiet: Quiet,
    pub bills: BillIndex,
    pub usage: UsageIndex,
    pub copies: CopyIndex,
    pub own: OwnIndex,
}

/// The times by which the resources without leases have nothing left that runs out. Calendar periods
/// end by the leader's wall clock, and do not count.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Quiet {
    /// For pauses, and for the usage of windows up to [`caps::SHORT_WINDOW_MS_MAX`].
    pub short: LogTime,
    /// For the usage of longer windows.
    pub long: LogTime,
}

/// The record that a request id refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retained {
    Lease(LeaseSeq),
    Change(u64),
}

impl Retained {
    /// Encodes the id, with the kind in the lowest bit.
    pub fn number(self) -> u64 {
        match self {
            Self::Lease(seq) => seq.0 << 1,
            Self::Change(id) => id << 1 | 1,
        }
    }

    pub fn from_number(number: u64) -> Self {
        if number & 1 == 0 { Self::Lease(LeaseSeq(number >> 1)) } else { Self::Change(number >> 1) }
    }
}

impl Indexes {
    /// Creates empty indexes, with a seed for the hash indexes.
    pub fn seeded(seed: u64) -> Self {
        let [name_index, requests, lanes] = [seed; 3].map(Index::seeded);
        Self { name_index, requests, lanes, ..Self::default() }
    }

    /// Lists a resource by its name and its role.
    pub fn add_resource(&mut self, id: ResourceId, record: &ResourceRecord) {
        if let Some(copy) = record.copy() {
            self.copies.names.insert(record.name.clone(), id);
            return self.copies.list(id, copy);
        }
        self.names.insert(record.name.clone(), id);
        self.name_index.insert(self.name_index.hash(record.name.as_str()), id.0);
        self.own.add(id, record);
        self.add_role(id, record);
    }

    pub fn remove_resource(&mut self, id: ResourceId, record: &ResourceRecord) {
        if let Some(copy) = record.copy() {
            self.copies.names.remove(&record.name);
            return self.copies.unlist(id, copy);
        }
        self.names.remove(&record.name);
        self.name_index.remove(self.name_index.hash(record.name.as_str()), id.0);
        self.own.remove(id, record);
        self.remove_role(id, record);
    }

    /// Lists a template or an instance.
    pub fn add_role(&mut self, id: ResourceId, record: &ResourceRecord) {
        if let Some(pattern) = record.pattern() {
            self.templates.insert(pattern.prefix(), id);
        }
        let Some(instance) = record.instance() else { return };
        *self.instances.entry(instance.pattern.clone()).or_default() += 1;
        self.instances_len += 1;
        self.list_instance(id, &record.name, instance.eviction);
    }

    pub fn remove_role(&mut self, id: ResourceId, record: &ResourceRecord) {
        if let Some(pattern) = record.pattern() {
            self.templates.remove(pattern.prefix());
        }
        let Some(instance) = record.instance() else { return };
        match self.instances.get_mut(&instance.pattern) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => _ = self.instances.remove(&instance.pattern),
        }
        self.instances_len = self.instances_len.saturating_sub(1);
        self.unlist_instance(id, &record.name, instance.eviction);
    }

    /// Lists an instance as idle until its eviction, or as busy.
    pub fn list_instance(&mut self, id: ResourceId, name: &ResourceName, eviction: Option<u64>) {
        match eviction {
            Some(interval) => self.idle.insert(interval, id),
            None => _ = self.busy.insert(name.clone(), id),
        }
    }

    pub fn unlist_instance(&mut self, id: ResourceId, name: &ResourceName, eviction: Option<u64>) {
        match eviction {
            Some(interval) => self.idle.remove(interval, id),
            None => _ = self.busy.remove(name),
        }
    }

    /// Builds the indexes, except for those of lanes and the schedule.
    ///
    /// # Errors
    /// [`Inconsistent`] if a record refers to a missing one.
    pub fn of(records: &mut Records, seed: u64) -> Result<Self, Inconsistent> {
        let mut indexes = Self::seeded(seed);
        indexes.add_claims(records)?;

        for (id, resource) in records.resources.iter().filter(|(_, resource)| !resource.deleted) {
            indexes.add_resource(id, resource);
        }
        records
            .resources
            .copies_packed()
            .for_each(|(id, record)| indexes.add_resource(id, &record));

        let (mut ended, mut archived) = (Vec::new(), Vec::new());
        for (seq, lease) in records.leases.iter() {
            for id in lease.places() {
                link_lease(&mut records.resources, id, seq, lease)?;
            }
            indexes.requests.insert(
                indexes.requests.hash(lease.request.as_str()),
                Retained::Lease(seq).number(),
            );
            lease.bill.iter().for_each(|bill| bill.list(&mut indexes.bills));
            if let LeaseStage::Ended(end) = &lease.stage {
                let list = if lease.is_archived() { &mut archived } else { &mut ended };
                list.push((end.at, seq));
                indexes.retained_bytes += lease.retained_bytes();
            }
        }
        indexes.ended = ended.into_iter().collect();
        indexes.archived = archived.into_iter().collect();
        records.usage.iter().for_each(|(id, row)| indexes.usage.insert(id, row));

        for (id, change) in records.remembered.iter() {
            indexes.requests.insert(
                indexes.requests.hash(change.request.as_str()),
                Retained::Change(id).number(),
            );
            indexes.retained_bytes += caps::REMEMBERED_CHANGE_BYTES;
        }
        Ok(indexes)
    }

    fn add_claims(&mut self, records: &Records) -> Result<(), Inconsistent> {
        for (id, claim) in records.claims.iter() {
            match claim.past {
                Some(at) => self.past.insert(&claim.resource, at, id),
                None if self.claimed.insert(claim.resource.clone(), id).is_some() => {
                    return Err(Inconsistent("a name is reserved twice".to_owned()));
                }
                None => {
                    if let Some(pattern) = &claim.pattern {
                        self.claimed_prefixes.insert(pattern.prefix(), id);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Adds a live lease to a resource's queue or held set, and to its timers.
fn link_lease(
    resources: &mut Paged<ResourceId, Resource>,
    id: ResourceId,
    seq: LeaseSeq,
    lease: &LeaseRecord,
) -> Result<(), Inconsistent> {
    let Some(at) = lease.timer() else { return Ok(()) };
    let Some(resource) = resources.get_mut(id) else {
        return Err(Inconsistent(format!("the resource of lease {seq} is missing")));
    };

    resource.live.timers.insert((at, seq));
    match &lease.stage {
        LeaseStage::Waiting { .. } => resource.push_waiter(seq, lease),
        LeaseStage::Held(_) => {
            resource.live.held.insert(seq);
            resource.add_held_cost(lease);
            resource.live.deferred.extend(lease.is_deferred().then_some(seq));
        }
        LeaseStage::Ended(_) => {}
    }
    Ok(())
}
