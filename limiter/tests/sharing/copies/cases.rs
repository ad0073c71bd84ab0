//! Changes to a global budget that has regional copies, and the bounds on those copies.

use std::ops::Bound;

use ratequeue_limiter::{
    Acquire, BudgetFault, CalendarPeriod, Call, Command, Condition, Cost, DeleteResource,
    LEVEL_COPIES, LeaseState, Pause, Refusal, ResourceSpec, Resume, SetUsage, SyncBudgets, WaitMs,
    caps,
};

use super::{CAP, Region, World, budget, tenant};
use crate::sharing::{resource, slots, spec, units};

const EU: (usize, usize) = (0, 0);
const US: (usize, usize) = (1, 0);

fn monthly() -> World {
    World::new(CalendarPeriod::Month)
}

impl World {
    /// Commits a command in the global group, and applies it on every replica.
    fn change(&mut self, command: Command) {
        self.commit(command).unwrap();
        self.catch_up_all();
    }

    fn redefine(&mut self, name: &str, spec: &ResourceSpec) {
        let put = self.global.put(name, spec);
        self.change(put);
    }

    /// Asserts that the budget of `acme` rejects an acquire of `load`, and returns the reason.
    fn fault(&mut self, at: (usize, usize), load: u64) -> BudgetFault {
        let Err(Refusal::Budget(refusal)) = self.acquire(at, "acme", load) else {
            panic!("no budget rejected a load of {load}")
        };
        assert_eq!(refusal.budget, "tenant:acme");
        refusal.fault
    }

    /// Asserts that exactly `units` remain in the budget of `acme`, and acquires them.
    fn take_exactly(&mut self, at: (usize, usize), units: u64) {
        assert!(matches!(
            self.fault(at, units + 1),
            BudgetFault::LimitExceeded(_) | BudgetFault::LoadExceedsCapacity { .. }
        ));
        self.acquire(at, "acme", units).unwrap();
    }
}

#[test]
fn any_region_can_spend_what_the_others_have_left() {
    let mut world = monthly();
    world.acquire(EU, "acme", 70).unwrap();
    world.settle();
    world.take_exactly(US, 30);
    world.settle();
    let BudgetFault::LimitExceeded(blocked) = world.fault(EU, 1) else { panic!() };
    assert_eq!(blocked.retry_after_ms, CalendarPeriod::Month.length_ms());

    let state = &world.regions[0].group.state;
    let listed = state.resources(Bound::Unbounded, 9).into_iter().map(|view| view.name);
    assert_eq!((Vec::from_iter(listed), state.resources_len()), (vec![resource("api")], 1));
    assert!(!state.has_resource(&tenant("acme")));
}

#[test]
fn an_overspent_budget_stays_closed_after_refunds() {
    let mut world = monthly();
    let leases = [0, 1, 2].map(|region| world.acquire((region, 0), "acme", CAP).unwrap());
    world.release(0, leases[0], 5 * CAP);
    world.settle();
    assert_eq!(world.used("acme"), 7 * CAP);
    (1..3).for_each(|region| world.release(region, leases[region], 0));
    world.settle();
    assert_eq!(world.used("acme"), 5 * CAP);
    assert!(matches!(world.fault(US, 1), BudgetFault::LimitExceeded(_)));
}

#[test]
fn a_new_cap_an_override_and_a_pause_reach_the_copies() {
    let mut world = monthly();
    world.take_exactly(EU, CAP);
    world.redefine("tenant:*", &budget(CAP + 5, CalendarPeriod::Month));
    world.take_exactly(EU, 5);
    world.settle();
    world.redefine("tenant:acme", &budget(CAP + 12, CalendarPeriod::Month));
    world.take_exactly(US, 7);
    world.redefine("tenant:acme", &budget(9 * CAP, CalendarPeriod::Month));

    for for_ms in [Some(4_000), None] {
        let (request, resource) = (world.global.request(), tenant("acme"));
        world.change(Command::Pause(Pause { request, resource, for_ms, reason: None }));
        let retry_after_ms = for_ms.unwrap_or(caps::RETRY_AFTER_PAUSED_MS);
        assert_eq!(world.fault(EU, 1), BudgetFault::Paused { retry_after_ms });
        world.pass(4_000);
        assert_eq!(world.acquire(EU, "acme", 1).is_ok(), for_ms.is_some());
    }
    let request = world.global.request();
    world.change(Command::Resume(Resume { request, resource: tenant("acme") }));
    world.acquire(EU, "acme", 1).unwrap();
}

