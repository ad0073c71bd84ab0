//! Random requests, while messages are delayed, lost or duplicated. Each decision and the final
//! usage are checked against a ledger of all charges, which is independent of the regions' reports.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    BudgetFault, BudgetView, CalendarPeriod, Call, Command, LeaseId, Refusal, SyncBudgets,
};

use super::{CAP, REGIONS, World, tenant};

const SEEDS: u64 = 120;
const STEPS: usize = 700;
/// `a`, `b` and `c` use only region 0, 1 and 2 respectively. The other two tenants use all regions.
const TENANTS: [&str; 5] = ["a", "b", "c", "roaming", "roving"];

/// A tenant's spend in one period. Each region has a pair of its current and its peak spend.
type Spend = [(u64, u64); REGIONS];

struct Held {
    region: usize,
    lane: &'static str,
    id: LeaseId,
    load: u64,
    period: i64,
}

/// A command in transit. The `usize` is its region, and the string is its tenant.
enum Message {
    Call(usize, &'static str, Call),
    Sync(usize, SyncBudgets),
    Report(Command),
}

struct Run {
    world: World,
    rng: StdRng,
    in_flight: Vec<Message>,
    held: Vec<Held>,
    ledger: BTreeMap<(&'static str, i64), Spend>,
    /// The latest period that each region has seen in a view of each tenant's budget.
    periods: BTreeMap<(usize, String), i64>,
    /// For each region, the node (0 or 1) that is partitioned from the global group. 2 means both
    /// nodes, and 3 means neither.
    partitioned: [usize; REGIONS],
    /// How often each notable case occurred, so that the test can check its own coverage.
    cases_seen: BTreeMap<&'static str, u32>,
}

impl Run {
    /// Takes one random action, and then delivers some messages in random order.
    fn step(&mut self) {
        let at @ (region, node) = (self.rng.random_range(0..REGIONS), self.rng.random_range(0..2));
        let is_connected = ![node, 2].contains(&self.partitioned[region]);
        match self.rng.random_range(0..100) {
            0..20 => {
                let lane = TENANTS[[region, region, 3, 4][self.rng.random_range(0..4)]];
                let call = self.world.build_call(at, lane, self.rng.random_range(1..25));
                self.in_flight.push(Message::Call(region, lane, call));
            }
            20..30 if !self.held.is_empty() => self.release(),
            30..42 => self.in_flight.push(Message::Sync(region, self.world.build_sync(at))),
            42..52 if is_connected => {
                let report = self.world.report(region).map(Command::ChargeBudgets);
                self.in_flight.extend(report.map(Message::Report));
            }
            52..72 if is_connected => self.world.catch_up(at, self.rng.random_range(1..12)),
            72..75 => self.world.advance_ms(self.rng.random_range(0..8_000)),
            75 => self.partitioned[region] = self.rng.random_range(0..6).min(3),
            76 => self.world.restart(region),
            // Release every lease, and wait until idle copies can be evicted.
            77 if self.rng.random_ratio(1, 2) => {
                (0..self.held.len()).for_each(|_| self.release());
                self.world.advance_ms(61_000);
            }
            _ => {}
        }
        while !self.in_flight.is_empty() && self.rng.random_ratio(2, 5) {
            let nth = self.rng.random_range(0..self.in_flight.len());
            let message = self.in_flight.swap_remove(nth);
            self.deliver(message);
        }
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Call(region, lane, call) => self.acquire(region, lane, call),
            Message::Sync(region, sync) => {
                let copies = self.world.regions[region].group.state.copies().len();
                self.record_periods(region, &sync.views);
                self.world.apply_in_region(region, Command::SyncBudgets(sync)).unwrap();
                if self.world.regions[region].group.state.copies().len() < copies {
                    self.count_case("eviction");
                }
            }
            // One report in five is lost.
            Message::Report(_) if self.rng.random_ratio(1, 5) => {}
            Message::Report(report) => drop(self.world.commit(report).unwrap()),
        }
    }

    fn count_case(&mut self, case: &'static str) {
        *self.cases_seen.entry(case).or_default() += 1;
    }

    /// Records the periods in views that a region is about to load.
    fn record_periods(&mut self, region: usize, views: &[BudgetView]) {
        for view in views {
            let is_new = self.world.regions[region].group.state.copy_of(&view.name).is_none();
            let view_period = view.limits[0].period.unwrap();
            let period = self.periods.entry((region, view.name.to_string())).or_insert(view_period);
            *period = if is_new { view_period } else { view_period.max(*period) };
            if view.limits[0].is_predicted {
                self.count_case("predicted period");
            }
        }
    }

