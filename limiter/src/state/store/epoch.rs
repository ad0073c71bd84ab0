//! Keeps a restored group from reissuing lease numbers and fencing tokens.
//!
//! A backup does not know the numbers that were issued after it. A restored group therefore starts
//! a new epoch, beyond anything that the original cluster can have reached.

use crate::caps;
use crate::model::lease_id::LeaseId;
use crate::state::State;
use crate::state::store::records::RecordKey;

/// The first number of an epoch that is safely beyond `highest`.
#[must_use]
pub fn next_epoch(highest: u64) -> u64 {
    // A cluster past the middle of an epoch may reach its end after the backup.
    let passed = highest.saturating_add(caps::EPOCH_NUMBERS / 2) / caps::EPOCH_NUMBERS;
    passed.saturating_add(1).saturating_mul(caps::EPOCH_NUMBERS)
}

impl State {
    /// The highest lease number or fencing token known to the group.
    #[must_use]
    pub fn highest_number(&self) -> u64 {
        let meta = &self.records.meta;
        let of_catalog = self.records.catalog.as_ref().map_or(0, |catalog| catalog.fencing_token);
        meta.leases_made.max(meta.fencing_token).max(of_catalog)
    }

    /// Continues lease numbers and fencing tokens after `first`, including the tokens that
    /// reservations carry to other groups. Call it once, before the group applies any entry.
    pub fn begin_epoch(&mut self, first: u64) {
        debug_assert!(self.highest_number() < first, "an epoch begins after the one before");
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.leases_made = first;
        meta.fencing_token = first;
        // A restored cluster has another id, which keeps all old nodes out, and may reuse their ids.
        (meta.recovery.lost, meta.recovery.retired) = Default::default();
        self.edit_catalog().fencing_token = first;

        let claims: Vec<u64> = self.records.claims.iter().map(|(id, _)| id).collect();
        for id in claims {
            if let Some(claim) = self.records.claims.get_mut(id) {
                self.records.changes.edit(RecordKey::Claim(id), claim).fencing_token = first;
            }
        }
    }

    /// Returns true if a lease predates the last restore, so that the backup may lack it. This may
    /// also be true of some slightly later leases.
    #[must_use]
    pub fn is_of_earlier_epoch(&self, lease: LeaseId) -> bool {
        let first = self.records.catalog.as_ref().map_or(0, |catalog| catalog.fencing_token);
        // The catalog's token also jumps when a region is removed, but lease numbers do not.
        let is_restored = self.records.meta.leases_made >= caps::EPOCH_NUMBERS;
        is_restored && first >= caps::EPOCH_NUMBERS && lease.seq <= first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::command::{ClaimName, Command, Pause, PutResource};
    use crate::model::name::{LimitName, Placement, RequestId, ResourceName};
    use crate::model::spec::{Kind, LimitDraft, ResourceSpec};
    use crate::model::time::LogTime;

    #[test]
    fn an_epoch_is_far_ahead_of_the_one_before() {
        const N: u64 = caps::EPOCH_NUMBERS;
        for (highest, first) in
            [(0, N), (7, N), (N / 2 - 1, N), (N / 2, 2 * N), (N, 2 * N), (2 * N + 5, 3 * N)]
        {
            assert_eq!(next_epoch(highest), first, "{highest}");
            assert!(first - highest >= N / 2);
        }
        // JSON parsers that use floats represent integers exactly only up to 2^53.
        const { assert!(N * 2_000 < 1 << 53) };
    }

    /// A restore loads the records of a backup and begins an epoch.
    #[test]
    fn a_pause_survives_a_restore() {
        let resource = ResourceName::new("r").unwrap();
        let request = |id| RequestId::new(id).unwrap();
        let slots =
            LimitDraft { kind: Some(Kind::Concurrency), quota: Some(1), ..Default::default() };
        let limits = [(LimitName::new("slots").unwrap(), slots)].into();
        let spec = ResourceSpec::new(limits, Default::default(), Default::default()).unwrap();
        let put = PutResource::new(request("put"), resource.clone(), spec);
        let pause = Pause { for_ms: Some(500), ..Pause::new(request("pause"), resource.clone()) };
        let mut state = State::at_level(crate::LEVEL_MAX);
        state.apply(1, LogTime(7), vec![Command::PutResource(put), Command::Pause(pause)]);

        let mut restored = State::from_records(state.to_records()).unwrap();
        restored.begin_epoch(next_epoch(restored.highest_number()));
        assert_eq!(restored.resource(&resource).unwrap().paused.unwrap().remaining_ms, Some(500));
        assert_eq!(restored.next_due(), Some(LogTime(500_007)));
    }

    #[test]
    fn numbers_continue_in_the_new_epoch() {
        let mut state = State::new();
        let old = LeaseId { seq: 9, tag: 0 };
        assert!(!state.is_of_earlier_epoch(old), "there is but one");
        let resource = ResourceName::new("r").unwrap();
        let placement = Placement::new("eu").unwrap();
        let claim = ClaimName::new(resource.clone(), placement);
        state.apply(1, LogTime::default(), vec![Command::Claim(claim)]);

        let first = next_epoch(state.highest_number());
        state.begin_epoch(first);
        assert_eq!(state.highest_number(), first);
        assert_eq!(state.claim(&resource).unwrap().fencing_token, first);
        assert!(state.is_of_earlier_epoch(old));
        assert!(!state.is_of_earlier_epoch(LeaseId { seq: first + 1, tag: 0 }));
        state.check().unwrap();
    }
}
