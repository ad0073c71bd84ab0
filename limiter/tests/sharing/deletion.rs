//! Deleting and amending rows of usage.

use ratequeue_limiter::{
    Acquire, BeginPeriod, Calendar, Command, DeleteUsage, DeletedUsage, LEVEL_MAX, LaneName, Load,
    Release, Reply, TtlMs, UsageCursor, UsageFilter, UsageRow, caps,
};

use super::Group;
use super::months::{DECEMBER, JANUARY, days, priced_group};

impl Group {
    /// Deletes the matching rows in steps, and asserts that each step matches its preview. Returns
    /// the number of daily rows, the number of monthly rows, the deleted spend and the number of
    /// steps.
    fn delete(&mut self, filter: &UsageFilter) -> [u64; 4] {
        let (mut sums, mut next) = ([0; 4], Some(UsageCursor::Months(None)));
        while let Some(from) = next {
            let delete = DeleteUsage { filter: filter.clone(), from };
            let preview = self.state.preview_deletion(&delete);
            let outcome = self.apply_one(Command::DeleteUsage(delete));
            assert_eq!(outcome, Ok(Reply::UsageDeleted(preview.clone())));
            let DeletedUsage { daily_rows, monthly_rows, spend, .. } = preview;
            sums.iter_mut()
                .zip([daily_rows, monthly_rows, spend, 1])
                .for_each(|(sum, n)| *sum += n);
            next = preview.next;
        }
        self.state.check().unwrap();
        sums
    }

    /// The lane and the day of each daily row, and then of each monthly row.
    fn row_keys(&self) -> [Vec<(String, i32)>; 2] {
        let all = days(i32::MIN, i32::MAX);
        let keys = |(rows, _): (Vec<UsageRow>, _)| {
            rows.into_iter().map(|row| (row.key.lane.to_string(), row.key.day)).collect()
        };
        [
            keys(self.state.daily_usage(&all, None, 99)),
            keys(self.state.monthly_usage(&all, None, 99)),
        ]
    }
}

#[test]
fn a_month_is_deleted_only_if_the_dates_cover_all_of_it() {
    let mut group = priced_group(LEVEL_MAX, 400);
    for day in [DECEMBER, DECEMBER + 30, JANUARY + 1] {
        group.begin_day(day);
        ["a", "ab"].into_iter().for_each(|lane| group.spend(lane, Some(3)));
    }
    let lane_a_filter = |from, to| UsageFilter { lane: LaneName::new("a").ok(), ..days(from, to) };
    let other_resources = UsageFilter { prefix: "apis".to_owned(), ..days(0, i32::MAX) };
    // Each result is [daily rows, monthly rows, spend, steps]. A deletion takes at least two steps,
    // one for the months and one for the days.
    assert_eq!(group.delete(&other_resources), [0, 0, 0, 2]);
    // These dates cover neither month in full, so only the row of December 31 is deleted.
    assert_eq!(group.delete(&lane_a_filter(DECEMBER + 1, JANUARY)), [1, 0, 3, 2]);
    // The current month counts as fully covered if the dates extend to today.
    assert_eq!(group.delete(&lane_a_filter(JANUARY, JANUARY + 1)), [1, 1, 3, 2]);

    let row = |lane: &str, day| (lane.to_owned(), day);
    let expected = [
        vec![
            row("a", DECEMBER),
            row("ab", DECEMBER),
            row("ab", DECEMBER + 30),
            row("ab", JANUARY + 1),
        ],
        vec![row("a", DECEMBER), row("ab", DECEMBER), row("ab", JANUARY)],
    ];
    assert_eq!(group.row_keys(), expected);
}

#[test]
fn many_rows_are_deleted_in_bounded_steps() {
    let (mut group, lanes) = (priced_group(LEVEL_MAX, 35), caps::DELETE_ROWS_MAX as u64 + 1);
    group.begin_day(JANUARY);
    (0..lanes).for_each(|nth| group.spend(&format!("t{nth}"), Some(2)));
    // Each lane has one daily row, one monthly row and a spend of 2. Each of the two tables has one
    // row more than a step can delete, which makes 4 steps.
    assert_eq!(group.delete(&days(0, JANUARY)), [lanes, lanes, 2 * lanes, 4]);
    assert_eq!((group.state.usage_rows(), group.state.monthly_rows()), (0, 0));
}

/// A lease expires before the group has been told the date. Its load of 10 is counted in an undated
/// row, which then moves to the first known day. On the next day, the lease's late report of 4 must
/// replace the 10 in that row.
#[test]
fn a_late_report_corrects_usage_that_was_counted_before_the_date_was_known() {
    let mut group = priced_group(LEVEL_MAX, 35);
    let acquire = Acquire { ttl_ms: TtlMs::new(1).ok(), ..group.waiting_acquire("a", 10) };
    let Ok(Reply::Acquired(lease)) = group.apply_one(Command::Acquire(acquire)) else { panic!() };
    group.now = group.now.after_ms(2);
    group.apply(vec![Command::Tick]);
    for day in [DECEMBER, DECEMBER + 1] {
        let (calendar, number) = (Calendar::UTC_DAYS, i64::from(day) * 86_400);
        let begin = BeginPeriod { calendar, number, remaining_ms: 0 };
        group.apply(vec![Command::BeginPeriod(begin)]);
        group.apply(vec![Command::Tick]);
    }
    group.spend("a", Some(7));
    group.apply(vec![Command::Release(Release::new(lease.id, Some(Load::Scalar(4))))]);

    let (rows, _) = group.state.daily_usage(&days(0, i32::MAX), None, 9);
    let spends: Vec<_> = rows.iter().map(|row| (row.key.day, row.spend)).collect();
    assert_eq!(spends, [(DECEMBER, Some(4)), (DECEMBER + 1, Some(7))]);
}
