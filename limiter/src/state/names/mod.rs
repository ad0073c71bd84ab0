//! The catalog, which keeps resource names unique across the cluster.
//!
//! One group holds a reservation (a [`NameReservation`]) for every name. Creating a resource reserves its
//! name first, and deleting one releases the name last. An interruption leaves a reservation
//! without a resource, which any node may clean up in two steps:
//!
//! ```text
//!   group of the catalog                      group of the resource
//!   Claim    name -> placement, number n
//!                                             PutClaimed  under claim n: refused once n is fenced
//!                                             Fence n     refused while the resource exists
//!   Unclaim  removes the claim if it is n
//! ```
//!
//! The number of a reservation is its log index. `Fence n` makes a group refuse creations under
//! reservations up to n, so a delayed creation must reserve again, and no name ever exists in two
//! groups. Each group has a single fence, so it may also force unrelated creations to retry.
//!
//! Fencing tokens continue across groups: a fenced group reports its last token, the catalog keeps
//! the highest, and each new reservation carries it to the resource's next group.
//!
//! # Invariants
//!
//! - A name has at most one current reservation.
//! - A resource exists only in the group that its reservation names.

pub(crate) mod catalog;

use serde::{Deserialize, Serialize};

use crate::model::name::{NamePattern, Placement, ResourceName};
use crate::model::outcome::ClaimView;
use crate::model::time::LogTime;

/// The catalog's counters, and this group's fence.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub(crate) claims_made: u64,
    /// Reservations up to this number cannot create a resource here.
    pub(crate) fence: u64,
    /// The highest fencing token reported for a deleted resource.
    pub(crate) fencing_token: u64,
}

/// A current or recently released name reservation. Its stored form is in `state/stored/`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NameReservation {
    pub(crate) resource: ResourceName,
    pub(crate) placement: Placement,
    /// The log index of the reservation.
    pub(crate) number: u64,
    pub(crate) at: LogTime,
    /// A resource created under it issues only higher fencing tokens.
    pub(crate) fencing_token: u64,
    /// The time of its release, if any.
    pub(crate) past: Option<LogTime>,
    /// The `match` of a template. Every name that it matches has the same placement.
    pub(crate) pattern: Option<NamePattern>,
}

impl NameReservation {
    pub(crate) fn view(&self) -> ClaimView {
        ClaimView {
            resource: self.resource.clone(),
            placement: self.placement.clone(),
            number: self.number,
            at: self.at,
            fencing_token: self.fencing_token,
            pattern: self.pattern.clone(),
        }
    }
}
