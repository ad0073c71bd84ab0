//! Retention of ended leases and changes, which lets a retry get its original response.

use crate::caps;
use crate::model::ids::LeaseSeq;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::store::indexes::Retained;
use crate::state::store::records::RecordKey;
use crate::state::violation::InvariantViolation;

impl State {
    /// Evicts records past their retention, and the oldest ones while there are too many.
    pub(crate) fn evict_old(
        &mut self,
        now: LogTime,
        events: usize,
    ) -> Result<(), InvariantViolation> {
        if self.level().retains_changes_apart() {
            let steps = caps::FORGOTTEN_PER_ENTRY_MORE + events;
            self.evict_changes(now, steps);
            self.evict_leases(now, steps)?;
            return self.evict_archived(now, steps);
        }
        self.evict_under_shared_bound(now, events)
    }

    /// Restarts the retention of the changes made just before a gap in the log. They may have been
    /// committed, and their retries may arrive, only at its end. Each change is renewed once.
    pub(crate) fn renew_after_gap(&mut self, before: LogTime, now: LogTime) {
        if now.since_us(before) <= caps::COMMIT_GAP_US || !self.level().retains_changes_apart() {
            return;
        }
        let newest = self.records.meta.requests_remembered;
        for id in (1..=newest).rev().take(caps::RENEWED_PER_ENTRY_MAX) {
            let Some(change) = self.records.remembered.get_mut(id) else { return };
            if change.renewed || before.since_us(change.at) > caps::COMMIT_GAP_US {
                return;
            }
            let change = self.records.changes.edit(RecordKey::RememberedRequest(id), change);
            (change.at, change.renewed) = (now, true);
        }
    }

    fn evict_changes(&mut self, now: LogTime, steps: usize) {
        for _ in 0..steps {
            let Some((id, change)) = self.records.remembered.first() else { return };
            if !is_past(change.at, now) {
                if self.records.remembered.len() <= caps::REMEMBERED_CHANGES_MAX {
                    return;
                }
                self.count_early_eviction();
            }
            self.evict_change(id);
        }
    }

    fn evict_leases(&mut self, now: LogTime, steps: usize) -> Result<(), InvariantViolation> {
        let change_bytes = caps::REMEMBERED_CHANGE_BYTES * self.records.remembered.len() as u64;
        for _ in 0..steps {
            let Some((at, seq)) = self.indexes.ended.first() else { break };
            if !is_past(at, now) {
                let is_large =
                    self.indexes.retained_bytes > caps::REMEMBERED_BYTES_MAX + change_bytes;
                if !is_large && self.indexes.ended.len() <= caps::REMEMBERED_MAX {
                    break;
                }
                if is_large && self.strip_oldest()? {
                    continue;
                }
                self.count_early_eviction();
            }
            self.indexes.ended.pop_first();
            let lease = self.records.lease(seq)?;
            if lease.expiry().is_some() && !lease.is_released_late() {
                self.archive(at, seq)?;
            } else {
                self.evict(seq)?;
            }
        }
        Ok(())
    }

    /// Keeps an expired lease for a late report. Its idempotency key becomes free, as by an eviction.
    fn archive(&mut self, ended: LogTime, seq: LeaseSeq) -> Result<(), InvariantViolation> {
        let (lease, indexes) = (self.records.edit_lease(seq)?, &mut self.indexes);
        let (number, bytes) = (Retained::Lease(seq).number(), lease.retained_bytes());
        indexes.requests.remove(indexes.requests.hash(lease.request.as_str()), number);
        lease.request = lease.request.without_key(seq.0);
        lease.metadata.clear();
        if let Some(expiry) = lease.bill.as_mut().and_then(|bill| bill.expiry.as_mut()) {
            expiry.is_archived = true;
        }
        indexes.requests.insert(indexes.requests.hash(lease.request.as_str()), number);
        indexes.retained_bytes =
            indexes.retained_bytes.saturating_sub(bytes) + lease.retained_bytes();
        indexes.archived.push(ended, seq);
        Ok(())
    }

