//! A node's cluster membership: its two groups and its view of the regions.

use std::sync::Arc;

use ratequeue_limiter::RegionRestore;
use ratequeue_raft::Group;
use ratequeue_storage::Identity;
use tokio_util::task::AbortOnDropHandle;

use super::holders::Holders;
use super::regions::Regions;

/// A node that belongs to a cluster.
#[derive(Debug)]
pub struct Member {
    pub identity: Identity,
    /// The group of the node's region.
    pub region: Group,
    /// The group that spans all regions. It holds the catalog and the global resources.
    pub global: Group,
    /// The holders of fast grants, in the order of [`Member::groups`].
    pub holders: [Holders; 2],
    pub regions: Arc<Regions>,
    /// A corrupt checkpoint store was quarantined at startup.
    pub moved_aside: bool,
    /// The restore of the whole cluster, if the global group may not have recorded it yet.
    pub restore: Option<RegionRestore>,
    /// The task that publishes the feature level ceilings of both groups.
    pub(super) _levels: AbortOnDropHandle<()>,
}

/// An unknown region name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("region is {wanted:?}: must be one of {}", places.join(", "))]
pub struct NoRegion {
    wanted: String,
    places: Vec<String>,
}

impl Member {
    /// Returns both groups.
    pub fn groups(&self) -> [&Group; 2] {
        [&self.region, &self.global]
    }

    /// Checks that `wanted` names a region or the global group.
    ///
    /// # Errors
    /// [`NoRegion`], which lists the valid names.
    pub fn check_region(&self, wanted: &str) -> Result<(), NoRegion> {
        if wanted == self.global.name() || self.regions.has(wanted) {
            return Ok(());
        }
        Err(NoRegion { wanted: wanted.to_owned(), places: self.places() })
    }

    /// Returns all valid placements.
    pub fn places(&self) -> Vec<String> {
        self.regions.names().into_iter().chain([self.global.name().to_owned()]).collect()
    }

    /// Returns the URL of a group's leader, if known.
    pub fn leader_url(&self, group: &Group) -> Option<String> {
        self.regions.url_of(group.leader()?)
    }
}