    fn period_of(&self, region: usize, lane: &str) -> i64 {
        self.periods[&(region, tenant(lane).to_string())]
    }

    /// Submits a request, and checks the decision against the ledger. A grant must fit the region's
    /// own spend. A rejection must be explained by that spend plus the other regions' peak spend.
    fn acquire(&mut self, region: usize, lane: &'static str, call: Call) {
        let load = call.acquire.load.total();
        self.record_periods(region, &call.views);
        let result = self.world.submit(region, call);
        let period = self.period_of(region, lane);
        let spend = *self.ledger.entry((lane, period)).or_default();
        let (own_spend, _) = spend[region];
        let others_peak: u64 = (0..REGIONS).filter(|it| *it != region).map(|it| spend[it].1).sum();
        match result {
            Ok(id) => {
                assert!(
                    own_spend + load <= CAP,
                    "{lane} got {load} on top of {own_spend} in one region"
                );
                self.add_to_ledger(region, lane, period, load.try_into().unwrap());
                self.held.push(Held { region, lane, id, load, period });
            }
            Err(Refusal::Budget(refusal)) if refusal.fault == BudgetFault::NotFound => {
                assert!(self.world.regions[region].group.state.copy_of(&tenant(lane)).is_none());
                // The copy was evicted, and the replica lags too far behind to create it again.
                self.count_case("replica below the floor");
            }
            Err(refusal) => {
                assert!(own_spend + others_peak + load > CAP, "{lane} at {spend:?}: {refusal}");
                self.count_case(if others_peak == 0 {
                    "exact rejection"
                } else {
                    "shared rejection"
                });
            }
        }
    }

    fn release(&mut self) {
        let nth = self.rng.random_range(0..self.held.len());
        let Held { region, lane, id, load, period } = self.held.swap_remove(nth);
        let used = self.rng.random_range(0..2 * load);
        self.world.release(region, id, used);
        // Excess usage counts in the period in which it is reported. A refund counts only if the
        // period of its charge is still current.
        let current = self.period_of(region, lane);
        if used > load || current == period {
            let [used, load] = [used, load].map(|units| i64::try_from(units).unwrap());
            self.add_to_ledger(region, lane, current, used - load);
        }
    }

    fn add_to_ledger(&mut self, region: usize, lane: &'static str, period: i64, units: i64) {
        let (current, peak) = &mut self.ledger.entry((lane, period)).or_default()[region];
        *current = current.checked_add_signed(units).unwrap();
        *peak = (*peak).max(*current);
    }

    /// Reconnects all regions. Asserts that the global usage and every region's copy then equal the
    /// sum of the charges.
    fn finish(&mut self) {
        for region in (0..4 * REGIONS).map(|nth| nth % REGIONS) {
            self.world.catch_up_all();
            self.deliver(Message::Sync(region, self.world.build_sync((region, 0))));
            if let Some(report) = self.world.report(region) {
                self.world.commit(Command::ChargeBudgets(report)).unwrap();
            }
        }
        std::mem::take(&mut self.in_flight).into_iter().for_each(|message| self.deliver(message));
        self.world.exchange_reports();
        for lane in TENANTS {
            let spend =
                self.ledger.get(&(lane, self.world.period_number())).copied().unwrap_or_default();
            let billed: u64 = spend.iter().map(|(current, _)| current).sum();
            assert_eq!(self.world.used(lane), billed, "the usage of {lane}");
            for region in 0..REGIONS {
                // This request never fits, but its view brings the region's copy up to date.
                assert!(self.world.acquire((region, 1), lane, CAP + 1).is_err());
                let copy = self.world.regions[region].group.state.copy_of(&tenant(lane));
                assert_eq!(copy.unwrap().1.limits[0].used, billed, "{lane} in region {region}");
            }
        }
    }
}

#[test]
fn every_charge_counts_once_and_no_region_alone_grants_more_than_the_cap() {
    let mut cases_seen = BTreeMap::new();
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let period = if seed % 2 == 0 { CalendarPeriod::Minute } else { CalendarPeriod::Hour };
        let mut run = Run {
            world: World::new(period),
            rng: StdRng::seed_from_u64(seed),
            in_flight: Vec::new(),
            held: Vec::new(),
            ledger: BTreeMap::new(),
            periods: BTreeMap::new(),
            partitioned: [3; REGIONS],
            cases_seen,
        };
        (0..STEPS).for_each(|_| run.step());
        run.finish();
        cases_seen = run.cases_seen;
    }
    // Check the coverage: each of the five cases passed to `count_case` must occur often enough.
    assert!(
        cases_seen.len() == 5 && cases_seen.values().all(|count| *count >= 10),
        "{cases_seen:?}"
    );
}
