//! Indexes derived from the records.
//!
//! [`Indexes::of`] rebuilds them. The queue, held set and timers of a resource are derived too, and
//! are stored next to its record ([`Resource`]) because every decision needs both.

use std::collections::{BTreeMap, BTreeSet};

use crate::caps;
use crate::collections::ended::EndedLeases;
use crate::collections::index::Index;
use crate::collections::paged::Paged;
use crate::collections::past::PastClaimIndex;
use crate::model::name::ResourceName;
use crate::model::time::LogTime;
use crate::state::lease::{LeaseRecord, LeaseStage};
use crate::state::records::Records;
use crate::state::resource::Resource;
use crate::state::violation::Inconsistent;

/// The group-wide indexes.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    /// Current reservations, in name order.
    pub claimed: BTreeMap<ResourceName, u64>,
    /// Released reservations that are still retained.
    pub past: PastClaimIndex,
    /// Resources in name order, without deleted ones.
    pub names: BTreeMap<ResourceName, u64>,
    /// The same by hash, for the acquire path.
    pub name_index: Index,
    /// Leases and retained changes by request id, encoded by [`Retained::number`].
    pub requests: Index,
    /// Resources with timed work, by due time.
    pub due: BTreeSet<(LogTime, u64)>,
    /// Resources with leftover work: deleted ones, and those with a sweep in progress.
    pub left_over: BTreeSet<u64>,
    /// Ended leases in eviction order.
    pub ended: EndedLeases,
    /// The approximate size of all retained records.
    pub retained_bytes: u64,
}

/// The record that a request id refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retained {
    Lease(u64),
    Change(u64),
}

impl Retained {
    /// Encodes the id, with the kind in the lowest bit.
    pub fn number(self) -> u64 {
        match self {
            Self::Lease(seq) => seq << 1,
            Self::Change(id) => id << 1 | 1,
        }
    }

    pub fn from_number(number: u64) -> Self {
        if number & 1 == 0 { Self::Lease(number >> 1) } else { Self::Change(number >> 1) }
    }
}

impl Indexes {
    /// Creates empty indexes, with a seed for the hash indexes.
    pub fn seeded(seed: u64) -> Self {
        Self { name_index: Index::seeded(seed), requests: Index::seeded(seed), ..Self::default() }
    }

    /// Builds the indexes, except for the schedule, which depends on the feature level.
    ///
    /// # Errors
    /// [`Inconsistent`] if a record refers to a missing one.
    pub fn of(records: &mut Records, seed: u64) -> Result<Self, Inconsistent> {
        let mut indexes = Self::seeded(seed);
        indexes.add_claims(records)?;

        for (id, resource) in records.resources.iter().filter(|(_, resource)| !resource.deleted) {
            indexes.names.insert(resource.name.clone(), id);
            indexes.name_index.insert(indexes.name_index.hash(resource.name.as_str()), id);
        }

        let mut ended = Vec::new();
        for (seq, lease) in records.leases.iter() {
            link_lease(&mut records.resources, seq, lease)?;
            indexes.requests.insert(
                indexes.requests.hash(lease.request.as_str()),
                Retained::Lease(seq).number(),
            );
            if let LeaseStage::Ended(end) = &lease.stage {
                ended.push((end.at, seq));
                indexes.retained_bytes += lease.retained_bytes();
            }
        }
        indexes.ended = ended.into_iter().collect();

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
                None => {}
            }
        }
        Ok(())
    }
}

/// Adds a live lease to its resource's queue or held set, and to its timers.
fn link_lease(
    resources: &mut Paged<Resource>,
    seq: u64,
    lease: &LeaseRecord,
) -> Result<(), Inconsistent> {
    let Some(at) = lease.timer() else { return Ok(()) };
    let Some(resource) = resources.get_mut(lease.resource) else {
        return Err(Inconsistent(format!("the resource of lease {seq} is missing")));
    };

    resource.live.timers.insert((at, seq));
    match &lease.stage {
        LeaseStage::Waiting { .. } => resource.push_waiter(seq, lease),
        LeaseStage::Held(_) => {
            resource.live.held.insert(seq);
            resource.live.deferred.extend(lease.is_deferred().then_some(seq));
        }
        LeaseStage::Ended(_) => {}
    }
    Ok(())
}
