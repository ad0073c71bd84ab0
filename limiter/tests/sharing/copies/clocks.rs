//! Copies in a period that a node has predicted by its wall clock, rightly or wrongly.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    BudgetFault, CalendarPeriod, Call, Command, LEVEL_RECOVERY, LEVEL_REMOVALS, LeaseId, caps,
};

use super::{CAP, World, predict_period, tenant};

const EU: (usize, usize) = (0, 0);
const US: (usize, usize) = (1, 0);
const YEAR_MS: u64 = 365 * 86_400_000;

impl World {
    /// Acquires for `acme` in region 0, through a node whose clock is `ahead_ms` ahead of log time.
    fn acquire_ahead(&mut self, ahead_ms: u64, load: u64) -> LeaseId {
        let (replica, at) = (&self.regions[0].replicas[0], self.now.after_ms(ahead_ms));
        let view = replica.state.budget_view(&tenant("acme"), replica.index, at, predict_period);
        assert!(view.limits[0].is_predicted);
        let call = Call { views: vec![view], ..self.build_call(EU, "acme", load) };
        self.submit(0, call).unwrap()
    }

    /// Confirms the open report of region 0, if its leader's replica has that, and opens the next.
    fn sync(&mut self) {
        self.apply_in_region(0, Command::SyncBudgets(self.build_sync(EU))).unwrap();
    }

    /// Lets the global leader's clock jump two months ahead.
    fn jump(&mut self) {
        self.begin_period(self.period_number() + 2 * 31 * 86_400);
        self.catch_up_all();
    }

    /// Applies the open report of region 0 in the global group, and on every replica.
    fn deliver_report(&mut self) {
        self.commit(Command::ChargeBudgets(self.report(0).unwrap())).unwrap();
        self.catch_up_all();
    }
}

#[test]
fn a_copy_returns_from_a_wrong_clock_and_counts_every_charge_once() {
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let periods = [CalendarPeriod::Minute, CalendarPeriod::Day, CalendarPeriod::Month];
        let period = periods[rng.random_range(0..3)];
        let mut world = World::new(period);
        let [before, ahead, elsewhere] = [0; 3].map(|_| rng.random_range(1..30));
        world.acquire(EU, "acme", before).unwrap();
        world.exchange_reports();

        let ahead_ms = period.length_ms() * rng.random_range(1..400) + caps::PERIOD_OVERDUE_MS;
        let lease = world.acquire_ahead(ahead_ms, ahead);
        world.acquire(US, "acme", elsewhere).unwrap();
        if rng.random() {
            world.sync();
        }
        if rng.random() {
            world.restart(0);
        }
        world.advance_ms(rng.random_range(0..40_000));
        world.exchange_reports();
        assert_eq!(world.used("acme"), before + ahead + elsewhere, "seed {seed}");

        // The lease can still be corrected, and the cap is exact again.
        let used = rng.random_range(0..40);
        world.release(0, lease, used);
        world.take_exactly(EU, CAP - before - used - elsewhere);
        world.exchange_reports();
        assert_eq!(world.used("acme"), CAP, "seed {seed}");
        world.advance_ms(period.length_ms());
        world.catch_up_all();
        world.take_exactly(EU, CAP);
    }
}

#[test]
fn a_copy_stays_in_the_future_until_the_level_rises() {
    let mut world = World::at_level(LEVEL_REMOVALS, CalendarPeriod::Month);
    world.acquire_ahead(YEAR_MS, 30);
    for _ in 0..5 {
        world.sync();
        world.deliver_report();
    }
    assert_eq!(world.used("acme"), 0);

    world.apply_in_region(0, Command::RaiseLevel(LEVEL_RECOVERY)).unwrap();
    world.exchange_reports();
    assert_eq!(world.used("acme"), 30);
    world.take_exactly(EU, 70);
}

