//! A region that returns from a backup, while the global group has kept running.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Acquire, CalendarPeriod, Command, Cost, LaneSpec, LeaseId, LeaseState, Phase, Reply, State,
    next_epoch,
};

use super::super::{Group, resource, slots, spec};
use super::{CAP, World};

const AT: (usize, usize) = (0, 0);
const LANES: [&str; 2] = ["a", "b"];

fn rejoining(backup: &State) -> State {
    let mut state = State::from_records(backup.to_records()).unwrap();
    state.prepare_to_rejoin(next_epoch(state.highest_number())).unwrap();
    let state = State::from_records(state.to_records()).unwrap();
    state.check().unwrap();
    state
}

/// Acquires, releases, and single steps of the reports, in a random order.
fn work(world: &mut World, rng: &mut StdRng, held: &mut Vec<LeaseId>) {
    for _ in 0..rng.random_range(0..16) {
        world.catch_up_all();
        match rng.random_range(0..5) {
            0 | 1 => held.push(world.acquire(AT, LANES[rng.random_range(0..2)], 2).unwrap()),
            2 if !held.is_empty() => {
                let lease = held.swap_remove(rng.random_range(0..held.len()));
                world.release(0, lease, rng.random_range(0..4));
            }
            3 => _ = world.apply_in_region(0, Command::SyncBudgets(world.build_sync(AT))).unwrap(),
            _ => {
                let report = world.report(0);
                report.map(|report| world.commit(Command::ChargeBudgets(report)).unwrap());
            }
        }
    }
}

#[test]
fn a_restore_neither_repeats_nor_undoes_what_the_global_budget_has() {
    for seed in 0..100 {
        let (mut world, mut held) = (World::new(CalendarPeriod::Day), Vec::new());
        let rng = &mut StdRng::seed_from_u64(seed);
        work(&mut world, rng, &mut held);
        let (restored, held_in_backup) = (rejoining(&world.regions[0].group.state), held.clone());
        work(&mut world, rng, &mut held);
        let told = LANES.map(|lane| world.used(lane));

        world.regions[0].group.state = restored;
        world.catch_up_all();
        // A new copy exists before the clients repeat their releases.
        let lease = world.acquire(AT, "a", 1).unwrap();
        world.release(0, lease, 1);
        for lease in held_in_backup {
            world.release(0, lease, rng.random_range(0..4));
        }
        world.exchange_reports();
        assert_eq!(LANES.map(|lane| world.used(lane)), [told[0] + 1, told[1]], "seed {seed}");

        // The region can spend exactly the rest of the cap.
        world.acquire(AT, "b", CAP - told[1]).unwrap();
        world.acquire(AT, "b", 1).unwrap_err();
        world.exchange_reports();
        assert_eq!(world.used("b"), CAP, "seed {seed}");
    }
}

#[test]
fn a_restore_cancels_every_waiter_and_grants_none() {
    let lanes = [("a", LaneSpec::default()), ("b", LaneSpec::default())];
    let spec = spec(slots(3, Cost::Load), &lanes);
    let mut group = Group::with_resource(&spec);
    let other = group.put("other", &spec);
    group.apply_one(other).unwrap();
    let full = group.acquire("other", 3);
    group.apply_one(Command::Acquire(full)).unwrap();
    let mut acquire = |lane, load, alternatives| {
        let acquire = Acquire { alternatives, ..group.waiting_acquire(lane, load) };
        let Ok(Reply::Acquired(lease)) = group.apply_one(Command::Acquire(acquire)) else {
            panic!()
        };
        lease.id
    };
    let held = acquire("a", 2, vec![]);
    // The last two would fit as soon as the first has left.
    let waiters = [
        acquire("b", 3, vec![]),
        acquire("b", 1, vec![resource("other")]),
        acquire("b", 1, vec![]),
    ];

    group.state = rejoining(&group.state);
    group.apply(vec![Command::Tick]);
    let phase = |id| group.state.lease(id, group.now).unwrap().phase;
    assert!(matches!(phase(held), Phase::Held(_)));
    for waiter in waiters {
        assert!(matches!(phase(waiter), Phase::Ended(end) if end.state == LeaseState::Cancelled));
    }
    let rest = group.acquire("api", 1);
    group.apply_one(Command::Acquire(rest)).unwrap();
    group.state.check().unwrap();
}
