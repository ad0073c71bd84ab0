//! The global group's record of removed regions, whose usage later reports lack.

use crate::caps;
use crate::model::daily::{RegionRemoval, UsageFilter, UsagePeriod, month_of};
use crate::model::outcome::Reply;
use crate::state::State;
use crate::state::store::records::RecordKey;

impl State {
    /// Records a removal, in place of an earlier one of the same name.
    pub(crate) fn record_removal(&mut self, removal: RegionRemoval) -> Reply {
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.removals.retain(|earlier| earlier.region != removal.region);
        if meta.removals.len() >= caps::REMOVALS_MAX {
            meta.removals.remove(0);
        }
        meta.removals.push(removal);
        Reply::Noted
    }

    /// The removed regions that may have had usage in the days of a query.
    #[must_use]
    pub fn removals(&self, period: UsagePeriod, filter: &UsageFilter) -> Vec<RegionRemoval> {
        let from = if period == UsagePeriod::Month { month_of(filter.from).0 } else { filter.from };
        self.records.meta.removals.iter().filter(|removal| removal.day >= from).cloned().collect()
    }
}
