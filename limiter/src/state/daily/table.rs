//! Writes and expires the rows of usage.

use crate::caps;
use crate::model::calendar::{Calendar, CalendarPeriod};
use crate::model::daily::{GapCause, RowKind, UsageKey, month_of};
use crate::model::ids::RowId;
use crate::model::name::RowName;
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::check::{Broken, ensure};
use crate::state::daily::gaps::Span;
use crate::state::daily::row::{Increment, Posting, Sums, Target, UNDATED, UsageRecord};
use crate::state::store::records::RecordKey;

const DAY_S: i64 = 24 * 60 * 60;

/// The timed work on a row.
enum Work {
    Date(i32),
    RollUp,
    Expire,
}

/// The first and the last day of the row of a kind that includes `day`.
fn days_of(kind: RowKind, day: i32) -> (i32, i32) {
    if kind == RowKind::Month { month_of(day) } else { (day, day) }
}

pub(super) fn overflow_key(day: i32) -> UsageKey {
    UsageKey { resource: RowName::OTHER, lane: RowName::OTHER, day }
}

impl State {
    /// The current day and its estimated end, once the leader has reported them.
    pub(super) fn today(&self) -> Option<(i32, LogTime)> {
        let period = self.periods().get(&Calendar::UTC_DAYS)?;
        let day = i32::try_from(period.number?.div_euclid(DAY_S)).ok()?;
        (day != UNDATED).then_some((day, period.ends_at))
    }

    /// The UTC day that the group has reached, if it keeps usage.
    #[must_use]
    pub fn usage_day(&self) -> Option<i32> {
        self.today().map(|(day, _)| day)
    }

    /// The expiry of a row that is kept for `days` after a day that ends at `day_ends`, if known.
    pub(super) fn expiry_after(&self, day_ends: Option<LogTime>, days: u64) -> u32 {
        let (now, day_ms) = (self.now(), CalendarPeriod::Day.length_ms());
        let day_ends = day_ends.map_or(now.after_ms(day_ms), |at| at.max(now));
        let expires = day_ends.after_ms(days.saturating_mul(day_ms));
        u32::try_from(expires.0.div_ceil(caps::USAGE_EXPIRY_US)).unwrap_or(u32::MAX)
    }

    /// Adds to today's row of a resource and a lane, which is then kept for `days` more days, and
    /// with spend to this month's row. With 0 days, there is no daily row.
    pub(crate) fn add_usage(
        &mut self,
        (resource, lane): (RowName, RowName),
        days: u64,
        more: &Increment<'_>,
    ) -> Posting {
        let (today, day_ends) = self.today().unzip();
        let (day, has_months) = (today.unwrap_or(UNDATED), self.level().keeps_months());
        let key = UsageKey { resource, lane, day };
        let (mut daily, mut is_monthly) = (None, has_months && more.spend.is_some());
        if days > 0 {
            let (id, target) = self.open_row(&key, RowKind::Day, self.expiry_after(day_ends, days));
            if is_monthly {
                self.roll_up(id);
            }
            let kind = self.add_to_row(id, more, has_months);
            if target == Target::Own {
                is_monthly = kind == RowKind::DayInMonth;
            } else if !is_monthly {
                self.record_missing_row(GapCause::DaysFull, RowKind::Day, &key);
            }
            daily = Some(target);
        } else if is_monthly {
            self.record_missing_row(GapCause::DaysNotKept, RowKind::DayInMonth, &key);
        }
        Posting { day, daily, monthly: is_monthly.then(|| self.add_to_month(key, more, true)) }
    }

