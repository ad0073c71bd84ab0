//! Changes to a global budget that has regional copies, and the bounds on those copies.
//!
//! Each tenant's budget starts with a quota of `CAP`, which is 100. A region's charges reach the
//! global group and the other regions only in `exchange_reports`.

use std::ops::Bound;

use ratequeue_limiter::{
    Acquire, BudgetFault, CalendarPeriod, Call, Command, Cost, DeleteResource, LEVEL_COPIES,
    LeaseState, Pause, Refusal, ResourceSpec, Resume, SetUsage, SyncBudgets, WaitMs, caps,
};

use super::{CAP, Region, World, budget_spec, tenant};
use crate::sharing::{resource, slots, spec, units};

/// The first node of region 0, as a pair of a region and a node. `US` is the same for region 1.
const EU: (usize, usize) = (0, 0);
const US: (usize, usize) = (1, 0);

fn monthly_world() -> World {
    World::new(CalendarPeriod::Month)
}

impl World {
    /// Commits a command in the global group, and applies it on every replica.
    fn commit_and_replicate(&mut self, command: Command) {
        self.commit(command).unwrap();
        self.catch_up_all();
    }

    /// Puts a budget or a template of budgets, and replicates the change.
    fn redefine(&mut self, name: &str, spec: &ResourceSpec) {
        let put = self.global.put(name, spec);
        self.commit_and_replicate(put);
    }

    /// Asserts that the budget of `acme` rejects an acquire of `load`, and returns the reason.
    pub(super) fn expect_rejection(&mut self, at: (usize, usize), load: u64) -> BudgetFault {
        let Err(Refusal::Budget(refusal)) = self.acquire(at, "acme", load) else {
            panic!("no budget rejected a load of {load}")
        };
        assert_eq!(refusal.budget, "tenant:acme");
        refusal.fault
    }

    /// Asserts that exactly `units` remain in the budget of `acme`, and acquires them.
    pub(super) fn take_exactly(&mut self, at: (usize, usize), units: u64) {
        assert!(matches!(
            self.expect_rejection(at, units + 1),
            BudgetFault::LimitExceeded(_) | BudgetFault::LoadExceedsCapacity { .. }
        ));
        self.acquire(at, "acme", units).unwrap();
    }
}

#[test]
fn any_region_can_spend_what_the_others_have_left() {
    let mut world = monthly_world();
    world.acquire(EU, "acme", 70).unwrap();
    world.exchange_reports();
    world.take_exactly(US, 30);
    world.exchange_reports();
    let BudgetFault::LimitExceeded(blocked) = world.expect_rejection(EU, 1) else { panic!() };
    assert_eq!(blocked.retry_after_ms, CalendarPeriod::Month.length_ms());

    // The region does not list or count its copy as a resource.
    let state = &world.regions[0].group.state;
    let listed = state.resources(Bound::Unbounded, 9).into_iter().map(|view| view.name);
    assert_eq!((Vec::from_iter(listed), state.resources_len()), (vec![resource("api")], 1));
    assert!(!state.has_resource(&tenant("acme")));
}

#[test]
fn an_overspent_budget_still_rejects_after_partial_refunds() {
    let mut world = monthly_world();
    // Each region grants the whole cap before it hears of the others. The first lease then uses
    // five times its load, so the total is 5 + 1 + 1 caps.
    let leases = [0, 1, 2].map(|region| world.acquire((region, 0), "acme", CAP).unwrap());
    world.release(0, leases[0], 5 * CAP);
    world.exchange_reports();
    assert_eq!(world.used("acme"), 7 * CAP);
    (1..3).for_each(|region| world.release(region, leases[region], 0));
    world.exchange_reports();
    assert_eq!(world.used("acme"), 5 * CAP);
    assert!(matches!(world.expect_rejection(US, 1), BudgetFault::LimitExceeded(_)));
}

