//! Begins the periods of calendars, as the leader reports them.

use crate::model::calendar::BeginPeriod;
use crate::model::ids::ResourceId;
use crate::model::outcome::Reply;
use crate::state::calendar::Calendars;
use crate::state::{Entry, State};

impl State {
    pub(crate) fn begin_period(&mut self, entry: &mut Entry, begin: &BeginPeriod) -> Reply {
        let BeginPeriod { calendar, number, remaining_ms } = begin;
        let Some(current) = self.periods().get(calendar) else { return Reply::Noted };
        let begins = current.yields_to(begin, entry.now);
        if !begins && current.number != Some(*number) {
            return Reply::Noted;
        }

        let level = self.level();
        let Calendars { periods, generations, advance_from, advance_again } = self.edit_calendars();
        let Some(current) = periods.get_mut(calendar) else { return Reply::Noted };
        let counted_from = current.counts_from();
        let is_reset = begins && current.renumber(begin, entry.now, level);
        if is_reset || current.counts_from() != counted_from {
            *generations += 1;
            if is_reset {
                current.generation = *generations;
            }
            *advance_again = advance_from.is_some();
            advance_from.get_or_insert_default();
        }
        current.ends_at = entry.now.after_ms(*remaining_ms);
        self.date_usage_gaps();
        entry.work_left = self.sweep_resets(entry, entry.work_left);
        Reply::Noted
    }

    /// Advances the resources whose waiters a reset may have admitted. Returns the steps left.
    pub(crate) fn sweep_resets(&mut self, entry: &mut Entry, mut steps: usize) -> usize {
        while let Some(from) = self.records.calendars.as_ref().and_then(|all| all.advance_from) {
            let next = self.indexes.awaiting_reset.range(from..).next().copied();
            if next.is_some() && steps == 0 {
                break;
            }
            let calendars = self.edit_calendars();
            calendars.advance_from = match next {
                Some(id) => Some(id.next()),
                None => std::mem::take(&mut calendars.advance_again).then_some(ResourceId(0)),
            };
            if let Some(id) = next {
                steps = self.visit(entry, id, steps).saturating_sub(1);
            }
        }
        steps
    }
}
