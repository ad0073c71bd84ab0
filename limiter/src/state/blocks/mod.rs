//! Blocks: capacity that one node has reserved for fast grants.
//!
//! For example, a node reserves 20 permits and 40,000 tokens. Until it reports back, every other
//! request sees those units as taken. It grants three permits from memory and *settles* them in the
//! log, which turns their reservation into ordinary charges. Closing the block frees the other 17. If
//! the node stays silent, the block is *written off*: all that it still reserves is charged.
//!
//! # Invariants
//!
//! - Every unit is reserved before a holder grants it, and stays reserved until it is charged, at a
//!   log time that is not before its grant.
//! - The permits of a block have consecutive lease numbers and fencing tokens, which nothing else has.
//! - Permits are settled in order, each at most once.

pub(crate) mod index;
pub(crate) mod size;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::limit::Charge;
use crate::model::block::{HolderId, Units, units_of};
use crate::model::ids::ResourceId;
use crate::model::level::LEVEL_BLOCK_CAP;
use crate::model::load::Load;
use crate::model::name::ResourceName;
use crate::model::spec::LimitSpec;
use crate::model::stored::stored;
use crate::model::time::LogTime;

/// Capacity that one holder has reserved. Permit k has the lease number of the block plus k, and
/// the fencing token `first_token + k`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    pub(crate) first_token: u64,
    pub(crate) permits: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) resource: ResourceId,
    pub(crate) name: ResourceName,
    /// The version of the resource, and the log index from which that was in effect.
    pub(crate) version: (u64, u64),
    pub(crate) holder: HolderId,
    pub(crate) sent_us: u64,
    pub(crate) salt: u128,
    pub(crate) stamp: LogTime,
    pub(crate) log_index: u64,
    /// The amounts that are still reserved.
    pub(crate) units: Units,
    /// The number of settled permits, which are the first ones.
    pub(crate) settled: u64,
    /// The later permits that have become leases already.
    pub(crate) adopted: BTreeSet<u64>,
    pub(crate) is_written_off: bool,
    /// The next time at which a waiter would have it written off; `None` below level 5.
    pub(crate) check_at: Option<LogTime>,
    /// The write-off that a close would refund; `None` below level 5.
    pub(crate) write_off: Option<Box<WriteOff>>,
}
stored!(Block: [] first_token [
    permits, ttl_ms, resource, name, version, holder, sent_us, salt, stamp, log_index, units,
    settled, adopted, is_written_off
] { 1: check_at since LEVEL_BLOCK_CAP, 2: write_off since LEVEL_BLOCK_CAP });

/// The charges for a block whose holder stayed silent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WriteOff {
    pub at: LogTime,
    pub charges: Vec<Charge>,
}

impl Block {
    /// The time after which the holder grants no more.
    pub(crate) fn valid_until(&self) -> LogTime {
        self.stamp.after_us(caps::BLOCK_VALID_US)
    }

    /// The latest time of its write-off.
    pub(crate) fn grace_ends(&self) -> LogTime {
        self.valid_until().after_us(caps::BLOCK_GRACE_US)
    }

    /// The time at which it may be written off, or after that is removed.
    pub(crate) fn timer(&self) -> LogTime {
        if self.is_written_off {
            self.grace_ends().after_ms(self.ttl_ms)
        } else {
            self.check_at.unwrap_or(self.grace_ends())
        }
    }

    /// The units that it reserves under a limit.
    pub(crate) fn reserved(&self, limit: &LimitSpec) -> u64 {
        if limit.rule.is_rate() { units_of(&self.units, &limit.cost) } else { self.slots() }
    }

    /// Returns true if a limit counted this dimension when the block was opened.
    pub(crate) fn counts(&self, dimension: &str) -> bool {
        let mut counted = self.units.iter().filter_map(|(cost, _)| cost.dimension());
        counted.any(|name| name.as_str() == dimension)
    }

    /// Counts the next permit as settled with this load. Returns true if it had been adopted.
    pub(crate) fn settle_next(&mut self, load: &Load) -> bool {
        for (cost, left) in &mut self.units {
            *left = left.saturating_sub(load.cost(cost));
        }
        self.settled += 1;
        self.adopted.remove(&(self.settled - 1))
    }

    /// The permits that are not leases yet.
    pub(crate) fn slots(&self) -> u64 {
        self.permits.saturating_sub(self.settled + self.adopted.len() as u64)
    }
}
