//! The current period of each calendar in use.
//!
//! The core knows no dates: the leader numbers the periods. At midnight in Los Angeles, for example,
//! it reports the next number for that zone's days, which starts a new *generation* here. Each fixed
//! window notices that when its resource is next used, so a reset takes the same time for any number
//! of resources.
//!
//! A lower number comes from a clock that is behind, or from one that was ahead and has been
//! corrected. Log time tells them apart, because it never runs fast. If December has two days left
//! when the leader reports next June, the calendar resets, but retains that [`Jump`]. It returns to
//! December for a clock that has at most those two days left, and ignores any earlier clock.
//! December's usage then counts again, together with that of the false June: see [`returns`].
//!
//! # Invariants
//!
//! - Returning from a jump resets nothing, and neither does jumping to the same period again.
//! - A generation is never reused, so a charge is refunded only in the period that it was made in.
//! - A calendar exists while a limit uses it. That of usage rows then stays.
//! - A resource with waiters or lanes notices a reset without being used.

pub(crate) mod periods;
mod returns;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::calendar::{BeginPeriod, Calendar};
use crate::model::ids::ResourceId;
use crate::model::level::{LEVEL_EDITS, LEVEL_MONTHS, Level};
use crate::model::stored::stored;
use crate::model::time::LogTime;
use crate::state::calendar::returns::Returns;

/// The current periods, by calendar.
pub(crate) type Periods = BTreeMap<Calendar, CurrentPeriod>;

/// The calendars of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calendars {
    pub(crate) periods: Periods,
    /// The last generation issued.
    pub(crate) generations: u64,
    /// After a reset: the id from which resources with waiters have yet to be advanced.
    pub(crate) advance_from: Option<ResourceId>,
    /// True if another reset came meanwhile, so that the resources before it need a second pass.
    pub(crate) advance_again: bool,
}

/// The current period of one calendar.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CurrentPeriod {
    /// The leader's number for the period; `None` until it first reports one.
    pub number: Option<i64>,
    /// Changes with every reset, and is never reused.
    pub generation: u64,
    /// The estimated end.
    pub ends_at: LogTime,
    /// The time at which the number was accepted.
    pub(crate) began: LogTime,
    /// The limits with this calendar, excluding those of instances.
    pub(crate) users: u64,
    /// The period that the calendar left before log time had reached its end.
    pub(crate) jump: Option<Jump>,
    /// After a return from a jump: the number for which this generation began.
    pub(crate) reset_for: Option<i64>,
    /// The usage of earlier generations that counts, or may count again.
    pub(crate) returns: Returns,
}
stored!(CurrentPeriod: [number] generation [ends_at, began, users] {
    1: jump since LEVEL_MONTHS,
    2: reset_for since LEVEL_MONTHS,
    3: returns since LEVEL_EDITS,
});

/// A period that ended early by log time: after an outage, or because the clock was ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Jump {
    at: LogTime,
    number: i64,
    ends_at: LogTime,
}

/// Returns true if no period lies between those with these numbers.
fn are_adjacent(calendar: &Calendar, one: i64, other: i64) -> bool {
    one.abs_diff(other) <= overdue_ms(calendar) / 1_000
}

/// A time that is longer than any period.
fn overdue_ms(calendar: &Calendar) -> u64 {
    calendar.period.length_ms() / 4 * 5
}

impl CurrentPeriod {
    /// Returns true if a report replaces the number: it is higher, it undoes a jump, or the present
    /// period is so old that its number must have come from a clock that was ahead.
    #[must_use]
    pub fn yields_to(&self, report: &BeginPeriod, now: LogTime) -> bool {
        self.number.is_none_or(|current| {
            let may_return = self.is_overdue(report, now) || self.undoes_jump(current, report, now);
            report.number > current || (report.number < current && may_return)
        })
    }

    fn is_overdue(&self, report: &BeginPeriod, now: LogTime) -> bool {
        self.began.after_ms(overdue_ms(&report.calendar)) <= now
    }

    fn undoes_jump(&self, current: i64, report: &BeginPeriod, now: LogTime) -> bool {
        let BeginPeriod { calendar, number, remaining_ms } = report;
        let Some(jump) = self.jump else { return false };
        let is_skew =
            are_adjacent(calendar, *number, current) && *remaining_ms <= caps::CLOCK_SKEW_MS;
        let ends_in_time =
            now.after_ms(*remaining_ms) <= jump.ends_at.after_ms(caps::CLOCK_SKEW_MS);
        !is_skew && (*number > jump.number || (*number == jump.number && ends_in_time))
    }

    /// Takes the number of a report that the period yields to. Returns true if that is a reset.
    pub(crate) fn renumber(&mut self, report: &BeginPeriod, now: LogTime, level: Level) -> bool {
        let is_overdue = self.is_overdue(report, now);
        self.began = now;
        // The first number only names the period that is being counted already.
        let Some(number) = self.number.replace(report.number) else { return false };
        let is_return = report.number < number && !is_overdue;
        let is_on_time = !is_return
            && self.ends_at <= now.after_ms(caps::CLOCK_SKEW_MS)
            && are_adjacent(&report.calendar, number, report.number);

        let is_reset = if is_return {
            self.reset_for.get_or_insert(number);
            false
        } else {
            self.jump.take_if(|jump| jump.at.after_ms(caps::CLOCK_JUMP_KEPT_MS) <= now);
            if level.undoes_clock_jumps() && report.number > number && !is_on_time {
                self.jump.get_or_insert(Jump { at: now, number, ends_at: self.ends_at });
            }
            // If the return has undone the early reset, the period still needs one when it begins.
            self.reset_for.take() != Some(report.number) || (is_on_time && level.restores_periods())
        };
        if level.restores_periods() {
            self.leave(number, report.number, is_on_time, is_reset, now);
        }
        is_reset
    }
}
