//! Calendar periods. When a new period begins, the model resets all of its counters at once.
//!
//! A *calendar* is a period length in milliseconds and a time zone. The leader reports the current
//! period by its wall clock, which can jump. A period's number is its start in seconds.

use super::{LeaseStage, Model};
use crate::steps::DAYS;

/// The largest difference between two clocks that does not count as a jump: 5 minutes.
const SKEW_US: u64 = 300_000_000;

#[derive(Debug, Clone, Copy)]
pub struct Period {
    pub number: i64,
    began: u64,
    pub ends: u64,
    /// The number of the period for which the counters were last reset.
    counted: i64,
    /// A forward jump of the leader's clock: its log time, and the number and the end time of the
    /// period that it cut short.
    jump: Option<(u64, i64, u64)>,
}

impl Model {
    /// Applies the leader's report that the period `number` is current, and ends in `left_ms`.
    pub(super) fn begin_period(
        &mut self,
        calendar: (u64, &'static str),
        number: i64,
        left_ms: u64,
    ) {
        if !self.uses(calendar) {
            return;
        }
        // The first report for a calendar resets nothing. It only assigns a number to the period
        // that is already being counted.
        let (now, ends) = (self.now, self.now + left_ms * 1000);
        let next = Period { number, began: now, ends, counted: number, jump: None };
        let period = self.periods.entry(calendar).or_insert(next);
        let old = *period;
        if number == old.number {
            period.ends = ends;
            return;
        }
        // The periods begin at most 1.25 lengths apart (800 = 1,000 ms per second / 1.25).
        let is_adjacent = number.abs_diff(old.number) * 800 <= calendar.0;
        // Ignore an earlier period, unless it undoes a forward jump, which resets nothing. Once the
        // current period is 1.25 lengths old, its number must be wrong, and any number replaces it.
        if number < old.number && now < old.began + calendar.0 * 1_250 {
            let undoes_jump = old.jump.is_some_and(|(_, old_number, old_end)| {
                number > old_number || (number == old_number && ends <= old_end + SKEW_US)
            });
            if undoes_jump && (!is_adjacent || ends > now + SKEW_US) {
                *period = Period { number, began: now, ends, ..old };
                self.covered_cases.push("jump undone");
            }
            return;
        }
        let is_jump = number > old.number && (!is_adjacent || old.ends > now + SKEW_US);
        // A jump is retained through the periods that begin within an hour of it.
        let recent_jump = old.jump.filter(|(at, _, _)| now < at + 3_600_000_000);
        let jump =
            recent_jump.or((is_jump && self.level > 5).then_some((now, old.number, old.ends)));
        *period = Period { jump, ..next };
        if number == old.counted {
            return;
        }
        self.covered_cases.push(if number > old.number {
            "reset"
        } else {
            "reset to an earlier period"
        });

        for resource in &mut self.resources {
            let counters = resource.limits.values_mut().chain(resource.lanes.counters());
            counters
                .filter(|limit| limit.calendar() == Some(calendar))
                .for_each(|limit| limit.reset());
        }
        self.advance_all();
    }

    /// Returns the time at which a lease's observation (the provider's remaining quota) of a
    /// calendar limit expires, if it may describe the previous period. It expires at once if the
    /// lease dates from that period, and soon if the current period has only just begun.
    pub(super) fn observation_holds_until(&mut self, lease: usize, name: &str) -> Option<u64> {
        let lease = &self.leases[lease];
        let limit = &self.resources[lease.resource].limits[name];
        let (length_ms, zone) = limit.calendar()?;
        let period = self.periods.get(&(length_ms, zone))?;
        let is_earlier = match lease.stage {
            LeaseStage::Held => (lease.charges.get(name))
                .and_then(|charge| limit.is_reset_since(charge))
                .unwrap_or(lease.progress.charged_at < period.began),
            _ => lease.arrived < period.began,
        };
        if is_earlier {
            self.covered_cases.push("observed in an earlier period");
            return Some(self.now);
        }

        // The provider's clock may be behind. An observation is early in the first twelfth of a
        // period, if at least 7/8 of the period remain. It then holds for a twelfth, and for at
        // most 60 s.
        let twelfth_us = length_ms / 12 * 1000;
        let is_early = self.now < period.began + twelfth_us
            && period.ends.saturating_sub(self.now).div_ceil(1000) * 8 >= length_ms * 7;
        self.covered_cases.extend(is_early.then_some("observed just after a reset"));
        is_early.then_some(self.now + twelfth_us.min(60_000_000))
    }

    fn uses(&self, calendar: (u64, &str)) -> bool {
        self.resources.iter().filter(|resource| !resource.deleted).any(|resource| {
            resource.limits.values().any(|limit| limit.calendar() == Some(calendar))
                || (calendar == DAYS && self.keeps_usage(&resource.spec.billing))
        })
    }

    /// Drops the periods of the calendars that no resource uses any more.
    pub(super) fn forget_calendars(&mut self) {
        let mut periods = std::mem::take(&mut self.periods);
        periods.retain(|calendar, _| self.uses(*calendar));
        self.periods = periods;
    }
}
