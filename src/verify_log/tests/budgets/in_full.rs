//! The rules of feature level 10 by which no usage goes uncounted.

use ratequeue_limiter::{DeleteResource, RecordKey};

use super::*;

#[test]
fn a_debit_of_spend_is_due_in_full() {
    let mut group = Group::with_budgets();
    // The lease then costs 2,500 + 100,000, of which 7,500 are charged. The cap on debt would drop all
    // but 25,000 of the rest.
    group.apply_tampered(group.release_first(10_000), |_, applied| {
        tenant_corrections(applied).debited[0].1 = 25_000
    });
    group.assert_breach("debited 25000 in cap of tenant:acme, but 95000 were due");
}

#[test]
fn a_period_counts_its_charges_again_after_a_wrong_clock() {
    let mut group = Group::with_budgets();
    let acquire = group.acquire_tokens("acme", 0, 100);
    for commands in [vec![begin_day(40)], vec![acquire], vec![begin_day(1)]] {
        group.apply(0, commands);
    }
    // Acme has spent 15,000 before the jump, and 1,000 during it.
    let acquire = group.acquire_tokens("other", 0, 401);
    assert_eq!(group.breach_messages(), [""; 0]);
    group.apply_tampered(acquire, |_, applied| {
        tenant_event(applied).resource = resource("tenant:acme")
    });
    group.assert_breach("20010 of 20000 units after the grant of 4010");
}

#[test]
fn the_held_leases_of_a_deleted_resource_are_due_in_its_rows() {
    for is_lost in [false, true] {
        let mut group = Group::with_budgets();
        let delete =
            Command::DeleteResource(DeleteResource::new(group.next_request_id(), resource("gpt")));
        let is_row = |key: &RecordKey| matches!(key, RecordKey::Usage(_));
        let applied = group.state.apply(group.index + 1, LogTime(0), vec![delete.clone()]);
        let records = group.state.to_records().filter(|(key, _)| !(is_lost && is_row(key)));
        (group.state, group.index) = (State::from_records(records).unwrap(), group.index + 1);
        group.observe(vec![delete], applied);
        if is_lost {
            group.assert_breach("the daily usage of the lane acme has leases 0 instead of 2");
            group.assert_breach("the monthly usage of the lane acme has leases 0 instead of 2");
        } else {
            assert_eq!(group.breach_messages(), [""; 0]);
        }
    }
}

#[test]
fn a_grant_of_an_uncounted_load_is_a_breach() {
    let mut group = Group::new();
    let limits = |dimension| capped_resource(daily(10), Cost::Dimension(name(dimension)));
    let puts = vec![group.define("gpt", limits("input")), group.define("art", limits("images"))];
    group.apply(1, puts);
    let acquire = group.acquire_tokens("acme", 1, 1);
    group.apply(1, vec![acquire]);
    assert_eq!(group.breach_messages(), [""; 0]);

    let acquire = group.acquire_tokens("acme", 1, 1);
    group.apply_tampered(acquire, |_, applied| applied.events[0].resource = resource("art"));
    group.assert_breach("granted a load that no limit counts");
}
