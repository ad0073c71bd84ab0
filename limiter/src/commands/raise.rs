//! Raises the feature level.

use crate::model::level::Features;
use crate::model::outcome::{Outcome, Reply};
use crate::state::State;
use crate::state::store::records::RecordKey;

impl State {
    /// Creates an empty state at the given feature level.
    #[must_use]
    pub fn at_level(level: u32) -> Self {
        let mut state = Self::new();
        // Only a lane can make this fail.
        _ = state.raise_level(level);
        state
    }

    pub(crate) fn raise_level(&mut self, level: u32) -> Outcome {
        let before = self.level();
        if level > before.0 {
            let changes = &mut self.records.changes;
            let create = || changes.create(RecordKey::Features, Features::default());
            let features = self.records.features.get_or_insert_with(create);
            self.records.changes.edit(RecordKey::Features, features).level = level;

            if self.level().isolates_lanes() && !before.learns_holds() {
                self.upgrade_lanes()?;
            }
            if self.level().keeps_months() && !before.keeps_months() {
                self.begin_months();
            }
            // Due times depend on the level.
            self.reschedule_all();
        }
        Ok(Reply::Level(self.level().0))
    }
}
