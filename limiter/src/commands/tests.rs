//! Results of applying an entry that no golden script shows.

use std::collections::BTreeMap;

use crate::model::command::{Acquire, Command, Condition, PutResource, Release};
use crate::model::lease_id::LeaseId;
use crate::model::level::LEVEL_MAX;
use crate::model::load::Load;
use crate::model::name::{LimitName, RequestId, ResourceName};
use crate::model::numbers::{Metadata, Priority, WaitMs};
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::model::spec::{Kind, LeaseSpec, LimitDraft, QueueSpec, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;

const MISSING: &str = "an indexed lease is missing";

fn apply(state: &mut State, second: u64, command: Command) -> Outcome {
    state.apply(second, LogTime(second * 1_000_000), vec![command]).outcomes.remove(0)
}

fn acquire(key: &str) -> Command {
    Command::Acquire(Acquire {
        request: RequestId::new(key).unwrap(),
        resource: ResourceName::new("api").unwrap(),
        load: Load::Scalar(1),
        priority: Priority::DEFAULT,
        wait_ms: WaitMs::new(60_000).unwrap(),
        ttl_ms: None,
        metadata: Metadata::default(),
        lane: None,
        alternatives: Vec::new(),
    })
}

fn put(limit: LimitDraft) -> Command {
    let limits = BTreeMap::from([(LimitName::new("limit").unwrap(), limit)]);
    Command::PutResource(PutResource {
        request: RequestId::new("put").unwrap(),
        resource: ResourceName::new("api").unwrap(),
        spec: ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap(),
        condition: Condition::Any,
        pattern: None,
    })
}

/// Builds a corrupt state: the only slot is held, and a waiter is still indexed although its record
/// was removed. Also returns the held lease.
fn corrupt_state() -> (State, LeaseId) {
    let mut state = State::at_level(2);
    let slots =
        LimitDraft { kind: Some(Kind::Concurrency), quota: Some(1), ..LimitDraft::default() };
    apply(&mut state, 1, put(slots)).unwrap();
    let Ok(Reply::Acquired(held)) = apply(&mut state, 2, acquire("held")) else {
        panic!("the first acquire failed")
    };

    let Ok(Reply::Acquired(waiting)) = apply(&mut state, 3, acquire("waits")) else {
        panic!("the second acquire failed")
    };

    assert!(state.records.leases.remove(waiting.id.number()).is_some());
    (state, held.id)
}

#[test]
fn requests_clock_entries_until_the_usage_has_left_its_window() {
    for (window_s, quiet_s, interval_us) in [(60, 60, 5_000_000), (86_400, 90_000, 60_000_000)] {
        let mut state = State::at_level(LEVEL_MAX);
        let (kind, window_ms) = (Some(Kind::Rate), Some(window_s * 1000));
        let limit = LimitDraft { kind, window_ms, quota: Some(1), ..Default::default() };
        apply(&mut state, 1, put(limit)).unwrap();
        assert_eq!(state.clock_interval_us(), None);
        let Ok(Reply::Acquired(held)) = apply(&mut state, 2, acquire("held")) else {
            panic!("the acquire failed")
        };
        assert_eq!(state.clock_interval_us(), Some(5_000_000));
        apply(&mut state, 3, Command::Release(Release::new(held.id, None))).unwrap();

        for (second, expected) in [(window_s / 2, Some(interval_us)), (quiet_s, None)] {
            apply(&mut state, second, Command::Tick).unwrap();
            let loaded = State::from_records(state.to_records()).unwrap();
            assert_eq!([state.clock_interval_us(), loaded.clock_interval_us()], [expected; 2]);
        }
    }
}

#[test]
fn a_violation_in_a_command_rejects_it_and_is_reported() {
    let (mut state, held) = corrupt_state();
    let applied =
        state.apply(4, LogTime(4_000_000), vec![Command::Release(Release::new(held, None))]);
    assert_eq!(applied.outcomes, [Err(Refusal::Internal(MISSING.to_owned()))]);
    assert_eq!(applied.violations, [MISSING]);
    assert_eq!(state.defects(), 1);
}

#[test]
fn a_violation_in_timed_work_is_reported() {
    let (mut state, _) = corrupt_state();
    // The waiter is overdue after 15 s.
    let applied = state.apply(4, LogTime(30_000_000), vec![Command::Tick]);
    assert_eq!(applied.outcomes, [Ok(Reply::Noted)]);
    assert!(
        applied.violations.iter().any(|violation| violation.contains("not overdue")),
        "{applied:?}"
    );
    assert_eq!(state.defects(), applied.violations.len() as u64);
}
