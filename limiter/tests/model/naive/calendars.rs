//! Calendar periods. A reset reaches every counter at once.

use super::Model;

impl Model {
    pub(super) fn begin_period(&mut self, calendar: (u64, &'static str), number: i64) {
        if !self.uses(calendar) {
            return;
        }
        // The first number only names the period that is being counted.
        let (current, began) = *self.periods.entry(calendar).or_insert((number, self.now));
        let is_overdue = self.now >= began + calendar.0 * 1_250;
        if number == current || (number < current && !is_overdue) {
            return;
        }
        self.seen.push(if number > current { "reset" } else { "reset to an earlier period" });
        self.periods.insert(calendar, (number, self.now));

        for resource in &mut self.resources {
            let counters = resource.limits.values_mut().chain(resource.lanes.counters());
            counters
                .filter(|limit| limit.calendar() == Some(calendar))
                .for_each(|limit| limit.reset());
        }
        self.settle_all();
    }

    fn uses(&self, calendar: (u64, &str)) -> bool {
        let resources = self.resources.iter().filter(|resource| !resource.deleted);
        let mut limits = resources.flat_map(|resource| resource.limits.values());
        limits.any(|limit| limit.calendar() == Some(calendar))
    }

    /// Drops the numbers of the calendars that no limit uses any more.
    pub(super) fn forget_calendars(&mut self) {
        let mut periods = std::mem::take(&mut self.periods);
        periods.retain(|calendar, _| self.uses(*calendar));
        self.periods = periods;
    }
}
