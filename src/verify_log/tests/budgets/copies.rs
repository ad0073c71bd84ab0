//! The audit of regional copies of a global budget. A region charges its own copy, and reports the
//! usage to the global group. The logs of both groups are verified.

use ratequeue_limiter::{Call, Placement, Receipt, SyncBudgets};

use super::*;

/// The global group, which owns the tenant budgets, and a regional group that charges copies of
/// them.
struct GlobalAndRegion {
    global: Group,
    region: Group,
}

impl GlobalAndRegion {
    fn new() -> Self {
        let (mut global, mut region) = (Group::new(), Group::new());
        let budget = capped_resource(daily(CAP), Cost::Dimension(name("spend")));
        let put = global.define("tenant:*", ResourceSpec { regional_copies: true, ..budget });
        global.apply(0, vec![put, begin_day(1)]);
        // The quota of `gpt` itself is so high that only the tenant's budget can reject an acquire.
        let limits = capped_resource(daily(1 << 40), Cost::Load).limits;
        let put = region.define(
            "gpt",
            ResourceSpec { limits, shadow_budgets: Vec::new(), ..model_resource(2_500_000) },
        );
        region.apply(0, vec![put, begin_day(1)]);
        Self { global, region }
    }

    /// Returns a regional acquire of 1,000 input tokens and `output` output tokens for the tenant
    /// `acme`. It carries the global group's current view of the budget, which updates the copy.
    fn acquire_with_view(&mut self, output: u64) -> Command {
        let Command::Acquire(acquire) = self.region.acquire_tokens("acme", 1_000, output) else {
            panic!()
        };
        let Group { state, index, .. } = &self.global;
        let view = state.budget_view(&resource("tenant:acme"), *index, state.now(), |_, _, _| None);
        Command::Call(Call { views: vec![view], ..Call::new(acquire, 1) })
    }

    /// Acknowledges the region's previous report, and applies its next usage report, if there is
    /// one, to the global group.
    fn report_usage(&mut self) {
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
        // `days` has the current day of the global group and of the region.
        let (mut groups, mut rng, mut days) =
            (GlobalAndRegion::new(), StdRng::seed_from_u64(seed), [1, 1]);
        for _ in 0..200 {
            match rng.random_range(0..20_usize) {
                // Acquire one or two leases in the region.
                0..8 => {
                    let acquires = (0..rng.random_range(1..3))
                        .map(|_| groups.acquire_with_view(rng.random_range(0..400)));
                    let acquires = acquires.collect();
                    groups.region.apply(1_000, acquires);
                }
                // Release the oldest lease.
                8..12 if !groups.region.leases.is_empty() => {
                    let release = groups.region.release_first(rng.random_range(0..600));
                    groups.region.leases.remove(0);
                    groups.region.apply(1_000, vec![release]);
                }
                12..16 => groups.report_usage(),
                // Start the next day in only one of the groups, so that their periods can differ.
                choice @ 16..18 => {
                    days[choice - 16] += 1;
                    let group = if choice == 16 { &mut groups.global } else { &mut groups.region };
                    group.apply(0, vec![begin_day(days[choice - 16])]);
                }
                // Restart the region's verifier, as if it had loaded a checkpoint.
                18 => groups.region.audit = Verifier::new("eu", &groups.region.state),
                // Let 40 s pass, so that leases expire.
                _ => drop(groups.region.apply(40_000_000, vec![Command::Tick])),
            }
            assert_eq!(
                (groups.region.breach_messages(), groups.global.breach_messages()),
                (vec![], vec![]),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_grant_that_exceeds_the_remaining_budget_of_a_regional_copy_is_a_breach() {
    let mut groups = GlobalAndRegion::new();
    let acquire = groups.acquire_with_view(500);
    groups.region.apply_tampered(acquire, |_, applied| {
        for event in &mut applied.events {
            if let EventKind::Budget(BudgetEvent::Synced { used, .. }) = &mut event.kind {
                // The acquire costs 7,500: 1,000 input tokens at 2.5 and 500 output tokens at 10.
                // Leave one unit less than that in the budget.
                used[0].1 = CAP - 7_499;
            }
        }
    });
    let (count, breaches) = groups.region.audit.breaches();
    assert_eq!((count, breaches[0].resource.as_str()), (1, "tenant:acme"), "{breaches:?}");
}
