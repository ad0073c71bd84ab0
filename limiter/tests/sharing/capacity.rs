//! The occupancy of the tables, and the spare instances beside a full template.

use ratequeue_limiter::{
    Acquire, Algorithm, Command, Cost, LEVEL_MAX, LEVEL_REGIONS, LaneName, Refusal, State, Table,
    caps,
};

use super::{Group, rate, resource, slots, spec};

fn used(state: &State, table: &Table) -> Option<u64> {
    state.capacities(0).iter().find(|it| it.table == *table).map(|it| it.used)
}

impl Group {
    /// Acquires new names of a template until the table rejects one, and returns their number.
    fn fill(&mut self, prefix: &str) -> usize {
        let mut grants = |nth: &usize| {
            let acquire = self.acquire(&format!("{prefix}{}-{nth}", self.index), 1);
            let outcome = self.apply_one(Command::Acquire(acquire));
            outcome.inspect_err(|why| assert_eq!(*why, Refusal::TooManyInstances)).is_ok()
        };
        (0..caps::RESOURCES_MAX).take_while(&mut grants).count()
    }
}

#[test]
fn nightly_small_templates_have_bounded_space_beside_a_full_one() {
    let spec = spec(rate(Algorithm::TokenBucket, 1, 86_400_000), &[]);
    let mut group = Group::at_level(LEVEL_REGIONS, &spec);
    let small: Vec<String> = (0..=20).map(|nth| format!("small{nth}:")).collect();
    for prefix in small.iter().map(String::as_str).chain(["user:"]) {
        let put = group.put(&format!("{prefix}*"), &spec);
        group.apply_one(put).unwrap();
    }
    assert_eq!([group.fill("user:"), group.fill("small0:")], [1_500_000, 0]);
    assert!(!group.state.has_copy_space());

    group.apply_one(Command::RaiseLevel(LEVEL_MAX)).unwrap();
    assert!(group.state.has_copy_space());
    assert_eq!(group.fill("user:"), 0);
    let created: Vec<usize> = small.iter().map(|prefix| group.fill(prefix)).collect();
    assert_eq!(created, [&[10_000; 20][..], &[0]].concat());

    let [resources, ..] = group.state.capacities(0);
    let instances = used(&group.state, &Table::Instances).unwrap();
    assert_eq!((instances, resources.max - instances), (1_700_000, 500_000));
}

#[test]
fn the_resource_with_the_most_lanes_is_found_until_they_end() {
    let mut group = Group::new();
    for (name, lanes) in [("a", 2_100), ("b", 2_500), ("c", 7)] {
        let put = group.put(name, &spec(slots(10_000, Cost::One), &[]));
        group.apply_one(put).unwrap();
        for nth in 0..lanes {
            let lane = LaneName::new(&format!("lane{nth}")).ok();
            let acquire = Acquire { lane, ..group.acquire(name, 1) };
            group.apply_one(Command::Acquire(acquire)).unwrap();
        }
    }
    let loaded = State::from_records(group.state.to_records()).unwrap();
    assert_eq!(loaded.capacities(0), group.state.capacities(0));
    let tables =
        [Table::LanesOf(Some(resource("b"))), Table::Lanes, Table::Leases, Table::Resources];
    assert_eq!(tables.map(|table| used(&loaded, &table)), [2_500, 4_607, 4_607, 3].map(Some));

    for _ in 0..50 {
        group.now = group.now.after_ms(3_600_000);
        group.apply(vec![Command::Tick]);
    }
    assert_eq!(used(&group.state, &Table::LanesOf(None)), Some(0));
}
