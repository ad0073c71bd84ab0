//! Monthly usage over a year, and reading one lane among many.

use std::collections::BTreeMap;

use ratequeue_limiter::{
    BeginPeriod, Calendar, Command, Cost, GapCause, LEVEL_BUDGETS, LEVEL_MAX, LaneName, Load,
    LogTime, PriceKey, RecordKey, Release, Reply, ResourceSpec, State, UsageFilter, UsageKey,
    UsagePeriod, UsageRow, caps,
};

use super::{Group, slots, spec};

const DAY_MS: u64 = 86_400_000;
/// 2027-01-01, in days since the Unix epoch.
pub(super) const JANUARY: i32 = 20_819;
pub(super) const DECEMBER: i32 = JANUARY - 31;

/// A group with one resource, on which one unit of load has a price of 1.
pub(super) fn priced_group(level: u32, usage_days: u64) -> Group {
    let prices = BTreeMap::from([(PriceKey::new("load").unwrap(), caps::PRICE_UNITS)]).into();
    Group::at_level(level, &ResourceSpec { usage_days, prices, ..spec(slots(1, Cost::One), &[]) })
}

/// A filter for all resources and lanes, on the days `from..=to`.
pub(super) fn days(from: i32, to: i32) -> UsageFilter {
    UsageFilter { prefix: String::new(), lane: None, from, to }
}

impl Group {
    /// Moves the time to the start of `day`. Log time 0 is the start of `DECEMBER`.
    pub(super) fn begin_day(&mut self, day: i32) {
        self.now = LogTime(0).after_ms(u64::from(day.abs_diff(DECEMBER)) * DAY_MS);
        let (calendar, number) = (Calendar::UTC_DAYS, i64::from(day) * 86_400);
        let begin = BeginPeriod { calendar, number, remaining_ms: DAY_MS };
        self.apply_one(Command::BeginPeriod(begin)).unwrap();
    }

    /// Acquires a lease with a load of 10, and releases it with the usage `used`.
    pub(super) fn spend(&mut self, lane: &str, used: Option<u64>) {
        let acquire = Command::Acquire(self.waiting_acquire(lane, 10));
        let Ok(Reply::Acquired(lease)) = self.apply_one(acquire) else { panic!("rejected") };
        self.apply_one(Command::Release(Release::new(lease.id, used.map(Load::Scalar)))).unwrap();
    }

    fn january_rows(&self) -> Vec<UsageRow> {
        self.state.monthly_usage(&days(JANUARY, JANUARY), None, 5_000).0
    }

    /// The reasons why a query for January by `period` may lack some usage.
    fn gaps_of_january(&self, period: UsagePeriod) -> Vec<GapCause> {
        let gaps = self.state.usage_gaps(period, &days(JANUARY, JANUARY + 30));
        gaps.iter().map(|gap| gap.cause).collect()
    }

    /// Fills the daily or the monthly table with copies of one of its rows, for earlier days.
    fn fill_table(&mut self, row_id: u64, copies: usize) {
        let mut records = self.state.to_records();
        let (_, row) = records.find(|(key, _)| *key == RecordKey::Usage(row_id)).unwrap();
        drop(records);
        let stored = postcard::to_stdvec(&row).unwrap();
        let ((kind, key), rest) = postcard::take_from_bytes::<(u8, UsageKey)>(&stored).unwrap();
        let copies = (-2_000_000..).zip(100..).take(copies).map(|(day, id)| {
            let mut bytes = postcard::to_stdvec(&(kind, UsageKey { day, ..key.clone() })).unwrap();
            bytes.extend(rest);
            (RecordKey::Usage(id), postcard::from_bytes(&bytes).unwrap())
        });
        self.state = State::from_records(self.state.to_records().chain(copies)).unwrap();
    }
}

#[test]
fn the_monthly_row_of_january_is_unchanged_until_it_expires_after_13_months() {
    // Each case has the initial feature level and the days for which daily rows are kept. The rest
    // is expected of January: the days that it counts, its estimated spend, and its gaps.
    for (level, usage_days, days_counted, estimate, gaps) in [
        (LEVEL_MAX, 35, 31, Some(310), &[][..]),
        (LEVEL_MAX, 0, 31, Some(310), &[]),
        // Level 5 has no monthly rows and records no estimated spend. The upgrade on January 15
        // builds the month from the daily rows that still exist: all, those from January 10 on, or
        // none.
        (LEVEL_BUDGETS, 35, 31, None, &[]),
        (LEVEL_BUDGETS, 5, 22, None, &[GapCause::BeforeMonths]),
        (LEVEL_BUDGETS, 0, 16, Some(160), &[GapCause::BeforeMonths]),
    ] {
        // A monthly row is kept for 397 days after the end of its month.
        let (mut group, expiry) = (priced_group(level, usage_days), JANUARY + 31 + 397);
        for day in DECEMBER..expiry {
            group.begin_day(day);
            group.spend("acme", Some(3));
            group.spend("acme", None);
            if day == JANUARY + 14 {
                group.apply_one(Command::RaiseLevel(LEVEL_MAX)).unwrap();
            }
            group.state = State::from_records(group.state.to_records()).unwrap();
            if day > JANUARY + 30 {
                let [row] = &group.january_rows()[..] else { panic!("no row on day {day}") };
                // Each day has two leases. One reports a usage of 3, and one keeps its estimate of
                // 10.
                let expected = (days_counted * 2, Some(days_counted * 13), estimate);
                assert_eq!((row.leases, row.spend, row.estimated_spend), expected, "day {day}");
                assert_eq!(group.gaps_of_january(UsagePeriod::Month), gaps);
                assert_eq!(group.gaps_of_january(UsagePeriod::Auto).is_empty(), gaps.is_empty());

                let (daily, _) = group.state.daily_usage(&days(JANUARY, JANUARY + 30), None, 99);
                assert_eq!(group.gaps_of_january(UsagePeriod::Day).is_empty(), daily.len() == 31);
            }
        }
        group.begin_day(expiry + 31);
        assert_eq!(group.january_rows(), []);
        assert!(group.gaps_of_january(UsagePeriod::Month).contains(&GapCause::MonthsExpired));
    }
}

