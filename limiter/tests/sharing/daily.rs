//! The bounds of daily usage.

use ratequeue_limiter::{
    Acquire, BeginPeriod, Calendar, Command, Cost, LimitName, Load, RecordKey, Release, Reply,
    ResourceSpec, State, UsageFilter, UsageKey, UsageRow, caps,
};

use super::{Group, slots, spec};

const DAY_MS: u64 = 86_400_000;

/// A group on day 0, whose resource has `usage_days` set to 1.
fn group_with_daily_usage() -> Group {
    let mut group =
        Group::with_resource(&ResourceSpec { usage_days: 1, ..spec(slots(1, Cost::One), &[]) });
    let day = BeginPeriod { calendar: Calendar::UTC_DAYS, number: 0, remaining_ms: DAY_MS };
    group.apply_one(Command::BeginPeriod(day)).unwrap();
    group
}

fn acquire_and_release(group: &mut Group, lane: &str, load: Load) {
    let acquire = Acquire { load, ..group.waiting_acquire(lane, 0) };
    let Ok(Reply::Acquired(lease)) = group.apply_one(Command::Acquire(acquire)) else {
        panic!("rejected")
    };
    group.apply_one(Command::Release(Release::new(lease.id, None))).unwrap();
}

fn rows_of_day_0(group: &Group) -> Vec<UsageRow> {
    let filter = UsageFilter { prefix: String::new(), lane: None, from: 0, to: 0 };
    group.state.daily_usage(&filter, None, 10).0
}

#[test]
fn a_row_is_limited_to_16_dimensions_and_to_sums_that_fit_a_json_number() {
    let mut group = group_with_daily_usage();
    // 17 dimensions, one too many. Each gets the largest load twice, so its sum is capped.
    for nth in 0..34 {
        let units = (LimitName::new(&format!("d{}", nth / 2)).unwrap(), caps::LOAD_MAX);
        acquire_and_release(&mut group, "a", Load::Map(std::sync::Arc::new([units].into())));
    }
    let row = rows_of_day_0(&group).remove(0);
    assert_eq!((row.leases, row.used), (34, caps::LOAD_MAX));
    assert_eq!(Vec::from_iter(row.dimensions.into_values()), [caps::LOAD_MAX; 16]);
}

#[test]
fn usage_beyond_a_million_rows_overflows_and_rows_expire_in_bounded_steps() {
    let mut group = group_with_daily_usage();
    acquire_and_release(&mut group, "z", Load::Scalar(1));
    // Fill the table with copies of that row for later days, which is much faster than running
    // leases.
    let (_, row) = group.state.to_records().last().unwrap();
    let stored = postcard::to_stdvec(&row).unwrap();
    let ((kind, key), sums) = postcard::take_from_bytes::<(u8, UsageKey)>(&stored).unwrap();
    let copies = (1..).zip(100..).take(caps::USAGE_ROWS_MAX - 2).map(|(day, id)| {
        let mut bytes = postcard::to_stdvec(&(kind, UsageKey { day, ..key.clone() })).unwrap();
        bytes.extend(sums);
        (RecordKey::Usage(id), postcard::from_bytes(&bytes).unwrap())
    });
    group.state = State::from_records(group.state.to_records().chain(copies)).unwrap();

    // The table has space for one more row, which `a` takes. The leases of `b` and `c` overflow
    // into the row `(other)`.
    for (lane, load) in [("a", 1), ("b", 10), ("c", 100), ("a", 1_000)] {
        acquire_and_release(&mut group, lane, Load::Scalar(load));
    }
    let rows = rows_of_day_0(&group);
    let used: Vec<_> = rows.iter().map(|row| (row.key.lane.as_str(), row.used)).collect();
    assert_eq!(used, [("(other)", 110), ("a", 1_001), ("z", 1)]);
    assert_eq!(group.state.usage_overflow(), 2);

    group.now = group.now.after_ms(2 * DAY_MS);
    group.apply_one(Command::Tick).unwrap();
    // Before the tick, the table held its maximum plus the overflow row.
    let expired = caps::USAGE_ROWS_MAX + 1 - group.state.usage_rows();
    assert!((1..=caps::WORK_PER_ENTRY_MAX).contains(&expired), "{expired}");
    assert!(group.state.next_due().is_some_and(|due| due <= group.now));
}
