//! Keeps track of the calendars in use, and of the period that each fixed window counts.

use std::collections::BTreeMap;

use crate::caps;
use crate::limit::Counter;
use crate::limit::fixed::Period;
use crate::model::calendar::Calendar;
use crate::model::level::Level;
use crate::model::spec::{InvalidResource, ResourceSpec};
use crate::state::State;
use crate::state::calendar::{Calendars, CurrentPeriod, Periods};
use crate::state::check::{Broken, ensure};
use crate::state::resource::ResourceRecord;
use crate::state::store::records::RecordKey;

/// The most calendars for which a scan is quicker than a search.
const PERIODS_SCANNED_MAX: usize = 8;

impl ResourceRecord {
    /// The periods that the fixed windows should be in but are not, by the index of their limit.
    pub(crate) fn missed_periods(&self, periods: &Periods) -> Vec<(usize, Period)> {
        // A generation belongs to one calendar, so the usual case needs no comparison of time zones.
        let is_current =
            |fixed| periods.values().take(PERIODS_SCANNED_MAX).any(|it| it.is_counted_by(fixed));
        if self.counters.iter().filter_map(Counter::fixed).all(is_current) || self.copy().is_some()
        {
            return Vec::new();
        }
        let missed = self.limits().enumerate().filter_map(|(nth, limit)| {
            let counted = limit.counter.fixed()?;
            let current = periods.get(&limit.spec.calendar()?)?;
            (!current.is_counted_by(counted)).then(|| (nth, current.for_windows()))
        });
        missed.collect()
    }

    pub(crate) fn enter_periods(&mut self, missed: &[(usize, Period)]) {
        for (nth, period) in missed {
            if let Some(counter) = self.counters.get_mut(*nth) {
                counter.enter_period(*period);
            }
        }
    }
}

/// The calendars of a spec, including the one that dates its monthly usage.
fn calendars_used(spec: &ResourceSpec, level: Level) -> impl Iterator<Item = Calendar> {
    spec.calendars().chain(spec.keeps_only_months(level).then_some(Calendar::UTC_DAYS))
}

/// Returns true for the calendar of usage rows. It has to date the leases of a deleted resource, which
/// may be dropped many entries later.
fn outlives_users(calendar: &Calendar, level: Level) -> bool {
    level.counts_dropped_leases() && *calendar == Calendar::UTC_DAYS
}

static NO_PERIODS: Periods = BTreeMap::new();

impl State {
    /// The current period of every calendar that a limit uses.
    #[must_use]
    pub fn periods(&self) -> &BTreeMap<Calendar, CurrentPeriod> {
        self.records.calendars.as_ref().map_or(&NO_PERIODS, |calendars| &calendars.periods)
    }

    /// A number that changes whenever a calendar is added or reset, or gets usage back.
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
        // Monthly usage may have added one calendar beyond the maximum.
        if new.count() <= max.saturating_sub(self.periods().len()) {
            return Ok(());
        }
        let allowed = format!("may use at most {max} pairs of period and time_zone in one group");
        Err(InvalidResource::new("limits", allowed))
    }

    pub(crate) fn add_calendars(&mut self, spec: &ResourceSpec) {
        calendars_used(spec, self.level()).for_each(|calendar| self.add_calendar(calendar));
    }

    pub(crate) fn add_calendar(&mut self, calendar: Calendar) {
        let Calendars { periods, generations, .. } = self.edit_calendars();
        let period = periods.entry(calendar).or_insert_with(|| {
            *generations += 1;
            CurrentPeriod { generation: *generations, ..CurrentPeriod::default() }
        });
        period.users += 1;
    }

    pub(crate) fn remove_calendars(&mut self, spec: &ResourceSpec) {
        for calendar in calendars_used(spec, self.level()) {
            let stays = outlives_users(&calendar, self.level());
            let periods = &mut self.edit_calendars().periods;
            match periods.get_mut(&calendar) {
                Some(period) if period.users > 1 || stays => {
                    period.users = period.users.saturating_sub(1);
                }
                Some(_) | None => _ = periods.remove(&calendar),
            }
        }
    }

    /// Every calendar knows how many limits use it.
    pub(crate) fn check_calendars_counted(&self) -> Result<(), Broken> {
        let mut users = BTreeMap::new();
        for (_, resource) in self.records.resources.iter() {
            if !resource.deleted && resource.instance().is_none() && resource.copy().is_none() {
                calendars_used(&resource.spec, self.level())
                    .for_each(|calendar| *users.entry(calendar).or_default() += 1);
            }
        }
        let is_due = |(calendar, period): &(&Calendar, &CurrentPeriod)| {
            period.users > 0 || !outlives_users(calendar, self.level())
        };
        let counted = self
            .periods()
            .iter()
            .filter(is_due)
            .map(|(calendar, period)| (calendar, &period.users));
        ensure(counted.eq(&users), || "the calendars do not match the limits".to_owned())
    }
}