    /// Replaces the contribution of one lease in the rows that it was counted in. A row that this
    /// empties is removed.
    pub(crate) fn amend_usage(
        &mut self,
        pair: (RowName, RowName),
        posting: Posting,
        old: &Increment<'_>,
        new: &Increment<'_>,
    ) {
        let (resource, lane) = pair;
        let key = UsageKey { resource, lane, day: posting.day };
        let daily = posting.daily.and_then(|target| self.find_row(&key, RowKind::Day, target));
        // A lease without prices reaches its month if its daily row is rolled up later, or right now
        // because its release states a spend.
        let own = daily.filter(|_| posting.daily == Some(Target::Own));
        if let (Some(id), None, Some(_)) = (own, old.spend, new.spend) {
            self.roll_up(id);
        }
        let month = |target| self.find_row(&key, RowKind::Month, target);
        let own = own.and_then(|id| self.records.usage.get(id));
        let monthly = match posting.monthly {
            Some(target) => month(target),
            None if own.is_some_and(|row| row.kind == RowKind::DayInMonth) => {
                month(Target::Own).or_else(|| month(Target::Overflow))
            }
            None => None,
        };
        for id in daily.into_iter().chain(monthly) {
            if let Some(row) = self.records.usage.get_mut(id) {
                self.records.changes.edit(id.key(), row).subtract(old);
            }
            self.add_to_row(id, new, true);
            if self.records.usage.get(id).is_some_and(|row| row.is_empty()) {
                self.remove_row(id);
            }
        }
    }

    /// Finds the row that took the usage of a day. An undated row may have been dated since.
    fn find_row(&self, key: &UsageKey, kind: RowKind, target: Target) -> Option<RowId> {
        let find = |day| {
            let (day, _) = days_of(kind, day);
            let key = match target {
                Target::Own => UsageKey { day, ..key.clone() },
                Target::Overflow => overflow_key(day),
            };
            self.indexes.usage.keys(kind).get(&key).copied()
        };
        let date = self.records.meta.first_date.or(self.today().map(|(day, _)| day));
        find(key.day).or_else(|| find(date.filter(|_| key.day == UNDATED)?))
    }

    /// Adds to a row, and returns its kind.
    pub(super) fn add_to_row(
        &mut self,
        id: RowId,
        more: &Increment<'_>,
        knows_estimate: bool,
    ) -> RowKind {
        let Some(row) = self.records.usage.get_mut(id) else { return RowKind::Day };
        self.records.changes.edit(id.key(), row).add(more, knows_estimate);
        if row.kind == RowKind::Day && more.spend.is_some() {
            self.indexes.usage.to_roll_up.insert(0, id);
        }
        row.kind
    }

    /// Finds or creates a row, or its period's overflow row if the table is full, and keeps it
    /// until `expiry`.
    pub(super) fn open_row(
        &mut self,
        key: &UsageKey,
        kind: RowKind,
        expiry: u32,
    ) -> (RowId, Target) {
        let keys = self.indexes.usage.keys(kind);
        if let Some(&id) = keys.get(key) {
            self.keep_row(id, expiry);
            return (id, Target::Own);
        }
        let is_daily = kind != RowKind::Month;
        let max = if is_daily { caps::USAGE_ROWS_MAX } else { caps::MONTHLY_ROWS_MAX };
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        if keys.len() >= max && key.resource != RowName::OTHER {
            meta.usage_overflow += u64::from(is_daily);
            return (self.open_row(&overflow_key(key.day), kind, expiry).0, Target::Overflow);
        }
        meta.rows_made += 1;
        let (id, row) = (RowId(meta.rows_made), UsageRecord::new(key.clone(), kind, expiry));
        self.indexes.usage.insert(id, &row);
        self.records.usage.insert(id, self.records.changes.create(id.key(), row));
        (id, Target::Own)
    }

    fn keep_row(&mut self, id: RowId, expiry: u32) {
        let may_shorten = !self.level().keeps_row_expiry();
        let Some(row) = self.records.usage.get_mut(id) else { return };
        if row.expiry < expiry || (row.expiry > expiry && may_shorten) {
            self.indexes.usage.expiries.remove(row.expiry.into(), id);
            self.indexes.usage.expiries.insert(expiry.into(), id);
            self.records.changes.edit(id.key(), row).expiry = expiry;
        }
    }

    pub(super) fn remove_row(&mut self, id: RowId) -> Option<UsageRecord> {
        let row = self.records.changes.remove(id.key(), self.records.usage.remove(id)?);
        self.indexes.usage.remove(id, &row);
        Some(row)
    }