#[test]
fn a_new_cap_an_override_and_a_pause_reach_the_copies() {
    let mut world = monthly_world();
    world.take_exactly(EU, CAP);
    world.redefine("tenant:*", &budget_spec(CAP + 5, CalendarPeriod::Month));
    world.take_exactly(EU, 5);
    world.exchange_reports();
    world.redefine("tenant:acme", &budget_spec(CAP + 12, CalendarPeriod::Month));
    world.take_exactly(US, 7);
    world.redefine("tenant:acme", &budget_spec(9 * CAP, CalendarPeriod::Month));

    // A pause of 4 s ends automatically. A pause without a duration lasts until the resume.
    for for_ms in [Some(4_000), None] {
        let (request, resource) = (world.global.next_request_id(), tenant("acme"));
        world.commit_and_replicate(Command::Pause(Pause {
            for_ms,
            ..Pause::new(request, resource)
        }));
        let retry_after_ms = for_ms.unwrap_or(caps::RETRY_AFTER_PAUSED_MS);
        assert_eq!(world.expect_rejection(EU, 1), BudgetFault::Paused { retry_after_ms });
        world.advance_ms(4_000);
        assert_eq!(world.acquire(EU, "acme", 1).is_ok(), for_ms.is_some());
    }
    let request = world.global.next_request_id();
    world.commit_and_replicate(Command::Resume(Resume { request, resource: tenant("acme") }));
    world.acquire(EU, "acme", 1).unwrap();
}

#[test]
fn unreported_amounts_apply_on_top_of_a_usage_that_was_set() {
    let mut world = monthly_world();
    let lease = world.acquire(EU, "acme", 60).unwrap();
    world.exchange_reports();
    world.acquire(EU, "acme", 10).unwrap();
    let (request, used) = (world.global.next_request_id(), [(units(), 20)].into());
    world.commit_and_replicate(Command::SetUsage(SetUsage {
        request,
        resource: tenant("acme"),
        lane: None,
        used,
    }));
    world.exchange_reports();
    // The 20 that were set, plus the 10 that had not been reported.
    assert_eq!(world.used("acme"), 30);
    // A refund of 60 cannot take the usage below 0.
    world.release(0, lease, 0);
    world.exchange_reports();
    assert_eq!(world.used("acme"), 0);
    world.take_exactly(EU, CAP);
}

#[test]
fn disabling_copies_hides_a_budget_from_regions_but_keeps_their_charges() {
    let mut world = monthly_world();
    world.acquire(EU, "acme", 40).unwrap();
    let copied_budget = budget_spec(CAP, CalendarPeriod::Month);
    world.redefine("tenant:*", &ResourceSpec { regional_copies: false, ..copied_budget.clone() });
    assert_eq!(
        [EU, US].map(|at| world.expect_rejection(at, 1)),
        [BudgetFault::NotFound, BudgetFault::NotFound]
    );
    world.exchange_reports();
    assert_eq!(world.used("acme"), 40);
    world.redefine("tenant:*", &copied_budget);
    world.take_exactly(EU, 60);

    // After the template is deleted, the unreported 60 must not create the budget again.
    let (request, resource) = (world.global.next_request_id(), resource("tenant:").of_template());
    world.commit_and_replicate(Command::DeleteResource(DeleteResource {
        force: true,
        ..DeleteResource::new(request, resource)
    }));
    assert_eq!(world.expect_rejection(EU, 1), BudgetFault::NotFound);
    world.exchange_reports();
    assert_eq!(world.global.state.resources_len(), 0);
}

#[test]
fn unreported_charges_are_dropped_when_the_limits_period_changes() {
    let mut world = monthly_world();
    world.acquire(EU, "acme", 30).unwrap();
    world.exchange_reports();
    world.acquire(EU, "acme", 20).unwrap();
    // The reported 30 carry over from the month to the day. The unreported 20 do not.
    world.redefine("tenant:*", &budget_spec(CAP, CalendarPeriod::Day));
    world.exchange_reports();
    assert_eq!(world.used("acme"), 30);
    world.take_exactly(EU, 70);
    world.exchange_reports();
    assert_eq!(world.used("acme"), CAP);
}

