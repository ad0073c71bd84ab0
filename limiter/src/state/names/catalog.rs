//! Reads and edits of the catalog.

use crate::caps;
use crate::model::name::{Placement, ResourceName};
use crate::model::outcome::{ClaimView, PastClaims};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::names::{Catalog, NameReservation};
use crate::state::store::records::RecordKey;

impl State {
    /// The highest reservation number that can no longer create a resource in this group.
    pub(crate) fn fence(&self) -> u64 {
        self.records.catalog.as_ref().map_or(0, |catalog| catalog.fence)
    }

    /// Edits the catalog's counters. The record is created on demand, as most groups never need it.
    pub(crate) fn edit_catalog(&mut self) -> &mut Catalog {
        let changes = &mut self.records.changes;
        let catalog = self
            .records
            .catalog
            .get_or_insert_with(|| changes.create(RecordKey::Catalog, Catalog::default()));
        changes.edit(RecordKey::Catalog, catalog)
    }

    /// The earlier placements of a name that was released shortly before `at`. O(log n).
    #[must_use]
    pub fn past_claims(&self, resource: &ResourceName, at: LogTime) -> Option<PastClaims> {
        let is_recent = |claim: &&NameReservation| {
            claim.past.is_some_and(|past| at.since_us(past) < caps::CLAIM_PAST_US)
        };
        let ids = self.indexes.past.of(resource).take(caps::CLAIM_PLACES_MAX);
        let recent: Vec<&NameReservation> = ids
            .filter_map(|id| self.records.claims.get(id).map(|slot| &**slot))
            .filter(is_recent)
            .collect();

        let number = recent.first()?.number;
        let mut placements: Vec<Placement> = Vec::new();
        for claim in recent {
            if !placements.contains(&claim.placement) {
                placements.push(claim.placement.clone());
            }
        }
        Some(PastClaims { placements, number })
    }

    /// The reservation of a name. O(log n).
    #[must_use]
    pub fn claim(&self, resource: &ResourceName) -> Option<ClaimView> {
        let id = self.indexes.claimed.get(resource)?;
        self.records.claims.get(*id).map(|claim| claim.view())
    }

    /// The reservation of the template with the longest `match` for a name. O(log n).
    #[must_use]
    pub fn prefix_claim(&self, resource: &ResourceName) -> Option<ClaimView> {
        let prefixes = Some(&self.indexes.claimed_prefixes).filter(|_| !resource.is_template())?;
        self.records.claims.get(prefixes.longest(resource.as_str())?.1).map(|claim| claim.view())
    }

    /// Up to `max` reservations after the name `after`, in name order.
    #[must_use]
    pub fn claims(&self, after: Option<&ResourceName>, max: usize) -> Vec<ClaimView> {
        use std::ops::Bound::{Excluded, Unbounded};
        let from = after.map_or(Unbounded, Excluded);
        let ids = self
            .indexes
            .claimed
            .range::<ResourceName, _>((from, Unbounded))
            .take(max)
            .map(|(_, id)| id);
        ids.filter_map(|id| self.records.claims.get(*id)).map(|claim| claim.view()).collect()
    }

    /// Returns true if any name is reserved for this placement. O(n).
    #[must_use]
    pub fn has_claims_for(&self, placement: &str) -> bool {
        self.indexes
            .claimed
            .values()
            .filter_map(|id| self.records.claims.get(*id))
            .any(|claim| claim.placement.as_str() == placement)
    }
}
