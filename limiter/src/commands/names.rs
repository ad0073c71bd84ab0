//! The commands that reserve, release and fence names. `state/names/mod.rs` describes the protocol.

use std::ops::Bound;

use crate::caps;
use crate::collections::prefixes::under;
use crate::model::command::{ClaimName, FenceClaims, UnclaimName};
use crate::model::name::{NamePattern, Placement};
use crate::model::outcome::{ClaimView, Outcome, Refusal, Reply};
use crate::model::time::LogTime;
use crate::state::names::NameReservation;
use crate::state::store::changes::Tracked;
use crate::state::store::records::RecordKey;
use crate::state::violation::InvariantViolation;
use crate::state::{Entry, State};

impl State {
    pub(crate) fn claim_name(&mut self, entry: &Entry, claim: ClaimName) -> Outcome {
        if let Some(id) = self.indexes.claimed.get(&claim.resource).copied() {
            return self.claim_again(entry, id, &claim);
        }
        if self.indexes.claimed.len() >= caps::CLAIMS_MAX {
            return Err(Refusal::TooManyResources);
        }
        if let Some(past) = self.past_claims(&claim.resource, entry.now)
            && past.number > claim.after
        {
            return Err(Refusal::NamePast(past));
        }
        self.check_overlap(&claim)?;

        let catalog = self.edit_catalog();
        catalog.claims_made += 1;
        let (id, fencing_token) = (catalog.claims_made, catalog.fencing_token);
        let ClaimName { resource, placement, after: _, pattern } = claim;
        if let Some(pattern) = &pattern {
            self.indexes.claimed_prefixes.insert(pattern.prefix(), id);
        }
        let past = None;
        let record = NameReservation {
            resource: resource.clone(),
            placement,
            number: entry.index,
            at: entry.now,
            fencing_token,
            past,
            pattern,
        };
        self.indexes.claimed.insert(resource, id);
        self.records.claims.insert(id, self.records.changes.create(RecordKey::Claim(id), record));
        self.claim_reply(id, true)
    }

    /// Checks that all names under the `match` of a template have its placement, and that no two
    /// templates have the same one. O(reservations under a new `match`).
    ///
    /// # Errors
    /// The refusal that a new reservation would get.
    pub fn check_overlap(&self, claim: &ClaimName) -> Result<(), Refusal> {
        let prefixes = &self.indexes.claimed_prefixes;
        let find = |id: u64| self.records.claims.get(id);
        let is_elsewhere = |other: &&Tracked<NameReservation>| other.placement != claim.placement;
        let conflict = match &claim.pattern {
            None => prefixes
                .longest(claim.resource.as_str())
                .and_then(|(_, id)| find(id))
                .filter(is_elsewhere),
            Some(_) if prefixes.len() >= caps::TEMPLATES_MAX => {
                return Err(Refusal::TooManyTemplates);
            }
            Some(pattern) => self.overlapping(pattern, &claim.placement).next(),
        };
        conflict.map_or(Ok(()), |other| Err(Refusal::ClaimConflict(other.view())))
    }

