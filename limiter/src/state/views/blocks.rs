//! A read of a resource's blocks, for tools that inspect a log.

use std::collections::BTreeSet;

use crate::model::block::Units;
use crate::model::name::ResourceName;
use crate::state::State;

/// A block of fast grants, without its salt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockView {
    /// The lease number of its first permit.
    pub id: u64,
    /// The node that holds it.
    pub node: u64,
    /// The number of permits.
    pub permits: u64,
    /// The fencing token of its first permit.
    pub first_token: u64,
    /// The longest TTL of a permit.
    pub ttl_ms: u64,
    /// The amounts that are still reserved. Empty after a write-off.
    pub units: Units,
    /// The number of settled permits, which are the first ones.
    pub settled: u64,
    /// The positions of the permits that are adopted and not settled.
    pub adopted: BTreeSet<u64>,
}

impl State {
    /// The blocks of a resource, oldest first. Those of a deleted namesake are left out.
    #[must_use]
    pub fn blocks_of(&self, name: &ResourceName) -> Vec<BlockView> {
        let Some((resource, _)) = self.find_current(name) else { return Vec::new() };
        let blocks = self.blocks_named(name).filter(|(_, block)| block.resource == resource);
        let views = blocks.map(|(id, block)| BlockView {
            id: id.0,
            node: block.holder.node,
            permits: block.permits,
            first_token: block.first_token,
            ttl_ms: block.ttl_ms,
            units: if block.is_written_off { Units::new() } else { block.units.clone() },
            settled: block.settled,
            adopted: block.adopted.clone(),
        });
        views.collect()
    }
}
