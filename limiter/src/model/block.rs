//! The commands and events of fast grants.
//!
//! A node reserves a *block* of capacity through the log, and is then its *holder*. It grants the
//! block's *permits* from memory, and *settles* each afterwards, which makes it an ordinary lease.

use std::hash::Hasher;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::caps;
use crate::model::api_key::KeyId;
use crate::model::command::Acquire;
use crate::model::lease_id::LeaseId;
use crate::model::load::Load;
use crate::model::name::{LimitName, ResourceName};
use crate::model::numbers::{Bounds, OutOfBounds};
use crate::model::spec::Cost;

/// Amounts by cost. They outlast a change of the limits.
pub type Units = Vec<(Cost, u64)>;

/// The amount of one cost; 0 if there is none.
pub(crate) fn units_of(units: &Units, cost: &Cost) -> u64 {
    units.iter().find(|(other, _)| other == cost).map_or(0, |(_, amount)| *amount)
}

/// One process of one node. A restarted node is another holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HolderId {
    /// The node's id.
    pub node: u64,
    /// A random number of the process.
    pub process: u64,
}

/// A holder's report, applied in the order of its fields. Repeated and late copies do no harm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncBlocks {
    /// The holder.
    pub holder: HolderId,
    /// Permits that were granted.
    pub settles: Vec<Settle>,
    /// Blocks that grant no more.
    pub closes: Vec<CloseBlock>,
    /// Requests for blocks.
    pub opens: Vec<OpenBlock>,
}

/// Reports a granted permit. It counts only if all earlier ones of its block are settled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settle {
    /// The id that the client received. Its number identifies the block and the permit.
    pub lease: LeaseId,
    /// The request.
    pub acquire: Acquire,
    /// The TTL that the client was promised.
    pub ttl_ms: u64,
    /// The call number of the client's request.
    pub call: u64,
}

/// Gives the rest of a block back. It counts only if all granted permits are settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseBlock {
    /// The block, by the lease number of its first permit.
    pub block: u64,
    /// The number of permits that were granted.
    pub granted: u64,
}

/// Requests a block, which may be smaller than requested.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenBlock {
    /// The resource.
    pub resource: ResourceName,
    /// The holder's clock before it sent the request, in microseconds. The state only stores it.
    pub sent_us: u64,
    /// Random bits that make the ids of the permits unguessable. They are never shown.
    pub salt: u128,
    /// The amounts wanted. That of [`Cost::One`] is the number of permits.
    pub units: Units,
    /// The longest TTL of a permit.
    pub ttl_ms: u64,
}

/// Turns a permit that its holder has not settled into a lease, for the client that received it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopt {
    /// The id that the client presents.
    pub lease: LeaseId,
    /// The client's API key.
    pub owner: Option<KeyId>,
}

impl SyncBlocks {
    /// An empty report.
    #[must_use]
    pub fn new(holder: HolderId) -> Self {
        Self { holder, settles: Vec::new(), closes: Vec::new(), opens: Vec::new() }
    }

    /// The number of settles, closes and opens.
    #[must_use]
    pub fn items(&self) -> usize {
        self.settles.len() + self.closes.len() + self.opens.len()
    }

    pub(crate) fn validate(&self) -> Result<(), OutOfBounds> {
        let is_wide = |open: &OpenBlock| open.units.len() > caps::LIMITS_PER_RESOURCE_MAX + 1;
        if self.items() > caps::SYNC_ITEMS_MAX || self.opens.iter().any(is_wide) {
            return Err(OutOfBounds("a report on blocks is too large".to_owned()));
        }
        self.opens.iter().try_for_each(|open| Bounds::DURATION_MS.check("ttl_ms", open.ttl_ms))?;
        self.settles.iter().try_for_each(|settle| {
            Bounds::DURATION_MS.check("ttl_ms", settle.ttl_ms)?;
            settle.acquire.validate()
        })
    }
}

/// The id of a permit. Its tag proves which API key received it.
pub(crate) fn permit_id(salt: u128, seq: u64, owner: Option<KeyId>) -> LeaseId {
    let mut hasher = SipHasher13::new_with_key(&salt.to_le_bytes());
    hasher.write(&seq.to_le_bytes());
    if let Some(owner) = owner {
        hasher.write(&owner.0.to_le_bytes());
    }
    LeaseId { seq, tag: u32::try_from(hasher.finish() >> 32).unwrap_or(0) }
}

/// The way in which a lease was granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantPath {
    /// By the log.
    Committed,
    /// From a block, and then settled.
    Fast,
    /// From a block and settled, although its idempotency key already had a lease.
    FastDuplicate,
    /// From a block, and adopted before it was settled. Its load is unknown.
    Adopted,
}

impl GrantPath {
    /// Returns true for a lease that was granted from a block.
    #[must_use]
    pub fn is_fast(self) -> bool {
        self != Self::Committed
    }
}

/// A step in the life of a block, which the lease number of its first permit identifies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockEvent {
    /// Capacity was reserved.
    Opened {
        /// The block.
        block: u64,
        /// The reserved amounts.
        units: Units,
    },
    /// A permit that had been adopted was settled, and charged under every rate limit.
    SettledLate {
        /// The permit's lease.
        lease: LeaseId,
        /// Its load.
        load: Load,
        /// The units by limit that were not charged, because its release had debited them.
        credited: Vec<(LimitName, u64)>,
    },
    /// The holder did not close the block in time, so its units were charged.
    WrittenOff {
        /// The block.
        block: u64,
        /// The units by limit.
        debited: Vec<(LimitName, u64)>,
    },
    /// The block was closed or has run out, and reserves nothing any more.
    Ended {
        /// The block.
        block: u64,
        /// The units of its write-off that a late close has refunded, by limit.
        refunded: Vec<(LimitName, u64)>,
    },
}
