//! Calendar periods. When a new period begins, the model resets all of its counters at once.
//!
//! A *calendar* is a period length in milliseconds and a time zone. The leader reports the current
//! period by its wall clock, which can jump. A period's number is its start in seconds.

use std::collections::BTreeMap;

use super::limit::TrackedLimit;
use super::{LeaseStage, Model};
use crate::steps::DAYS;

/// The largest difference between two clocks that does not count as a jump: 5 minutes.
const SKEW_US: u64 = 300_000_000;

#[derive(Debug, Clone)]
pub struct Period {
    pub number: i64,
    began: u64,
    pub ends: u64,
    /// The number of the period for which the counters were last reset.
    counted: i64,
    /// A forward jump of the leader's clock: its log time, and the number and the end time of the
    /// period that it cut short.
    jump: Option<(u64, i64, u64)>,
    /// The number of the last reset, and that of the reset from which this period counts usage.
    last_reset: u64,
    counts_from: u64,
    /// From level 10 on: the periods that ended early, by number, each with its `counts_from` and its
    /// end time.
    left: BTreeMap<i64, (u64, u64)>,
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
        let first = Period {
            number,
            began: now,
            ends,
            counted: number,
            jump: None,
            last_reset: 0,
            counts_from: 0,
            left: BTreeMap::new(),
        };
        let period = self.periods.entry(calendar).or_insert(first);
        let old = period.clone();
        if number == old.number {
            period.ends = ends;
            return;
        }
        // The periods begin at most 1.25 lengths apart (800 = 1,000 ms per second / 1.25).
        let is_adjacent = number.abs_diff(old.number) * 800 <= calendar.0;
        // Ignore an earlier period, unless it undoes a forward jump, which resets nothing. Once the
        // current period is 1.25 lengths old, its number must be wrong, and any number replaces it.
        let is_return = number < old.number && now < old.began + calendar.0 * 1_250;
        let is_on_time = !is_return && is_adjacent && old.ends <= now + SKEW_US;
        if is_return {
            let undoes_jump = old.jump.is_some_and(|(_, old_number, old_end)| {
                number > old_number || (number == old_number && ends <= old_end + SKEW_US)
            });
            if !undoes_jump || (is_adjacent && ends <= now + SKEW_US) {
                return;
            }
            self.covered_cases.push("jump undone");
        } else {
            let is_jump = number > old.number && !is_on_time && self.level > 5;
            // A jump is retained through the periods that begin within an hour of it.
            let recent_jump = old.jump.filter(|(at, _, _)| now < at + 3_600_000_000);
            period.jump = recent_jump.or(is_jump.then_some((now, old.number, old.ends)));
            period.counted = number;
        }
        (period.number, period.began, period.ends) = (number, now, ends);

        if !is_return && (number != old.counted || (is_on_time && self.level > 9)) {
            self.resets += 1;
            (period.last_reset, period.counts_from) = (self.resets, self.resets);
            self.covered_cases.push(if number > old.number {
                "reset"
            } else {
                "reset to an earlier period"
            });
            self.counters(calendar).for_each(|limit| limit.reset(old.last_reset));
        }
        if self.level > 9 {
            self.resume_period(calendar, &old, is_on_time);
        }
        self.advance_all();
    }

    /// Notes the end of the period `old`. If the new period had ended early before, it counts its
    /// usage again, together with all usage since.
    fn resume_period(&mut self, calendar: (u64, &'static str), old: &Period, is_on_time: bool) {
        let period = self.periods.get_mut(&calendar).unwrap();
        if is_on_time {
            period.left.retain(|number, _| *number < period.number);
        } else {
            period.left.insert(old.number, (old.counts_from, old.ends));
        }
        let resumed = period.left.remove(&period.number).filter(|it| self.now < it.1 + SKEW_US);
        period.counts_from = resumed.map_or(period.counts_from, |(counts_from, _)| counts_from);

        let (counts_from, mut has_returned) = (period.counts_from, false);
        for limit in self.counters(calendar) {
            limit.count_from(counts_from);
            has_returned |= limit.returned > 0;
        }
        self.covered_cases.extend(has_returned.then_some("usage returned"));
    }

    /// The limits and the parts of lanes that have a calendar.
    fn counters(
        &mut self,
        calendar: (u64, &'static str),
    ) -> impl Iterator<Item = &mut TrackedLimit> {
        let resources = self.resources.iter_mut();
        let all = resources.flat_map(|it| it.limits.values_mut().chain(it.lanes.counters()));
        all.filter(move |limit| limit.calendar() == Some(calendar))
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

    /// Returns true if a calendar exists. From level 10 on, that of usage rows stays once it is used.
    pub(super) fn uses(&self, calendar: (u64, &str)) -> bool {
        (calendar == DAYS && self.has_dated_rows)
            || self.resources.iter().filter(|resource| !resource.deleted).any(|resource| {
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
