//! Raises the feature level.

use crate::model::level::Features;
use crate::model::outcome::Reply;
use crate::state::State;
use crate::state::store::records::RecordKey;

impl State {
    /// Creates an empty state at the given feature level.
    #[must_use]
    pub fn at_level(level: u32) -> Self {
        let mut state = Self::new();
        state.raise_level(level);
        state
    }

    pub(crate) fn raise_level(&mut self, level: u32) -> Reply {
        if level > self.level().0 {
            let changes = &mut self.records.changes;
            let create = || changes.create(RecordKey::Features, Features::default());
            let features = self.records.features.get_or_insert_with(create);
            self.records.changes.edit(RecordKey::Features, features).level = level;

            // Due times depend on the level.
            self.reschedule_all();
        }
        Reply::Level(self.level().0)
    }
}