#[test]
fn unreported_amounts_apply_on_top_of_a_usage_that_was_set() {
    let mut world = monthly();
    let lease = world.acquire(EU, "acme", 60).unwrap();
    world.settle();
    world.acquire(EU, "acme", 10).unwrap();
    let (request, used) = (world.global.request(), [(units(), 20)].into());
    world.change(Command::SetUsage(SetUsage {
        request,
        resource: tenant("acme"),
        lane: None,
        used,
    }));
    world.settle();
    assert_eq!(world.used("acme"), 30);
    world.release(0, lease, 0);
    world.settle();
    assert_eq!(world.used("acme"), 0);
    world.take_exactly(EU, CAP);
}

#[test]
fn a_budget_without_regional_copies_is_not_found_but_gets_the_pending_charges() {
    let mut world = monthly();
    world.acquire(EU, "acme", 40).unwrap();
    let own = budget(CAP, CalendarPeriod::Month);
    world.redefine("tenant:*", &ResourceSpec { regional_copies: false, ..own.clone() });
    assert_eq!(
        [EU, US].map(|at| world.fault(at, 1)),
        [BudgetFault::NotFound, BudgetFault::NotFound]
    );
    world.settle();
    assert_eq!(world.used("acme"), 40);
    world.redefine("tenant:*", &own);
    world.take_exactly(EU, 60);

    let (request, resource) = (world.global.request(), resource("tenant:").of_template());
    let (condition, force, scope) = (Condition::Any, true, None);
    world.change(Command::DeleteResource(DeleteResource {
        request,
        resource,
        condition,
        force,
        scope,
    }));
    assert_eq!(world.fault(EU, 1), BudgetFault::NotFound);
    world.settle();
    assert_eq!(world.global.state.resources_len(), 0);
}

#[test]
fn an_amount_is_dropped_if_its_limit_has_another_calendar() {
    let mut world = monthly();
    world.acquire(EU, "acme", 30).unwrap();
    world.settle();
    world.acquire(EU, "acme", 20).unwrap();
    world.redefine("tenant:*", &budget(CAP, CalendarPeriod::Day));
    world.settle();
    assert_eq!(world.used("acme"), 30);
    world.take_exactly(EU, 70);
    world.settle();
    assert_eq!(world.used("acme"), CAP);
}

#[test]
fn a_partitioned_region_ends_the_period_and_keeps_the_new_spend() {
    let mut world = World::new(CalendarPeriod::Minute);
    world.take_exactly(EU, CAP);
    world.pass(60_000 + caps::PERIOD_OVERDUE_MS - 1);
    assert!(matches!(world.fault(EU, 1), BudgetFault::LimitExceeded(_)));
    world.pass(1);
    world.take_exactly(EU, CAP);
    world.settle();
    assert_eq!(world.used("acme"), CAP);
}

#[test]
fn a_corrected_clock_resets_no_copy() {
    let mut world = monthly();
    world.begin_period(99_000_000);
    world.catch_up_all();
    world.acquire(EU, "acme", 40).unwrap();
    world.begin_period(0);
    world.catch_up_all();
    world.take_exactly(EU, 60);
    world.settle();
    assert_eq!(world.used("acme"), CAP);
}

#[test]
fn a_new_region_with_the_name_of_a_removed_one_is_not_ignored() {
    let mut world = monthly();
    for _ in 0..3 {
        world.acquire(EU, "acme", 10).unwrap();
        world.settle();
    }
    world.regions[0] = Region::new(0);
    world.catch_up_all();
    world.take_exactly(EU, 70);
    world.settle();
    assert_eq!(world.used("acme"), CAP);
}

