//! Numbers calendar periods by the wall clock, for the leader to report to the state.

use std::time::{Duration, SystemTime};

use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp, ToSpan};
use ratequeue_limiter::caps::CLOCK_SKEW_MS;
use ratequeue_limiter::{BeginPeriod, Calendar, CalendarPeriod, LogTime, State, ZoneName};

use crate::caps;

fn find(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| zone.iana_name().is_some())
}

/// Validates the name of a time zone, in any case, and returns its usual spelling.
///
/// # Errors
/// The requirement that the name violates.
pub fn zone(text: &str) -> Result<ZoneName, String> {
    let known = find(text).and_then(|zone| ZoneName::new(zone.iana_name()?).ok());
    known.ok_or_else(|| "must be an IANA time zone such as UTC or America/Los_Angeles".to_owned())
}

/// The start and the end of the period that contains `now`.
fn period_at(calendar: &Calendar, now: Timestamp) -> Option<(Timestamp, Timestamp)> {
    let zone = find(calendar.zone.as_str())?;
    let local = zone.to_datetime(now);
    // These are counted in elapsed time, so an hour that occurs twice is two periods.
    let elapsed = |into: i64, length: i64| {
        let start = Timestamp::from_second(now.as_second() - into).ok()?;
        Some((start, start.checked_add(SignedDuration::from_secs(length)).ok()?))
    };
    let (date, second) = (local.date(), i64::from(local.second()));
    let (first, length) = match calendar.period {
        CalendarPeriod::Minute => return elapsed(second, 60),
        CalendarPeriod::Hour => return elapsed(i64::from(local.minute()) * 60 + second, 3600),
        CalendarPeriod::Day => (date, 1.day()),
        CalendarPeriod::Week => {
            (date.checked_sub(date.weekday().to_monday_zero_offset().days()).ok()?, 7.days())
        }
        CalendarPeriod::Month => (date.first_of_month(), 1.month()),
    };
    // Where a daylight saving change skips midnight, the day begins at the end of the gap.
    let start = |date: jiff::civil::Date| zone.to_timestamp(date.at(0, 0, 0, 0)).ok();
    Some((start(first)?, start(first.checked_add(length).ok()?)?))
}

/// Returns the number and the remaining milliseconds of the period that is current `overdue_ms` after
/// the end of the period `number`. It needs no clock.
#[must_use]
pub fn later_period(calendar: &Calendar, number: i64, overdue_ms: u64) -> Option<(i64, u64)> {
    let (_, ended) = period_at(calendar, Timestamp::from_second(number).ok()?)?;
    let now = ended.checked_add(Duration::from_millis(overdue_ms)).ok()?;
    let (start, end) = period_at(calendar, now)?;
    Some((start.as_second(), u64::try_from(now.duration_until(end).as_millis()).ok()?))
}

/// Advances a replica's log time to the wall clock, by the end of a current period. Log time resumes
/// from the last entry after a restart, so it falls behind on a replica that hears from no leader.
#[must_use]
pub fn time_by_wall(state: &State, now: LogTime, wall: SystemTime) -> LogTime {
    let by_wall = state.periods().iter().find_map(|(calendar, current)| {
        let (_, end) = period_at(calendar, Timestamp::from_second(current.number?).ok()?)?;
        let since_end = end.duration_until(wall.try_into().ok()?).as_micros();
        u64::try_from(i128::from(current.ends_at.0) + since_end).ok()
    });
    by_wall.map_or(now, |us| now.max(LogTime(us)))
}

/// The reports that would change the state, and the time until the next check.
pub(crate) fn reports(
    state: &State,
    now: LogTime,
    wall: Timestamp,
) -> (Vec<BeginPeriod>, Duration) {
    let mut wait = caps::CALENDAR_CHECK_INTERVAL;
    let reports = state.periods().iter().filter_map(|(calendar, current)| {
        let (start, end) = period_at(calendar, wall)?;
        let remaining = Duration::try_from(wall.duration_until(end)).ok()?;
        wait = wait.min(remaining);

        let (number, remaining_ms) =
            (start.as_second(), u64::try_from(remaining.as_millis()).ok()?);
        // Log time stops during an outage, which makes the estimated end late.
        let error_ms = current.ends_at.in_ms(now).abs_diff(remaining_ms);
        let is_off = current.number == Some(number) && error_ms > caps::PERIOD_END_ERROR_MS;
        let report = BeginPeriod { calendar: calendar.clone(), number, remaining_ms };
        (is_off || current.yields_to(&report, now)).then_some(report)
    });
    (reports.collect(), wait)
}

