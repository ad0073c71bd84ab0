//! The records of a region's loss and restore. `state/recovery.rs` explains them.

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::daily::{UsageFilter, UsagePeriod, month_of};
use crate::model::name::{BadName, Placement, ResourceName};
use crate::model::numbers::OutOfBounds;

/// The placement that stands for the whole cluster, because its group is never restored alone.
const WHOLE_CLUSTER: &str = "global";

/// A node that was removed from the cluster without its region's consent. Its data directory may
/// still exist, and it may return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostNode {
    /// Its id.
    pub id: u64,
    /// Its region.
    pub region: Placement,
    /// Its peer address.
    pub peer: String,
}

/// A region that has returned from a backup, or from level 10 the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionRestore {
    /// The region.
    pub region: Placement,
    /// The node that held the backup.
    pub node: u64,
    /// The UTC day of the backup, counted from 1970-01-01.
    pub backup_day: i32,
    /// The UTC day of the restore.
    pub day: i32,
    /// The names in the backup that had been deleted, or recreated elsewhere.
    pub dropped: NameSample,
    /// The names that the region had got after the backup.
    pub missing: NameSample,
}

/// The size of a list of names, and its beginning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameSample {
    /// The length of the whole list.
    pub count: u64,
    /// At most [`caps::SAMPLE_NAMES_MAX`] names.
    pub first: Vec<ResourceName>,
}

/// The stored records. Each list is in the order of its events, and evicts the earliest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recovery {
    pub lost: Vec<LostNode>,
    pub retired: Vec<u64>,
    pub restores: Vec<RegionRestore>,
}

impl NameSample {
    /// Samples a list.
    #[must_use]
    pub fn of(names: &[ResourceName]) -> Self {
        let first = names.iter().take(caps::SAMPLE_NAMES_MAX).cloned().collect();
        Self { count: names.len() as u64, first }
    }
}

impl LostNode {
    pub(crate) fn validate(&self) -> Result<(), OutOfBounds> {
        if self.peer.len() > caps::PEER_ADDRESS_BYTES_MAX {
            return Err(OutOfBounds(format!("the address of node {} is too long", self.id)));
        }
        Ok(())
    }
}

impl RegionRestore {
    /// Describes a restore of the whole cluster.
    ///
    /// # Errors
    /// Never, because its placement is a valid name.
    pub fn of_cluster(backup_day: i32, day: i32) -> Result<Self, BadName> {
        let (region, (dropped, missing)) = (Placement::new(WHOLE_CLUSTER)?, Default::default());
        Ok(Self { region, node: 0, backup_day, day, dropped, missing })
    }

    /// Returns true if the whole cluster was restored.
    #[must_use]
    pub fn is_of_cluster(&self) -> bool {
        self.region.as_str() == WHOLE_CLUSTER
    }

    /// Returns true if the restore may have lost usage in the days of a query.
    #[must_use]
    pub fn touches(&self, period: UsagePeriod, filter: &UsageFilter) -> bool {
        let (from, to) = match period {
            UsagePeriod::Month => (month_of(filter.from).0, month_of(filter.to).1),
            UsagePeriod::Day | UsagePeriod::Auto => (filter.from, filter.to),
        };
        self.day >= from && self.backup_day <= to
    }

    pub(crate) fn validate(&self) -> Result<(), OutOfBounds> {
        let max = caps::SAMPLE_NAMES_MAX;
        if self.dropped.first.len().max(self.missing.first.len()) > max {
            return Err(OutOfBounds(format!("a sample has at most {max} names")));
        }
        Ok(())
    }
}