    /// The reservation with the same `match`, and then those of other placements that overlap it.
    fn overlapping<'a>(
        &'a self,
        pattern: &'a NamePattern,
        placement: &'a Placement,
    ) -> impl Iterator<Item = &'a Tracked<NameReservation>> {
        let (prefixes, prefix) = (&self.indexes.claimed_prefixes, pattern.prefix());
        let find = |id: u64| self.records.claims.get(id);
        let names = under(&self.indexes.claimed, prefix, Bound::Unbounded).map(|(_, id)| *id);
        let around = prefixes.longest(prefix).map(|(_, id)| id);
        let overlapping = around.into_iter().chain(prefixes.under(prefix)).chain(names);
        let elsewhere = overlapping.filter_map(find).filter(move |it| it.placement != *placement);
        prefixes.get(prefix).and_then(find).into_iter().chain(elsewhere)
    }

    /// Up to `max` reservations that keep a `match` from being reserved for a placement. One may be
    /// listed twice. O(reservations under the `match`).
    #[must_use]
    pub fn claims_against(
        &self,
        pattern: &NamePattern,
        placement: &Placement,
        max: usize,
    ) -> Vec<ClaimView> {
        self.overlapping(pattern, placement).take(max).map(|claim| claim.view()).collect()
    }

    /// Keeps an existing reservation, and renumbers it if it was fenced.
    fn claim_again(&mut self, entry: &Entry, id: u64, claim: &ClaimName) -> Outcome {
        if let Some(known) = self.records.claims.get_mut(id)
            && known.placement == claim.placement
            && known.number <= claim.after
        {
            debug_assert!(known.number <= entry.index, "a later claim has a higher number");
            let record = self.records.changes.edit(RecordKey::Claim(id), known);
            record.number = entry.index;
            record.at = entry.now;
        }
        self.claim_reply(id, false)
    }

    fn claim_reply(&self, id: u64, fresh: bool) -> Outcome {
        let claim = self.records.claims.get(id).map(|claim| claim.view());
        let claim =
            claim.ok_or_else(|| InvariantViolation::new("an indexed reservation is missing"))?;
        Ok(Reply::Claimed { claim, fresh })
    }

    pub(crate) fn unclaim_name(&mut self, entry: &Entry, unclaim: &UnclaimName) -> Outcome {
        let id = self.indexes.claimed.get(&unclaim.resource).copied();
        let is_match = |id: &u64| {
            self.records.claims.get(*id).is_some_and(|claim| claim.number == unclaim.number)
        };
        if let Some(id) = id.filter(is_match) {
            self.indexes.claimed.remove(&unclaim.resource);
            if let Some(pattern) =
                self.records.claims.get(id).and_then(|claim| claim.pattern.as_ref())
            {
                self.indexes.claimed_prefixes.remove(pattern.prefix());
            }
            if self.level().remembers_past_claims() {
                self.retain_released(entry.now, id);
            } else {
                self.remove_claim(id);
            }
        }

        let known = self.records.catalog.as_ref().map_or(0, |catalog| catalog.fencing_token);
        if unclaim.fencing_token > known {
            self.edit_catalog().fencing_token = unclaim.fencing_token;
        }
        Ok(Reply::Noted)
    }

    /// Retains a released reservation and evicts up to two old ones, so that their number stays
    /// bounded.
    fn retain_released(&mut self, now: LogTime, id: u64) {
        if let Some(claim) = self.records.claims.get_mut(id) {
            debug_assert!(claim.past.is_none(), "a reservation is released once");
            self.indexes.past.insert(&claim.resource, now, id);
            self.records.changes.edit(RecordKey::Claim(id), claim).past = Some(now);
        }

        for _ in 0..2 {
            let Some((at, oldest)) = self.indexes.past.first() else { return };
            if self.indexes.past.len() <= caps::CLAIMS_PAST_MAX
                && now.since_us(at) < caps::CLAIM_PAST_US
            {
                return;
            }
            if let Some(name) = self.records.claims.get(oldest).map(|claim| claim.resource.clone())
            {
                self.indexes.past.remove(&name, at, oldest);
            }
            self.remove_claim(oldest);
        }
    }

    fn remove_claim(&mut self, id: u64) {
        if let Some(claim) = self.records.claims.remove(id) {
            self.records.changes.remove(RecordKey::Claim(id), claim);
        }
    }

    pub(crate) fn fence_claims(&mut self, fence: &FenceClaims) -> Outcome {
        if self.has_own_spec(&fence.resource) {
            return Err(Refusal::ResourceExists);
        }
        if fence.number > self.fence() {
            self.edit_catalog().fence = fence.number;
        }
        Ok(Reply::Fenced { fencing_token: self.records.meta.fencing_token })
    }
}
