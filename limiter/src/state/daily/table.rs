//! Writes, expires and reads the rows of daily usage.

use std::ops::Bound;

use crate::caps;
use crate::model::calendar::{Calendar, CalendarPeriod};
use crate::model::daily::{UsageFilter, UsageKey, UsageRow};
use crate::model::ids::RowId;
use crate::model::name::RowName;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::check::{Broken, ensure};
use crate::state::daily::{Increment, UNDATED, UsageRecord};
use crate::state::store::records::RecordKey;

const DAY_S: i64 = 24 * 60 * 60;

impl State {
    /// The current day and its estimated end, once the leader has reported them.
    fn today(&self) -> Option<(i32, LogTime)> {
        let period = self.periods().get(&Calendar::UTC_DAYS)?;
        let day = i32::try_from(period.number?.div_euclid(DAY_S)).ok()?;
        (day != UNDATED).then_some((day, period.ends_at))
    }

    /// Adds to today's row of a resource and a lane, which is then kept for `days` more days.
    pub(crate) fn add_daily_usage(
        &mut self,
        (resource, lane): (RowName, RowName),
        days: u64,
        more: &Increment<'_>,
    ) {
        let (now, day_ms) = (self.now(), CalendarPeriod::Day.length_ms());
        let (day, ends_at) = self.today().unwrap_or((UNDATED, now.after_ms(day_ms)));
        let expires = ends_at.max(now).after_ms(days.saturating_mul(day_ms));
        let expiry = u32::try_from(expires.0.div_ceil(caps::USAGE_EXPIRY_US)).unwrap_or(u32::MAX);
        self.add_to_row(UsageKey { resource, lane, day }, expiry, more);
    }

    fn add_to_row(&mut self, key: UsageKey, expiry: u32, more: &Increment<'_>) {
        let id = self.open_row(key, expiry);
        let Some(row) = self.records.usage.get_mut(id) else { return };
        let row = self.records.changes.edit(id.key(), row);
        row.add(more);
        if row.expiry != expiry {
            self.indexes.usage.remove(id, row);
            row.expiry = expiry;
            self.indexes.usage.insert(id, row);
        }
    }

    /// Finds or creates a row, or that day's overflow row if there are too many.
    fn open_row(&mut self, key: UsageKey, expiry: u32) -> RowId {
        if let Some(id) = self.indexes.usage.keys.get(&key) {
            return *id;
        }
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        if self.records.usage.len() >= caps::USAGE_ROWS_MAX && key.resource != RowName::OTHER {
            meta.usage_overflow += 1;
            let other = UsageKey { resource: RowName::OTHER, lane: RowName::OTHER, day: key.day };
            return self.open_row(other, expiry);
        }
        meta.rows_made += 1;
        let (id, row) = (RowId(meta.rows_made), UsageRecord::new(key, expiry));
        self.indexes.usage.insert(id, &row);
        self.records.usage.insert(id, self.records.changes.create(id.key(), row));
        id
    }

    /// The row that timed work handles next, the time for that, and the day to move it to, if any.
    fn next_row(&self) -> Option<(RowId, LogTime, Option<i32>)> {
        let (expiry, expiring) = self.indexes.usage.expiries.first()?;
        let undated = self.indexes.usage.undated.first();
        let moving = undated.and_then(|id| Some((*id, LogTime(0), Some(self.today()?.0))));
        moving.or(Some((expiring, LogTime(expiry * caps::USAGE_EXPIRY_US), None)))
    }

    /// The time at which a row expires or can be dated.
    pub(crate) fn next_usage_work(&self) -> Option<LogTime> {
        self.next_row().map(|(_, at, _)| at)
    }

    /// Dates the undated rows, and removes the expired ones. Returns the steps left.
    pub(crate) fn sweep_daily_usage(&mut self, mut steps: usize) -> usize {
        while let Some((id, at, day)) = self.next_row() {
            if at > self.now() || steps == 0 {
                break;
            }
            steps -= 1;
            let Some(row) = self.records.usage.remove(id) else { break };
            let row = self.records.changes.remove(id.key(), row);
            self.indexes.usage.remove(id, &row);
            if let Some(day) = day {
                self.add_to_row(UsageKey { day, ..row.key.clone() }, row.expiry, &row.sums());
            }
        }
        steps
    }

    /// Examines up to `max` rows of daily usage after the key `after`. Returns those that pass the
    /// filter, and the key to continue after, if there may be more. O(log n + `max`).
    #[must_use]
    pub fn daily_usage(
        &self,
        filter: &UsageFilter,
        after: Option<&UsageKey>,
        max: usize,
    ) -> (Vec<UsageRow>, Option<UsageKey>) {
        let Ok(resource) = RowName::new(&filter.prefix) else { return (Vec::new(), None) };
        let start = UsageKey { resource, lane: RowName::EMPTY, day: UNDATED };
        let from = Bound::Excluded(after.map_or(&start, |after| after.max(&start)));
        let keys = self.indexes.usage.keys.range((from, Bound::Unbounded));
        let keys = keys.take_while(|(key, _)| key.resource.as_str().starts_with(&filter.prefix));
        let keys: Vec<_> = keys.take(max).collect();

        let matching = keys.iter().filter(|(key, _)| {
            (filter.from.max(UNDATED + 1)..=filter.to).contains(&key.day)
                && filter.lane.as_ref().is_none_or(|lane| lane.as_str() == key.lane.as_str())
        });
        let rows = matching.filter_map(|(_, id)| Some(self.records.usage.get(**id)?.view()));
        let last = keys.last().filter(|_| keys.len() == max);
        (rows.collect(), last.map(|(key, _)| (*key).clone()))
    }

    /// The number of rows of daily usage.
    #[must_use]
    pub fn usage_rows(&self) -> usize {
        self.records.usage.len()
    }

    /// The number of times that usage went to an overflow row, because there were too many rows.
    #[must_use]
    pub fn usage_overflow(&self) -> u64 {
        self.records.meta.usage_overflow
    }

    /// Every row has its own key, and will expire.
    pub(crate) fn check_daily_usage(&self) -> Result<(), Broken> {
        let index = &self.indexes.usage;
        for (id, row) in self.records.usage.iter() {
            let is_indexed = index.keys.get(&row.key) == Some(&id)
                && index.expiries.contains(row.expiry.into(), id)
                && index.undated.contains(&id) == (row.key.day == UNDATED);
            ensure(is_indexed, || format!("the usage of {:?} is not indexed", row.key))?;
        }
        ensure([index.keys.len(), index.expiries.len()] == [self.usage_rows(); 2], || {
            "the index of daily usage has missing rows".to_owned()
        })
    }
}