    fn evict_archived(&mut self, now: LogTime, steps: usize) -> Result<(), InvariantViolation> {
        for _ in 0..steps {
            let archived = &mut self.indexes.archived;
            let Some((at, seq)) = archived.first() else { break };
            let is_early = now < at.after_us(caps::LATE_REPORT_US);
            if is_early && archived.len() <= caps::LATE_LEASES_MAX {
                break;
            }
            archived.pop_first();
            if is_early && self.level().counts_lost_reports() {
                self.count_early_eviction();
            }
            self.evict(seq)?;
        }
        Ok(())
    }

    fn count_early_eviction(&mut self) {
        self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).forgotten_early += 1;
    }

    /// The rule of levels 1 to 3, where leases and changes share one bound.
    fn evict_under_shared_bound(
        &mut self,
        now: LogTime,
        events: usize,
    ) -> Result<(), InvariantViolation> {
        let bounds_bytes = self.level().bounds_bytes();
        let more = if bounds_bytes {
            caps::FORGOTTEN_PER_ENTRY_MORE
        } else {
            caps::FORGOTTEN_PER_ENTRY_MAX
        };
        for _ in 0..more + events {
            let Some((at, oldest)) = self.oldest_retained() else { return Ok(()) };
            let is_past = is_past(at, now);
            let is_large = bounds_bytes && self.indexes.retained_bytes > caps::REMEMBERED_BYTES_MAX;
            let remembered = self.indexes.ended.len() + self.records.remembered.len();
            if !is_past && !is_large && remembered <= caps::REMEMBERED_MAX {
                return Ok(());
            }

            if !is_past {
                if is_large && self.strip_oldest()? {
                    continue;
                }
                self.count_early_eviction();
            }
            match oldest {
                Retained::Lease(seq) => {
                    self.indexes.ended.pop_first();
                    self.evict(seq)?;
                }
                Retained::Change(id) => self.evict_change(id),
            }
        }
        Ok(())
    }

    /// The oldest retained record, and the start of its retention.
    fn oldest_retained(&self) -> Option<(LogTime, Retained)> {
        let lease = self.indexes.ended.first();
        let change = self.records.remembered.first().map(|(id, change)| (change.at, id));
        let is_lease_first = match (lease, change) {
            (Some(lease), Some(change)) => lease.0 <= change.0,
            (lease, _) => lease.is_some(),
        };
        if is_lease_first {
            lease.map(|(at, seq)| (at, Retained::Lease(seq)))
        } else {
            change.map(|(at, id)| (at, Retained::Change(id)))
        }
    }

    fn evict_change(&mut self, id: u64) {
        if let Some(change) = self.records.remembered.remove(id) {
            let bytes = self.indexes.retained_bytes.saturating_sub(caps::REMEMBERED_CHANGE_BYTES);
            self.indexes.retained_bytes = bytes;
            let request_hash = self.indexes.requests.hash(change.request.as_str());
            self.indexes.requests.remove(request_hash, Retained::Change(id).number());
            self.records.changes.remove(RecordKey::RememberedRequest(id), change);
        }
    }

    /// Drops the metadata of the oldest ended lease that has any. Returns false if none has.
    fn strip_oldest(&mut self) -> Result<bool, InvariantViolation> {
        let leases = &self.records.leases;
        let has_metadata =
            |seq: LeaseSeq| leases.get(seq).is_some_and(|lease| !lease.metadata.is_empty());
        let Some(seq) = self.indexes.ended.first_with(has_metadata) else { return Ok(false) };

        let Some(lease) = self.records.leases.get_mut(seq) else {
            return Err(InvariantViolation::new("an indexed ended lease is missing"));
        };
        let bytes = self.indexes.retained_bytes.saturating_sub(lease.metadata_bytes());
        self.indexes.retained_bytes = bytes;
        self.records.changes.edit(seq.key(), lease).metadata.clear();
        Ok(true)
    }
}

/// Returns true if the retention that began at `since` is over.
fn is_past(since: LogTime, now: LogTime) -> bool {
    since.after_us(caps::REMEMBERED_US_MIN) <= now
}
