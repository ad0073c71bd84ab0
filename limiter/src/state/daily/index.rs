//! The indexes of the rows of usage.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::id_schedule::IdSchedule;
use crate::model::daily::{RowKind, UsageKey};
use crate::model::ids::RowId;
use crate::state::daily::row::{UNDATED, UsageRecord};

/// The indexes of both tables.
#[derive(Debug, Default)]
pub(crate) struct UsageIndex {
    pub(super) days: BTreeMap<UsageKey, RowId>,
    pub(super) months: BTreeMap<UsageKey, RowId>,
    pub(super) expiries: IdSchedule<RowId>,
    pub(super) undated: BTreeSet<RowId>,
    /// The rows that await their roll-up, all in slot 0.
    pub(super) to_roll_up: IdSchedule<RowId>,
}

impl UsageIndex {
    /// The table that has the rows of a kind.
    pub(super) fn keys(&self, kind: RowKind) -> &BTreeMap<UsageKey, RowId> {
        if kind == RowKind::Month { &self.months } else { &self.days }
    }

    fn keys_mut(&mut self, kind: RowKind) -> &mut BTreeMap<UsageKey, RowId> {
        if kind == RowKind::Month { &mut self.months } else { &mut self.days }
    }

    pub fn insert(&mut self, id: RowId, row: &UsageRecord) {
        self.keys_mut(row.kind).insert(row.key.clone(), id);
        self.expiries.insert(row.expiry.into(), id);
        self.undated.extend((row.key.day == UNDATED).then_some(id));
        if row.awaits_roll_up() {
            self.to_roll_up.insert(0, id);
        }
    }

    pub(super) fn remove(&mut self, id: RowId, row: &UsageRecord) {
        self.keys_mut(row.kind).remove(&row.key);
        self.expiries.remove(row.expiry.into(), id);
        self.undated.remove(&id);
        self.to_roll_up.remove(0, id);
    }
}
