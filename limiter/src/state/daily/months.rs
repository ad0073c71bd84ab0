//! Adds usage to monthly rows, including the usage from before level 6.

use crate::caps;
use crate::model::calendar::Calendar;
use crate::model::daily::{GapCause, RowKind, UsageKey, month_of};
use crate::model::ids::RowId;
use crate::model::name::{NamePattern, RowName};
use crate::state::State;
use crate::state::daily::gaps::OPEN_END;
use crate::state::daily::row::{Increment, Sums, Target, UNDATED};
use crate::state::store::records::RecordKey;

const BEFORE_MONTHS: (GapCause, RowKind) = (GapCause::BeforeMonths, RowKind::Month);

impl State {
    /// Adds the usage of a day to its month.
    pub(super) fn add_to_month(
        &mut self,
        key: UsageKey,
        more: &Increment<'_>,
        knows_estimate: bool,
    ) -> Target {
        let (first, last) = month_of(key.day);
        // An earlier day counts as today, so that no wall clock can bring the expiry forward.
        let days_left = if key.day == UNDATED { 30 } else { last.abs_diff(key.day) };
        let days = caps::MONTHLY_ROW_DAYS + u64::from(days_left);
        let expiry = self.expiry_after(self.today().map(|(_, ends)| ends), days);
        let (id, target) = self.open_row(&UsageKey { day: first, ..key }, RowKind::Month, expiry);
        self.add_to_row(id, more, knows_estimate);
        target
    }

    /// Adds a daily row to its month, unless the month includes it already.
    pub(super) fn roll_up(&mut self, id: RowId) {
        let Some(row) = self.records.usage.get_mut(id).filter(|row| row.kind == RowKind::Day)
        else {
            return;
        };
        let row = self.records.changes.edit(id.key(), row);
        let before = row.clone();
        row.kind = RowKind::DayInMonth;
        self.indexes.usage.to_roll_up.remove(0, id);

        let Sums { total, knows_estimate } = before.sums();
        if total.spend.is_some() || (before.key.resource != RowName::OTHER && !before.is_empty()) {
            self.add_to_month(before.key.clone(), &total, knows_estimate);
        }
    }

    /// Starts level 6: dates the usage of all priced resources, and records what months will lack.
    /// O(resources + rows).
    pub(crate) fn begin_months(&mut self) {
        let today = self.today().map_or(OPEN_END, |(day, _)| day);
        if let Some(day) = self.last_expired_day(today) {
            self.record_gap(BEFORE_MONTHS, "", (UNDATED, day));
            self.record_gap((GapCause::DaysExpired, RowKind::Day), "", (UNDATED, day));
        }

        let resources = self.records.resources.iter().map(|(_, resource)| resource);
        let without_rows: Vec<_> = resources
            .filter(|it| !it.deleted && it.instance().is_none())
            .filter(|it| it.spec.keeps_only_months(self.level()))
            .map(|it| it.pattern().map_or(it.name.as_str(), NamePattern::prefix).to_owned())
            .collect();
        for prefix in without_rows {
            self.add_calendar(Calendar::UTC_DAYS);
            if self.records.meta.leases_made > 0 {
                self.record_gap(BEFORE_MONTHS, &prefix, (UNDATED, today));
            }
        }
    }

    /// The latest day that a removed row can have had. Ids are issued in the order of days, so that
    /// is the day of the row after the last missing id.
    fn last_expired_day(&self, today: i32) -> Option<i32> {
        let row = |id| self.records.usage.get(RowId(id));
        let missing = (1..=self.records.meta.rows_made).rev().find(|id| row(*id).is_none())?;
        let next = row(missing + 1).map(|row| row.key.day).filter(|day| *day != UNDATED);
        Some(next.map_or(today, |day| day.min(today.saturating_sub(2))))
    }

    /// Ends the gaps that were recorded before the leader had reported a day.
    pub(crate) fn date_usage_gaps(&mut self) {
        let is_open = self.records.meta.usage_gaps.values().any(|span| span.to == OPEN_END);
        let Some((today, _)) = self.today().filter(|_| is_open) else { return };
        let meta = self.records.changes.edit(RecordKey::Meta, &mut self.records.meta);
        for span in meta.usage_gaps.values_mut().filter(|span| span.to == OPEN_END) {
            span.to = today;
        }
    }
}