#[test]
fn an_upgrade_adds_daily_rows_to_months_in_bounded_steps_while_leases_end() {
    let mut group = priced_group(LEVEL_BUDGETS, 35);
    group.begin_day(JANUARY);
    (0..4_500).for_each(|nth| group.spend(&format!("t{nth}"), Some(1)));
    group.apply_one(Command::RaiseLevel(LEVEL_MAX)).unwrap();
    // Every lane spends 1 again: the last lane while the upgrade is still pending, and the others
    // after a reload. Each monthly row must count both leases exactly once.
    group.spend("t4499", Some(1));
    assert_eq!(group.gaps_of_january(UsagePeriod::Month), [GapCause::MonthsPending]);

    group.state = State::from_records(group.state.to_records()).unwrap();
    (0..4_499).for_each(|nth| group.spend(&format!("t{nth}"), Some(1)));
    assert_eq!(group.gaps_of_january(UsagePeriod::Month), []);
    assert_eq!(Vec::from_iter(group.january_rows().iter().map(|row| row.spend)), [Some(2); 4_500]);
}

#[test]
fn slow_a_full_usage_table_reports_a_gap_and_does_not_affect_the_other_table() {
    use UsagePeriod::{Auto, Day, Month};
    let (days_full, months_full) = (&[GapCause::DaysFull][..], &[GapCause::MonthsFull][..]);
    // Row 1 is the first daily row, and row 2 the first monthly row. Each case fills that row's
    // table, and expects the lane of January's monthly row and the gaps by `[Day, Month, Auto]`.
    // Usage that does not fit in a full table goes to a row named `(other)`.
    for (row_id, max, lane, gaps) in [
        (1, caps::USAGE_ROWS_MAX, "acme", [days_full, &[], &[]]),
        (2, caps::MONTHLY_ROWS_MAX, "(other)", [&[], months_full, months_full]),
    ] {
        let mut group = priced_group(LEVEL_MAX, 35);
        group.begin_day(DECEMBER);
        group.spend("z", None);
        group.fill_table(row_id, max - 1);
        group.begin_day(JANUARY);
        group.spend("acme", Some(5));
        let [row] = &group.january_rows()[..] else { panic!("no row") };
        assert_eq!((row.key.lane.as_str(), row.spend), (lane, Some(5)));
        assert_eq!([Day, Month, Auto].map(|period| group.gaps_of_january(period)), gaps);
    }
}

#[test]
fn a_filter_skips_other_lanes_and_days_but_no_row_that_it_matches() {
    let mut group = priced_group(LEVEL_MAX, 35);
    for day in JANUARY..JANUARY + 30 {
        group.begin_day(day);
        (0..40).filter(|n| (n + day) % 7 > 0).for_each(|n| group.spend(&format!("t{n}"), None));
    }
    let (all, _) = group.state.daily_usage(&days(i32::MIN, i32::MAX), None, 2_000);
    // The lanes `a`, `t25x` and `z` have no rows. They sort before, among and after the others.
    for lane in [None, Some("a"), Some("t0"), Some("t2"), Some("t25x"), Some("t9"), Some("z")] {
        for (from, length) in (JANUARY - 1..JANUARY + 31).flat_map(|day| [(day, 0), (day, 11)]) {
            let (to, name) = (from + length, lane.map(|lane| LaneName::new(lane).unwrap()));
            let filter = UsageFilter { lane: name, ..days(from, to) };
            let expected = all.iter().filter(|UsageRow { key, .. }| {
                (from..=to).contains(&key.day) && lane.is_none_or(|it| it == key.lane.as_str())
            });
            let max = if lane.is_some() { 40 } else { 2_000 };
            let read = group.state.daily_usage(&filter, None, max);
            assert_eq!(read, (expected.cloned().collect(), None), "{filter:?}");
        }
    }
}
