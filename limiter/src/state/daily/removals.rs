//! The global group's record of removed regions, whose usage later reports lack.

use crate::caps;
use crate::model::daily::{RegionRemoval, UsageFilter, UsagePeriod, month_of};
use crate::model::outcome::Reply;
use crate::state::State;
use crate::state::store::records::RecordKey;

impl State {
    pub(crate) fn record_removal(&mut self, removal: RegionRemoval) -> Reply {
        let keeps_earlier = self.level().keeps_earlier_removals();
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        meta.removals
            .retain(|it| it.region != removal.region || (keeps_earlier && it.day < removal.day));
        if meta.removals.len() >= caps::REMOVALS_MAX {
            meta.removals.remove(0);
        }
        meta.removals.push(removal);
        Reply::Noted
    }

    /// The removed regions that may have had usage in the days of a query, each with its last removal.
    #[must_use]
    pub fn removals(&self, period: UsagePeriod, filter: &UsageFilter) -> Vec<RegionRemoval> {
        let from = if period == UsagePeriod::Month { month_of(filter.from).0 } else { filter.from };
        let all = &self.records.meta.removals;
        let is_last =
            |one: &RegionRemoval| !all.iter().any(|it| it.region == one.region && it.day > one.day);
        all.iter().filter(|removal| removal.day >= from && is_last(removal)).cloned().collect()
    }
}
