//! The records of the catalog.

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
pub struct Claim {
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

impl Claim {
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