/// The start of the latest current period, if the wall clock is well before it.
pub(crate) fn period_ahead(state: &State, wall: Timestamp) -> Option<Timestamp> {
    let latest = state.periods().values().filter_map(|period| period.number).max()?;
    let start = Timestamp::from_second(latest).ok()?;
    (wall.duration_until(start).as_millis() > i128::from(CLOCK_SKEW_MS)).then_some(start)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ratequeue_limiter::{
        Acquire, Command, Kind, LEVEL_MAX, LimitDraft, LimitName, PutResource, RequestId,
        ResourceName, ResourceSpec,
    };

    use super::*;

    /// A group with a quota of 1 a day in Los Angeles, and its leader's two clocks.
    struct Daily {
        state: State,
        index: u64,
        now: LogTime,
        wall: Timestamp,
    }

    impl Daily {
        fn since(wall: &str) -> Self {
            let state = State::at_level(LEVEL_MAX);
            let mut daily = Self { state, index: 0, now: LogTime(0), wall: wall.parse().unwrap() };
            let limit = LimitDraft {
                kind: Some(Kind::Rate),
                quota: Some(1),
                period: Some(CalendarPeriod::Day),
                time_zone: zone("america/los_angeles").ok(),
                ..LimitDraft::default()
            };
            let limits = [(LimitName::new("rpd").unwrap(), limit)].into();
            assert!(daily.apply(Command::PutResource(PutResource::new(
                RequestId::new("put").unwrap(),
                ResourceName::new("api").unwrap(),
                ResourceSpec::new(limits, Default::default(), Default::default()).unwrap()
            ))));
            daily
        }

        fn apply(&mut self, command: Command) -> bool {
            self.index += 1;
            self.state.apply(self.index, self.now, vec![command]).outcomes.remove(0).is_ok()
        }

        /// The date of the current period.
        fn day(&self) -> String {
            let start = self.state.periods().values().next().unwrap().number.unwrap();
            Timestamp::from_second(start).unwrap().strftime("%F").to_string()
        }

        /// Advances both clocks until the wall clock reads `wall`. Returns true if an acquire is
        /// granted.
        fn grants_at(&mut self, wall: &str) -> bool {
            let passed = self.wall.duration_until(wall.parse().unwrap());
            self.now = self.now.after_us(passed.as_micros().try_into().unwrap());
            self.grants_after_jump_to(wall)
        }

        /// Like `grants_at`, but only the wall clock jumps. Log time stands still.
        fn grants_after_jump_to(&mut self, wall: &str) -> bool {
            self.wall = wall.parse().unwrap();
            for report in reports(&self.state, self.now, self.wall).0 {
                assert!(self.apply(Command::BeginPeriod(report)));
            }
            assert_eq!(reports(&self.state, self.now, self.wall).0, [], "a report is made once");
            self.apply(Command::Acquire(Acquire::new(
                RequestId::new(&format!("r{}", self.index)).unwrap(),
                ResourceName::new("api").unwrap(),
            )))
        }
    }

    #[test]
    fn a_daily_limit_resets_at_local_midnight_on_days_of_23_24_and_25_hours() {
        for (start, last_moment, midnight) in [
            ("2026-03-08T00:00-08", "2026-03-08T23:59:59.999-07", "2026-03-09T00:00-07"),
            ("2026-06-01T00:00-07", "2026-06-01T23:59:59.999-07", "2026-06-02T00:00-07"),
            ("2026-11-01T00:00-07", "2026-11-01T23:59:59.999-08", "2026-11-02T00:00-08"),
        ] {
            let mut daily = Daily::since(start);
            let grants =
                [start, start, last_moment, midnight, midnight].map(|at| daily.grants_at(at));
            assert_eq!(grants, [true, false, false, true, false], "{start}");
        }
    }

    #[test]
    fn the_wall_clock_advances_a_replica_that_has_restarted_but_never_sets_it_back() {
        const HOUR_US: u64 = 3_600_000_000;
        let mut daily = Daily::since("2026-06-01T10:00-07");
        assert!(daily.grants_at("2026-06-01T12:00-07"));
        for (wall, hours) in [("01T11:00", 2), ("01T15:00", 5), ("03T10:00", 48)] {
            let wall: Timestamp = format!("2026-06-{wall}-07").parse().unwrap();
            assert_eq!(
                time_by_wall(&daily.state, daily.now, wall.try_into().unwrap()).0,
                hours * HOUR_US
            );
        }
    }

    #[test]
    fn a_daily_limit_resets_after_an_outage_only_if_it_spans_midnight() {
        let mut daily = Daily::since("2026-06-01T10:00-07");
        assert!(daily.grants_at("2026-06-01T10:00-07"));
        daily.state = State::from_records(daily.state.to_records()).unwrap();
        assert!(!daily.grants_after_jump_to("2026-06-01T23:00-07"));
        let usage = daily.state.usage(&ResourceName::new("api").unwrap(), daily.now).unwrap();
        assert_eq!(usage.limits.first().unwrap().resets_in_ms, Some(3_600_000));

        daily.state = State::from_records(daily.state.to_records()).unwrap();
        assert!(daily.grants_after_jump_to("2026-06-02T00:30-07"));
    }

    #[test]
    fn a_clock_that_jumps_ahead_and_returns_does_not_lock_the_limit() {
        let mut daily = Daily::since("2026-06-01T10:00-07");
        assert!(daily.grants_at("2026-06-01T10:00-07"));
        assert!(daily.grants_after_jump_to("2030-01-01T00:00-08"));
        assert!(!daily.grants_after_jump_to("2026-06-01T10:00-07"));
        assert_eq!(daily.day(), "2026-06-01");
        assert!(!daily.grants_at("2026-06-01T23:59-07"));
        assert!(daily.grants_at("2026-06-02T00:00-07"));
        assert!(!daily.grants_at("2026-06-02T23:59-07"));
        assert!(daily.grants_at("2030-01-01T00:00-08"));
    }

    #[test]
    fn a_clock_that_is_behind_and_its_correction_reset_and_misdate_nothing() {
        for behind in ["2026-06-01T23:59-07", "2026-06-01T12:00-07", "2025-06-02T10:00-07"] {
            for after_outage in [false, true] {
                let mut daily = Daily::since("2026-06-01T20:00-07");
                assert!(daily.grants_at("2026-06-01T20:00-07"));
                let pass =
                    if after_outage { Daily::grants_after_jump_to } else { Daily::grants_at };
                assert!(pass(&mut daily, "2026-06-02T10:00-07"));
                for wall in [behind, "2026-06-02T10:00-07"] {
                    assert!(!daily.grants_after_jump_to(wall), "{behind}");
                    assert_eq!(daily.day(), "2026-06-02", "{behind}");
                }
                assert!(daily.grants_at("2026-06-03T00:00-07"));
            }
        }
    }

    #[test]
    fn leaders_whose_clocks_disagree_cause_one_early_reset() {
        let mut daily = Daily::since("2026-06-01T10:00-07");
        let days = ["01", "02", "01", "02", "01"];
        let grants = days.map(|day| daily.grants_after_jump_to(&format!("2026-06-{day}T10:00-07")));
        assert_eq!(grants, [true, true, false, false, false]);
        // Both grants count on the first day, on which they were made.
        assert!(daily.grants_at("2026-06-02T00:00-07"));
        assert!(!daily.grants_at("2026-06-02T23:59-07"));
        assert!(daily.grants_at("2026-06-03T00:00-07"));
    }

    #[test]
    fn periods_begin_and_end_in_their_time_zone() {
        use CalendarPeriod::{Day, Hour, Minute, Month, Week};
        for (period, name, times) in [
            (Minute, "UTC", "2026-01-01T10:20:00Z 2026-01-01T10:20:30.5Z 2026-01-01T10:21:00Z"),
            (
                Hour,
                "Asia/Kolkata",
                "2026-01-01T10:00+05:30 2026-01-01T10:20+05:30 2026-01-01T11:00+05:30",
            ),
            (
                Hour,
                "America/New_York",
                "2026-11-01T01:00-04 2026-11-01T01:30-04 2026-11-01T01:00-05",
            ),
            (Day, "America/Havana", "2026-03-08T01:00-04 2026-03-08T12:00-04 2026-03-09T00:00-04"),
            (Week, "Europe/Berlin", "2026-03-23T00:00+01 2026-03-29T23:00+02 2026-03-30T00:00+02"),
            (Month, "Asia/Tokyo", "2028-02-01T00:00+09 2028-02-29T23:00+09 2028-03-01T00:00+09"),
        ] {
            let mut times = times.split(' ').map(|time| time.parse::<Timestamp>().unwrap());
            let [start, within, end] = [(); 3].map(|()| times.next().unwrap());
            let calendar = Calendar { period, zone: zone(name).unwrap() };
            assert_eq!(period_at(&calendar, within), Some((start, end)), "{name}");
        }
        for unknown in ["", "Mars/Olympus", "+02:00", "Etc/Unknown", "../UTC"] {
            assert!(zone(unknown).is_err(), "{unknown}");
        }
    }
}
