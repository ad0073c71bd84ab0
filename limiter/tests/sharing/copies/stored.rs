//! The serialized form of the commands and records of feature level 7 (`LEVEL_COPIES`) must not
//! change. That level covers regional copies of budgets, and the deletion of usage history.

use ratequeue_limiter::{
    CalendarPeriod, Command, DeleteUsage, LEVEL_COPIES, LaneName, UsageCursor, UsageFilter,
};

use super::World;
use crate::stored::hex;

#[test]
fn budget_copy_and_usage_deletion_formats_keep_their_bytes() {
    let mut world = World::at_level(LEVEL_COPIES, CalendarPeriod::Hour);
    // Node 0 of region 0 acquires a load of 7 in the lane `a`, which charges the region's copy of
    // that lane's budget.
    let call = world.build_call((0, 0), "a", 7);
    world.submit(0, call.clone()).unwrap();
    // The region opens a report of that charge, and the global group applies the report.
    let sync = Command::SyncBudgets(world.build_sync((0, 0)));
    world.apply_in_region(0, sync.clone()).unwrap();
    let report = Command::ChargeBudgets(world.report(0).unwrap());
    world.commit(report.clone()).unwrap();
    // The deletion is only serialized, not applied.
    let lane = LaneName::new("a").ok();
    let filter = UsageFilter { prefix: "api".to_owned(), lane, from: 1, to: 2 };
    let delete = Command::DeleteUsage(DeleteUsage { filter, from: UsageCursor::Days(None) });

    let commands = [Command::Call(call), sync, report, delete];
    assert!(commands.iter().all(|command| command.level() == LEVEL_COPIES));
    let mut lines = format!("commands: {}\n", hex(&commands));
    for state in [&world.global.state, &world.regions[0].group.state] {
        for (key, record) in state.to_records() {
            lines += &format!("{key:?}: {}\n", hex(&(key, &record)));
        }
    }
    assert_eq!(lines, include_str!("../../stored/copies.hex"), "\nthe format changed:\n{lines}");
}
