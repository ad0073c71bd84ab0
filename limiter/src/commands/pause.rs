//! The commands that pause and resume a resource.

use crate::lease::access::Legacy;
use crate::model::command::PauseChange;
use crate::model::event::EventKind;
use crate::model::feedback::{ManualPause, PauseView};
use crate::model::hash::hash_of;
use crate::model::name::ResourceName;
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::state::feedback::pause::INDEFINITE;
use crate::state::resource::ResourceRecord;
use crate::state::{Entry, State};

impl State {
    /// Pauses or resumes a resource, unless it has a manual pause for which `may_end` is false.
    pub(crate) fn change_pause(
        &mut self,
        entry: &mut Entry,
        change: PauseChange,
        may_end: impl FnOnce(&ManualPause) -> bool,
    ) -> Outcome {
        let now = entry.now;
        match change {
            PauseChange::Pause(pause) => {
                // The tag keeps the body apart from that of another command with the same bytes.
                let body = hash_of(&("pause", &pause));
                let until = pause.for_ms.map_or(INDEFINITE, |for_ms| now.after_ms(for_ms));
                self.once(entry, pause.request, body, |state, entry| {
                    state.edit_pause(entry, &pause.resource, may_end, |record| {
                        let state = record.pause.get_or_insert_default();
                        (state.manual_until, state.reason, state.is_active) =
                            (until, pause.reason, true);
                    })
                })
            }
            PauseChange::Resume(resume) => {
                let body = hash_of(&("resume", &resume));
                self.once(entry, resume.request, body, |state, entry| {
                    state.edit_pause(entry, &resume.resource, may_end, |record| {
                        record.pause = None;
                        record.forget_feedback(now);
                    })
                })
            }
        }
    }

    fn edit_pause(
        &mut self,
        entry: &mut Entry,
        name: &ResourceName,
        may_end: impl FnOnce(&ManualPause) -> bool,
        change: impl FnOnce(&mut ResourceRecord),
    ) -> Outcome {
        let id = self.resolve_or_instantiate(entry, name)?;
        self.with_resource(entry, id, Legacy::Advances, |state, entry| {
            let before = state.records.resource(id)?.paused(entry.now);
            let was_paused = before.is_some();
            if before.and_then(PauseView::manual).is_some_and(|pause| !may_end(&pause)) {
                return Err(Refusal::PauseConflict);
            }
            let record = state.records.edit_resource(id)?;
            let paces = record.paces();
            change(record);
            let resource = state.records.resource(id)?;
            resource.pace_events(&paces).into_iter().for_each(|event| entry.emit(resource, event));
            match resource.paused(entry.now) {
                Some(pause) => entry.emit(resource, EventKind::Paused(pause)),
                None if was_paused => entry.emit(resource, EventKind::Resumed),
                None => {}
            }
            Ok(())
        })?;
        self.resource_reply(id).map(Reply::Patched)
    }
}