    /// Records that a row is missing, unless a clock that was ahead dated it.
    fn record_missing_row(&mut self, cause: GapCause, kind: RowKind, key: &UsageKey) {
        let is_dated = key.day != UNDATED && self.today().is_none_or(|(day, _)| key.day <= day);
        if is_dated && self.level().keeps_months() {
            let resource = if key.resource == RowName::OTHER { "" } else { key.resource.as_str() };
            self.record_gap((cause, kind), resource, days_of(kind, key.day));
        }
    }

    pub(super) fn record_gap(&mut self, of: (GapCause, RowKind), resource: &str, days: (i32, i32)) {
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        let first = || Span { prefix: resource.to_owned(), from: days.0, to: days.1 };
        meta.usage_gaps.entry(of).or_insert_with(first).include(resource, days);
    }

    /// The row that timed work handles next, and the time for that.
    fn next_row(&self) -> Option<(RowId, LogTime, Work)> {
        let index = &self.indexes.usage;
        let (expiry, expiring) = index.expiries.first()?;
        if let Some((_, id)) = index.to_roll_up.first().filter(|_| self.level().keeps_months()) {
            return Some((id, LogTime(0), Work::RollUp));
        }
        let undated = index.undated.first();
        let moving = undated.and_then(|id| Some((*id, LogTime(0), Work::Date(self.today()?.0))));
        moving.or(Some((expiring, LogTime(expiry * caps::USAGE_EXPIRY_US), Work::Expire)))
    }

    /// The time at which a row expires, or can be dated or rolled up.
    pub(crate) fn next_usage_work(&self) -> Option<LogTime> {
        self.next_row().map(|(_, at, _)| at)
    }

    /// Rolls up and dates the rows that need it, and removes expired ones. Returns the steps left.
    pub(crate) fn sweep_daily_usage(&mut self, mut steps: usize) -> usize {
        while let Some((id, at, work)) = self.next_row() {
            if at > self.now() || steps == 0 {
                break;
            }
            steps -= 1;
            match work {
                Work::RollUp => self.roll_up(id),
                Work::Date(day) => self.date_row(id, day),
                Work::Expire => self.expire_row(id),
            }
        }
        steps
    }

    fn date_row(&mut self, id: RowId, day: i32) {
        let Some(row) = self.remove_row(id) else { return };
        if self.level().remembers_first_date() {
            self.records.changes.edit(RecordKey::Meta, &mut self.records.meta).first_date =
                Some(day);
        }
        let key = UsageKey { day: days_of(row.kind, day).0, ..row.key.clone() };
        let (id, target) = self.open_row(&key, row.kind, row.expiry);
        if row.kind == RowKind::DayInMonth {
            self.roll_up(id);
        }
        let Sums { total, knows_estimate } = row.sums();
        if self.add_to_row(id, &total, knows_estimate) != row.kind && target == Target::Own {
            self.add_to_month(key, &total, knows_estimate);
        }
    }

    fn expire_row(&mut self, id: RowId) {
        let Some(row) = self.remove_row(id) else { return };
        let cause = match row.kind {
            RowKind::Day | RowKind::DayInMonth => GapCause::DaysExpired,
            RowKind::Month => GapCause::MonthsExpired,
        };
        self.record_missing_row(cause, row.kind, &row.key);
    }

    /// Every row has its own key and will expire, and its spend will reach a month.
    pub(crate) fn check_daily_usage(&self) -> Result<(), Broken> {
        let index = &self.indexes.usage;
        for (id, row) in self.records.usage.iter() {
            let is_indexed = index.keys(row.kind).get(&row.key) == Some(&id)
                && index.expiries.contains(row.expiry.into(), id)
                && index.undated.contains(&id) == (row.key.day == UNDATED)
                && index.to_roll_up.contains(0, id) == row.awaits_roll_up();
            ensure(is_indexed, || format!("the usage of {:?} is not indexed", row.key))?;
        }
        let lengths = [index.days.len() + index.months.len(), index.expiries.len()];
        ensure(lengths == [self.records.usage.len(); 2], || {
            "the index of usage has missing rows".to_owned()
        })
    }
}
