//! The audit of regional copies of a global budget. A region charges its own copy, and reports the
//! usage to the global group. The logs of both groups are verified.

use ratequeue_limiter::{Call, Placement, Receipt, SyncBudgets};

use super::*;

struct Pair {
    global: Group,
    region: Group,
}

impl Pair {
    fn new() -> Self {
        let (mut global, mut region) = (Group::new(), Group::new());
        let budget = capped(daily(CAP), Cost::Dimension(name("spend")));
        let put = global.define("tenant:*", ResourceSpec { regional_copies: true, ..budget });
        global.apply(0, vec![put, day(1)]);
        let limits = capped(daily(1 << 40), Cost::Load).limits;
        let put = region
            .define("gpt", ResourceSpec { limits, shadow_budgets: Vec::new(), ..model(2_500_000) });
        region.apply(0, vec![put, day(1)]);
        Self { global, region }
    }

    fn call(&mut self, output: u64) -> Command {
        let Command::Acquire(acquire) = self.region.ask("acme", 1_000, output) else { panic!() };
        let Group { state, index, .. } = &self.global;
        let view = state.budget_view(&resource("tenant:acme"), *index, state.now(), |_, _, _| None);
        Command::Call(Call { views: vec![view], ..Call::new(acquire, 1) })
    }

    fn report(&mut self) {
        let (number, index) = (self.global.state.last_report_of("eu"), self.global.index);
        let sync = SyncBudgets { receipt: Some(Receipt { number, index }), views: Vec::new() };
        self.region.apply(0, vec![Command::SyncBudgets(sync)]);
        let report = self.region.state.report(&Placement::new("eu").unwrap());
        self.global.apply(0, Vec::from_iter(report.map(Command::ChargeBudgets)));
    }
}

#[test]
fn budget_views_reports_and_new_periods_cause_no_breach_in_either_group() {
    for seed in 0..20 {
        let (mut pair, mut rng, mut days) = (Pair::new(), StdRng::seed_from_u64(seed), [1, 1]);
        for _ in 0..200 {
            match rng.random_range(0..20_usize) {
                0..8 => {
                    let calls =
                        (0..rng.random_range(1..3)).map(|_| pair.call(rng.random_range(0..400)));
                    let calls = calls.collect();
                    pair.region.apply(1_000, calls);
                }
                8..12 if !pair.region.leases.is_empty() => {
                    let release = pair.region.release_first(rng.random_range(0..600));
                    pair.region.leases.remove(0);
                    pair.region.apply(1_000, vec![release]);
                }
                12..16 => pair.report(),
                nth @ 16..18 => {
                    days[nth - 16] += 1;
                    let group = if nth == 16 { &mut pair.global } else { &mut pair.region };
                    group.apply(0, vec![day(days[nth - 16])]);
                }
                18 => pair.region.audit = Verifier::new("eu", &pair.region.state),
                _ => drop(pair.region.apply(40_000_000, vec![Command::Tick])),
            }
            assert_eq!(
                (pair.region.details(), pair.global.details()),
                (vec![], vec![]),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_charge_beyond_the_view_of_a_copy_is_a_breach() {
    let mut pair = Pair::new();
    let call = pair.call(500);
    pair.region.doctor(call, |_, applied| {
        for event in &mut applied.events {
            if let EventKind::Budget(BudgetEvent::Synced { used, .. }) = &mut event.kind {
                used[0].1 = CAP - 7_499;
            }
        }
    });
    let (count, breaches) = pair.region.audit.breaches();
    assert_eq!((count, breaches[0].resource.as_str()), (1, "tenant:acme"), "{breaches:?}");
}
