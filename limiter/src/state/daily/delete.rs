//! Deletes rows of usage for an administrator.
//!
//! Months go first. A lease that ends in between then leaves a month without its day, as an expiry
//! does, and never a day that its month lacks.

use crate::caps;
use crate::model::daily::{
    DeleteUsage, DeletedUsage, RowKind, UsageCursor, UsageFilter, UsagePeriod, UsageRow,
};
use crate::state::State;

impl State {
    /// Returns what [`crate::Command::DeleteUsage`] would delete now.
    #[must_use]
    pub fn preview_deletion(&self, delete: &DeleteUsage) -> DeletedUsage {
        self.rows_to_delete(delete).1
    }

    pub(crate) fn delete_usage(&mut self, delete: &DeleteUsage) -> DeletedUsage {
        let (rows, deleted) = self.rows_to_delete(delete);
        for row in rows {
            let id = self.indexes.usage.keys(row.kind).get(&row.key).copied();
            id.and_then(|id| self.remove_row(id));
        }
        deleted
    }

    fn rows_to_delete(&self, delete: &DeleteUsage) -> (Vec<UsageRow>, DeletedUsage) {
        let (filter, max) = (&delete.filter, caps::DELETE_ROWS_MAX);
        let (from, to) = self.monthly_days(UsagePeriod::Auto, filter);
        let (rows, next) = match &delete.from {
            UsageCursor::Months(after) => {
                let months = UsageFilter { from, to, ..filter.clone() };
                let (rows, last) = self.monthly_usage(&months, after.as_ref(), max);
                let days = UsageCursor::Days(None);
                (rows, Some(last.map_or(days, |last| UsageCursor::Months(Some(last)))))
            }
            UsageCursor::Days(after) => {
                let (rows, last) = self.daily_usage(filter, after.as_ref(), max);
                (rows, last.map(|last| UsageCursor::Days(Some(last))))
            }
        };

        let mut deleted = DeletedUsage { next, ..DeletedUsage::default() };
        for row in &rows {
            let is_month = row.kind == RowKind::Month;
            *(if is_month { &mut deleted.monthly_rows } else { &mut deleted.daily_rows }) += 1;
            if row.kind != RowKind::DayInMonth || !(from..=to).contains(&row.key.day) {
                deleted.spend = deleted.spend.saturating_add(row.spend.unwrap_or(0));
            }
        }
        (rows, deleted)
    }
}
