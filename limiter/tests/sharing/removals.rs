//! The record of removed and restored regions.

use ratequeue_limiter::{
    Command, LEVEL_EDITS, LEVEL_REMOVALS, LEVEL_RESTORES, LostNode, NameSample, Placement,
    RegionRemoval, RegionRestore, State, UsageFilter, UsagePeriod, caps,
};

use super::{Group, resource};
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

fn lost(region: &str, id: u64) -> Command {
    let (region, peer) = (Placement::new(region).unwrap(), "p:1".to_owned());
    Command::RecordLostNode(LostNode { id, region, peer })
}

fn restore(region: &str, backup_day: i32, day: i32) -> Command {
    let (region, dropped) = (Placement::new(region).unwrap(), NameSample::of(&[resource("r")]));
    let missing = NameSample::default();
    let restore = RegionRestore { region, node: 9, backup_day, day, dropped, missing };
    Command::RecordRestore(Box::new(restore))
}

#[test]
fn a_restore_replaces_only_the_removal_that_it_undoes() {
    let mut group = Group::new();
    group.apply(vec![removal("ap", 10), lost("ap", 1), lost("us", 2), removal("ap", 42)]);
    group.apply(vec![restore("ap", 40, 43), restore("ap", 40, 44)]);
    let state = State::from_records(group.state.to_records()).unwrap();
    assert_eq!(removed(&state, UsagePeriod::Day, 10), ["ap"]);
    assert!(removed(&state, UsagePeriod::Day, 11).is_empty());
    assert_eq!((state.retired_nodes(), state.lost_nodes("us").len()), (&[1][..], 1));

    for (period, first, last) in [(UsagePeriod::Day, 40, 43), (UsagePeriod::Month, 31, 58)] {
        for day in 0..70 {
            let filter = UsageFilter { prefix: String::new(), lane: None, from: day, to: day };
            let expected = usize::from((first..=last).contains(&day));
            assert_eq!(state.restores_in(period, &filter).len(), expected, "{period:?} {day}");
        }
    }
}

#[test]
fn a_restored_cluster_may_reuse_the_ids_of_retired_nodes() {
    let mut group = Group::new();
    group.apply(vec![lost("ap", 1), lost("us", 2), restore("ap", 40, 43)]);
    group.state.begin_epoch(1 << 50);
    assert!(group.state.retired_nodes().is_empty() && group.state.lost_nodes("us").is_empty());
    assert_eq!(group.state.restores().len(), 1);
}

#[test]
fn a_restore_keeps_its_bytes() {
    let (mut group, commands) = (Group::new(), [lost("ap", 1), lost("us", 2), restore("ap", 4, 5)]);
    assert!(commands.iter().all(|command| command.level() == LEVEL_RESTORES));
    group.apply(commands.to_vec());
    let meta = group.state.to_records().next().unwrap();
    assert_eq!(
        [hex(&commands[0]), hex(&commands[2]), hex(&meta)],
        [
            "1d0102617003703a31",
            "1e02617009080a010101720000",
            "0000ffffffffffffffffff010a010202757303703a3101010102617009080a01010172000000000000000000"
        ]
    );
}

#[test]
fn a_whole_restore_is_recorded_once_and_only_from_its_level() {
    let whole =
        |from, to| Command::RecordRestore(RegionRestore::of_cluster(from, to).unwrap().into());
    for (level, expected) in [(LEVEL_RESTORES, &[][..]), (LEVEL_EDITS, &[(40, 43), (43, 50)])] {
        let mut group = Group::empty_at(level);
        group.apply(vec![whole(40, 43), whole(40, 43), whole(43, 50)]);
        let state = State::from_records(group.state.to_records()).unwrap();
        let days: Vec<_> = state.restores().iter().map(|it| (it.backup_day, it.day)).collect();
        assert_eq!(days, expected, "level {level}");
    }
}
