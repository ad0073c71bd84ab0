//! The current period of each calendar in use.
//!
//! A reset only starts a new generation here. Each fixed window notices that when its resource is
//! next used, so a reset takes the same time for any number of resources.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::caps;
use crate::model::calendar::Calendar;
use crate::model::spec::{InvalidResource, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;
use crate::state::records::RecordKey;
use crate::state::resource::ResourceRecord;

/// The current periods, by calendar.
pub(crate) type Periods = BTreeMap<Calendar, CurrentPeriod>;

/// The calendars of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calendars {
    pub(crate) periods: Periods,
    /// The last generation issued.
    pub(crate) generations: u64,
    /// After a reset: the id from which resources with waiters have yet to be settled.
    pub(crate) settle_from: Option<u64>,
    /// True if another reset came meanwhile, so that the resources before it need a second pass.
    pub(crate) settle_again: bool,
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

impl ResourceRecord {
    /// The periods that the fixed windows should be in but are not, by the index of their limit.
    pub(crate) fn missed_periods(&self, periods: &Periods) -> Vec<(usize, (u64, LogTime))> {
        let missed = self.limits().enumerate().filter_map(|(nth, limit)| {
            let counted = limit.counter.period()?;
            let current = periods.get(&limit.spec.calendar()?)?;
            Some((nth, (current.generation, current.ends_at))).filter(|(_, now)| *now != counted)
        });
        missed.collect()
    }

    pub(crate) fn enter_periods(&mut self, missed: &[(usize, (u64, LogTime))]) {
        for (nth, period) in missed {
            if let Some(counter) = self.counters.get_mut(*nth) {
                counter.enter_period(*period);
            }
        }
    }
}

static NO_PERIODS: Periods = BTreeMap::new();

impl State {
    /// The current period of every calendar that a limit uses.
    #[must_use]
    pub fn periods(&self) -> &BTreeMap<Calendar, CurrentPeriod> {
        self.records.calendars.as_ref().map_or(&NO_PERIODS, |calendars| &calendars.periods)
    }

    /// A number that changes whenever a calendar is added or reset.
    #[must_use]
    pub fn last_generation(&self) -> u64 {
        self.records.calendars.as_ref().map_or(0, |calendars| calendars.generations)
    }

    /// The current periods of the calendars of a spec.
    pub(crate) fn periods_of(&self, spec: &ResourceSpec) -> Periods {
        let known = |calendar| Some((self.periods().get(&calendar)?.clone(), calendar));
        spec.calendars().filter_map(known).map(|(period, calendar)| (calendar, period)).collect()
    }

    pub(crate) fn edit_calendars(&mut self) -> &mut Calendars {
        let changes = &mut self.records.changes;
        let create = || changes.create(RecordKey::Calendars, Calendars::default());
        let calendars = self.records.calendars.get_or_insert_with(create);
        changes.edit(RecordKey::Calendars, calendars)
    }

    /// Checks that the group has space for the calendars of a spec.
    pub(crate) fn check_calendars(&self, spec: &ResourceSpec) -> Result<(), InvalidResource> {
        let new = spec.calendars().filter(|calendar| !self.periods().contains_key(calendar));
        let max = caps::CALENDARS_MAX;
        if self.periods().len() + new.count() <= max {
            return Ok(());
        }
        let allowed = format!("may use at most {max} pairs of period and time_zone in one group");
        Err(InvalidResource::new("limits", allowed))
    }

    pub(crate) fn add_calendars(&mut self, spec: &ResourceSpec) {
        for calendar in spec.calendars() {
            let Calendars { periods, generations, .. } = self.edit_calendars();
            let period = periods.entry(calendar).or_insert_with(|| {
                *generations += 1;
                CurrentPeriod { generation: *generations, ..CurrentPeriod::default() }
            });
            period.users += 1;
        }
    }

    pub(crate) fn remove_calendars(&mut self, spec: &ResourceSpec) {
        for calendar in spec.calendars() {
            let periods = &mut self.edit_calendars().periods;
            match periods.get_mut(&calendar) {
                Some(period) if period.users > 1 => period.users -= 1,
                Some(_) | None => _ = periods.remove(&calendar),
            }
        }
    }
}