#[test]
fn a_partitioned_region_starts_the_next_period_and_reports_its_spend_later() {
    let mut world = World::new(CalendarPeriod::Minute);
    world.take_exactly(EU, CAP);
    // The replicas do not catch up, so the region never sees the next minute begin. It resets its
    // copy once that minute is overdue by `PERIOD_OVERDUE_MS`.
    world.advance_ms(60_000 + caps::PERIOD_OVERDUE_MS - 1);
    assert!(matches!(world.expect_rejection(EU, 1), BudgetFault::LimitExceeded(_)));
    world.advance_ms(1);
    world.take_exactly(EU, CAP);
    world.exchange_reports();
    assert_eq!(world.used("acme"), CAP);
}

#[test]
fn a_corrected_clock_resets_no_copy() {
    let mut world = monthly_world();
    // The global leader's clock jumps about three years ahead, and is later set back.
    world.begin_period(99_000_000);
    world.catch_up_all();
    world.acquire(EU, "acme", 40).unwrap();
    world.begin_period(0);
    world.catch_up_all();
    world.take_exactly(EU, 60);
    world.exchange_reports();
    assert_eq!(world.used("acme"), CAP);
}

#[test]
fn a_new_region_with_the_name_of_a_removed_one_is_not_ignored() {
    let mut world = monthly_world();
    for _ in 0..3 {
        world.acquire(EU, "acme", 10).unwrap();
        world.exchange_reports();
    }
    // The new region numbers its reports from the start again. The global group must not take them
    // for duplicates of the three that it has applied.
    world.regions[0] = Region::new(0, ratequeue_limiter::LEVEL_MAX);
    world.catch_up_all();
    world.take_exactly(EU, 70);
    world.exchange_reports();
    assert_eq!(world.used("acme"), CAP);
}

#[test]
fn idle_copies_are_evicted_in_bounded_steps_unless_a_lease_can_correct_them() {
    let (mut world, tenants) = (monthly_world(), 3 * caps::SYNC_BUDGETS_MAX);
    let held = world.acquire(EU, "acme", 50).unwrap();
    // These requests exceed the cap and are rejected. They create copies that no lease is charged
    // to.
    let calls =
        (0..tenants).map(|nth| Command::Call(world.build_call(EU, &format!("t{nth}"), CAP + 1)));
    let calls = calls.collect();
    world.regions[0].group.apply(calls);
    // With `acme`, there is one copy more than three reports can hold.
    assert!(world.exchange_reports() > 3);
    assert_eq!(world.global.state.resources_len(), tenants + 1);

    world.advance_ms(caps::COPY_KEPT_US / 1000);
    assert_eq!(world.exchange_reports(), 0, "an idle region sent a report");
    // Each confirmed report examines `2 * SYNC_BUDGETS_MAX` expired copies. The first pass spends
    // one of those steps on `acme`, which its held lease keeps. That leaves `SYNC_BUDGETS_MAX + 1`
    // idle copies, `acme` and `active`. After the second pass, only the last two remain.
    for remaining in [caps::SYNC_BUDGETS_MAX + 3, 2] {
        world.acquire(EU, "active", 1).unwrap();
        world.exchange_reports();
        assert_eq!(world.regions[0].group.state.copies().len(), remaining);
    }
    world.release(0, held, 20);
    world.exchange_reports();
    assert_eq!(world.used("acme"), 20);
}

