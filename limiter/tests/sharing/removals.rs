//! The record of removed regions.

use ratequeue_limiter::{
    Command, LEVEL_REMOVALS, Placement, RegionRemoval, State, UsageFilter, UsagePeriod, caps,
};

use super::Group;
use crate::stored::hex;

fn removal(region: &str, day: i32) -> Command {
    Command::RecordRemoval(RegionRemoval { region: Placement::new(region).unwrap(), day })
}

fn removed(state: &State, period: UsagePeriod, from: i32) -> Vec<String> {
    let filter = UsageFilter { prefix: String::new(), lane: None, from, to: from };
    state.removals(period, &filter).iter().map(|it| it.region.to_string()).collect()
}

#[test]
fn a_removal_concerns_the_queries_that_read_its_day_or_an_earlier_one() {
    let mut group = Group::new();
    // Days 31 to 58 are February 1970.
    group.apply(vec![removal("ap", 10), removal("ap", 40), removal("ap", 40)]);
    let state = State::from_records(group.state.to_records()).unwrap();
    for (period, last) in
        [(UsagePeriod::Day, 40), (UsagePeriod::Auto, 40), (UsagePeriod::Month, 58)]
    {
        assert_eq!(removed(&state, period, 0), ["ap"]);
        assert_eq!(removed(&state, period, last), ["ap"]);
        assert!(removed(&state, period, last + 1).is_empty());
    }
}

#[test]
fn only_the_latest_removals_are_kept() {
    let mut group = Group::new();
    let names: Vec<String> = (0..=caps::REMOVALS_MAX).map(|nth| format!("r{nth}")).collect();
    group.apply(names.iter().map(|name| removal(name, 1)).collect());
    assert_eq!(removed(&group.state, UsagePeriod::Day, 0), names[1..]);
}

#[test]
fn a_removal_keeps_its_bytes() {
    let (mut group, command) = (Group::new(), removal("ap", 40));
    assert_eq!(command.level(), LEVEL_REMOVALS);
    group.apply_one(command.clone()).unwrap();
    let meta = group.state.to_records().next().unwrap();
    assert_eq!(
        [hex(&command), hex(&meta)],
        ["1c02617050", "0000ffffffffffffffffff0109010261705000000000000000"]
    );
}
