//! The current period of each calendar in use.
//!
//! The core knows no dates: the leader numbers the periods. At midnight in Los Angeles, for example,
//! it reports the next number for that zone's days, which starts a new *generation* here. Each fixed
//! window notices that when its resource is next used, so a reset takes the same time for any number
//! of resources.
//!
//! # Invariants
//!
//! - A generation is never reused, so a charge is refunded only in the period that it was made in.
//! - A calendar exists while a limit uses it.
//! - A resource with waiters or lanes notices a reset without being used.

pub(crate) mod periods;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::model::calendar::Calendar;
use crate::model::ids::ResourceId;
use crate::model::time::LogTime;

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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
}

impl CurrentPeriod {
    /// Returns true if `number` begins a new period: it is higher, or the present period is so old
    /// that its number must have come from a clock that was ahead.
    #[must_use]
    pub fn yields_to(&self, number: i64, calendar: &Calendar, now: LogTime) -> bool {
        let is_overdue = self.began.after_ms(calendar.period.length_ms() / 4 * 5) <= now;
        self.number.is_none_or(|current| number > current || (number < current && is_overdue))
    }
}