#[test]
fn a_waiter_is_checked_against_the_view_that_its_leader_has_loaded() {
    let mut world = monthly_world();
    // Reduce `api` to one slot, so that the requests of `acme` and `globex` have to wait.
    let budgets =
        world.regions[0].group.state.resource(&resource("api")).unwrap().spec.budgets.clone();
    let put = world.regions[0]
        .group
        .put("api", &ResourceSpec { budgets, ..spec(slots(1, Cost::One), &[]) });
    world.apply_in_region(0, put).unwrap();
    let first = world.acquire(EU, "other", 1).unwrap();
    let waiters = ["acme", "globex"].map(|lane| {
        let call = world.build_call(EU, lane, 60);
        let acquire = Acquire { wait_ms: WaitMs::new(9_000).unwrap(), ..call.acquire.clone() };
        world.submit(0, Call { acquire, ..call }).unwrap()
    });
    world.exchange_reports();
    // Another region spends 50, so the waiting load of 60 no longer fits the budget of `acme`.
    world.acquire(US, "acme", 50).unwrap();
    world.exchange_reports();

    // As the region's leader does, list the waiters' budgets page by page, and load their views.
    let state = &world.regions[0].group.state;
    let (names, rest) = state.waiter_budgets(state.queues_with_budgets().remove(0), 1);
    let (more, end) = state.waiter_budgets(rest.unwrap(), 1);
    assert_eq!(
        (&names[..], &more[..], end.is_none()),
        (&[tenant("acme")][..], &[tenant("globex")][..], true)
    );
    let views = world.views(EU, [names, more].concat(), false);
    world.apply_in_region(0, Command::SyncBudgets(SyncBudgets { receipt: None, views })).unwrap();
    world.release(0, first, 1);
    let state = &world.regions[0].group.state;
    let states = waiters.map(|lease| state.lease(lease, world.now).unwrap().state());
    assert_eq!(states, [LeaseState::Rejected, LeaseState::Held]);
}

#[test]
fn only_a_call_with_views_needs_the_level_of_copies() {
    let mut world = monthly_world();
    let call = world.build_call(EU, "acme", 1);
    let plain = Call::new(Acquire { lane: None, ..call.acquire.clone() }, 300);
    // A call without views is stored as just its acquire and its id (300), and needs only level 2.
    let stored = postcard::to_stdvec(&(&plain.acquire, 300_u64)).unwrap();
    assert_eq!(postcard::to_stdvec(&plain).unwrap(), stored);
    assert_eq!([plain, call].map(|call| Command::Call(call).level()), [2, LEVEL_COPIES]);
}

#[test]
fn the_excess_of_a_lease_that_spans_a_reset_counts_in_the_new_period() {
    let mut world = World::new(CalendarPeriod::Minute);
    let lease = world.acquire(EU, "acme", 10).unwrap();
    world.exchange_reports();
    let ended = |world: &World| world.regions[0].group.state.ended_copies(world.now);
    assert_eq!(ended(&world), []);

    // The minute ends. A release carries no view, so the leader must load one for each copy whose
    // period has ended.
    world.advance_ms(68_000);
    world.catch_up_all();
    let views = world.views(EU, ended(&world), false);
    world.apply_in_region(0, Command::SyncBudgets(SyncBudgets { receipt: None, views })).unwrap();
    assert_eq!(ended(&world), []);
    world.release(0, lease, 90);
    world.exchange_reports();
    // The new minute counts the usage of 90, less the 10 that were charged to the old one.
    assert_eq!(world.used("acme"), 80);
}

#[test]
fn a_renamed_limit_keeps_its_usage_in_every_region() {
    let mut world = monthly_world();
    world.acquire(EU, "acme", 30).unwrap();
    world.exchange_reports();
    // One region reports under the old name. The other learns the new one before it reports.
    world.acquire(EU, "acme", 20).unwrap();
    world.acquire(US, "acme", 10).unwrap();
    let mut renamed = budget_spec(CAP, CalendarPeriod::Month);
    let limit = renamed.limits.remove(&units()).unwrap();
    renamed.limits.insert(ratequeue_limiter::LimitName::new("monthly").unwrap(), limit);
    world.redefine("tenant:*", &renamed);
    world.acquire(US, "acme", 5).unwrap();

    world.exchange_reports();
    world.take_exactly(EU, CAP - 65);
}