#[test]
fn idle_copies_are_evicted_in_bounded_steps_unless_a_lease_can_correct_them() {
    let (mut world, tenants) = (monthly(), 3 * caps::SYNC_BUDGETS_MAX);
    let held = world.acquire(EU, "acme", 50).unwrap();
    // These requests exceed the cap and are rejected. They create copies that no lease is charged
    // to.
    let calls = (0..tenants).map(|nth| Command::Call(world.call(EU, &format!("t{nth}"), CAP + 1)));
    let calls = calls.collect();
    world.regions[0].group.apply(calls);
    assert!(world.settle() > 3);
    assert_eq!(world.global.state.resources_len(), tenants + 1);

    world.pass(caps::COPY_KEPT_US / 1000);
    assert_eq!(world.settle(), 0, "an idle region sent a report");
    for remaining in [caps::SYNC_BUDGETS_MAX + 3, 2] {
        world.acquire(EU, "active", 1).unwrap();
        world.settle();
        assert_eq!(world.regions[0].group.state.copies().len(), remaining);
    }
    world.release(0, held, 20);
    world.settle();
    assert_eq!(world.used("acme"), 20);
}

#[test]
fn a_waiter_is_checked_against_the_view_that_its_leader_has_loaded() {
    let mut world = monthly();
    let budgets =
        world.regions[0].group.state.resource(&resource("api")).unwrap().spec.budgets.clone();
    let put = world.regions[0]
        .group
        .put("api", &ResourceSpec { budgets, ..spec(slots(1, Cost::One), &[]) });
    world.decide(0, put).unwrap();
    let first = world.acquire(EU, "other", 1).unwrap();
    let waiters = ["acme", "globex"].map(|lane| {
        let call = world.call(EU, lane, 60);
        let acquire = Acquire { wait_ms: WaitMs::new(9_000).unwrap(), ..call.acquire.clone() };
        world.submit(0, Call { acquire, ..call }).unwrap()
    });
    world.settle();
    world.acquire(US, "acme", 50).unwrap();
    world.settle();

    let state = &world.regions[0].group.state;
    let (names, rest) = state.waiter_budgets(state.queues_with_budgets().remove(0), 1);
    let (more, end) = state.waiter_budgets(rest.unwrap(), 1);
    assert_eq!(
        (&names[..], &more[..], end.is_none()),
        (&[tenant("acme")][..], &[tenant("globex")][..], true)
    );
    let views = world.views(EU, [names, more].concat(), false);
    world.decide(0, Command::SyncBudgets(SyncBudgets { receipt: None, views })).unwrap();
    world.release(0, first, 1);
    let state = &world.regions[0].group.state;
    let states = waiters.map(|lease| state.lease(lease, world.now).unwrap().state());
    assert_eq!(states, [LeaseState::Rejected, LeaseState::Held]);
}

#[test]
fn only_a_call_with_views_needs_the_level_of_copies() {
    let mut world = monthly();
    let call = world.call(EU, "acme", 1);
    let plain = Call::new(Acquire { lane: None, ..call.acquire.clone() }, 300);
    let stored = postcard::to_stdvec(&(&plain.acquire, 300_u64)).unwrap();
    assert_eq!(postcard::to_stdvec(&plain).unwrap(), stored);
    assert_eq!([plain, call].map(|call| Command::Call(call).level()), [2, LEVEL_COPIES]);
}

#[test]
fn the_excess_of_a_lease_that_spans_a_reset_counts_in_the_new_period() {
    let mut world = World::new(CalendarPeriod::Minute);
    let lease = world.acquire(EU, "acme", 10).unwrap();
    world.settle();
    let ended = |world: &World| world.regions[0].group.state.ended_copies(world.now);
    assert_eq!(ended(&world), []);

    world.pass(68_000);
    world.catch_up_all();
    let views = world.views(EU, ended(&world), false);
    world.decide(0, Command::SyncBudgets(SyncBudgets { receipt: None, views })).unwrap();
    assert_eq!(ended(&world), []);
    world.release(0, lease, 90);
    world.settle();
    assert_eq!(world.used("acme"), 80);
}