#[test]
fn a_clock_that_is_a_little_ahead_keeps_its_charges_for_the_next_period() {
    let mut world = World::new(CalendarPeriod::Minute);
    world.advance_ms(56_000);
    world.acquire_ahead(10_000, 30);
    for _ in 0..3 {
        world.sync();
        world.deliver_report();
    }
    assert_eq!(world.used("acme"), 0);
    world.advance_ms(4_000);
    world.exchange_reports();
    assert_eq!(world.used("acme"), 30);
}

#[test]
fn a_right_prediction_outlasts_a_global_leader_that_has_yet_to_begin_the_period() {
    // The cluster was down when the month ended, so its log time is still in that month.
    let (mut world, month_ms) =
        (World::new(CalendarPeriod::Month), CalendarPeriod::Month.length_ms());
    world.acquire_ahead(month_ms + 60_000, 30);
    world.sync();
    world.advance_ms(20_000);
    world.deliver_report();
    world.sync();
    world.begin_period((month_ms / 1000).try_into().unwrap());
    world.exchange_reports();
    assert_eq!(world.used("acme"), 30);
}

#[test]
fn a_lagging_replica_does_not_end_a_right_prediction() {
    let mut world = World::new(CalendarPeriod::Month);
    // Node 0 knows that the month is over. The log time of node 1 stood still during a restart.
    world.acquire_ahead(CalendarPeriod::Month.length_ms() + 60_000, CAP);
    world.sync();
    world.apply_in_region(0, Command::SyncBudgets(world.build_sync((0, 1)))).unwrap();
    assert!(matches!(world.expect_rejection((0, 1), 1), BudgetFault::LimitExceeded(_)));
    assert_eq!(world.report(0).unwrap().budgets, []);
}

#[test]
fn a_node_can_tell_that_it_is_cut_off_alone() {
    let is_alone = |world: &World| {
        let region = &world.regions[0];
        let known = region.replicas[1].state.last_report_of(region.name.as_str());
        region.group.state.keeps_reporting_after(known, world.now)
    };
    let mut world = World::new(CalendarPeriod::Month);
    world.acquire(EU, "acme", 1).unwrap();
    world.sync();
    assert!(!is_alone(&world));

    // Only node 0 learns that the report has arrived.
    world.commit(Command::ChargeBudgets(world.report(0).unwrap())).unwrap();
    world.catch_up(EU, usize::MAX);
    world.acquire(EU, "acme", 1).unwrap();
    world.sync();
    assert!(is_alone(&world));

    // The next report stays open, so the whole region is cut off.
    world.advance_ms(caps::PERIOD_OVERDUE_MS + 1);
    assert!(!is_alone(&world));
}

#[test]
fn every_charge_returns_with_its_month_after_the_global_clock_was_ahead() {
    for seed in 0..200 {
        let (mut rng, mut world) = (StdRng::seed_from_u64(seed), World::new(CalendarPeriod::Month));
        let mut spent = 0;
        // The jump and the return each find charges in every stage of being reported.
        for phase in 0..3 {
            match phase {
                1 => world.jump(),
                2 => world.begin_period(world.period_number()),
                _ => {}
            }
            for _ in 0..rng.random_range(1..10) {
                match rng.random_range(0..7) {
                    0..3 => {
                        world.acquire([EU, US][rng.random_range(0..2)], "acme", 3).unwrap();
                        spent += 3;
                    }
                    3 | 4 => world.sync(),
                    5 if world.report(0).is_some() => world.deliver_report(),
                    5 => world.restart(0),
                    _ => _ = world.exchange_reports(),
                }
            }
        }
        world.exchange_reports();
        assert_eq!(world.used("acme"), spent, "seed {seed}");
        world.take_exactly(US, CAP - spent);
        world.exchange_reports();

        world.advance_ms(CalendarPeriod::Month.length_ms());
        world.catch_up_all();
        world.take_exactly(EU, CAP);
    }
}

#[test]
fn a_copy_that_is_cut_off_with_a_wrong_clock_keeps_its_unreported_charges() {
    let mut world = World::new(CalendarPeriod::Month);
    world.acquire(EU, "acme", 20).unwrap();
    world.acquire_ahead(YEAR_MS, 30);
    world.exchange_reports();
    assert_eq!(world.used("acme"), 50);
}
