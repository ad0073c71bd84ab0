//! Effects of applying a log entry that the golden tests cannot show: the clock interval, and the
//! reports of invariant violations in a corrupt state.

use std::collections::BTreeMap;

use crate::model::command::{Acquire, Command, PutResource, Release};
use crate::model::lease_id::LeaseId;
use crate::model::level::LEVEL_MAX;
use crate::model::name::{LimitName, RequestId, ResourceName};
use crate::model::numbers::WaitMs;
use crate::model::outcome::{Outcome, Refusal, Reply};
use crate::model::spec::{Kind, LeaseSpec, LimitDraft, QueueSpec, ResourceSpec};
use crate::model::time::LogTime;
use crate::state::State;

/// The violation that the state from [`corrupt_state`] reports when it reaches its waiter.
const MISSING: &str = "an indexed lease is missing";

/// Applies one command at this second of log time, which also serves as the log index.
fn apply(state: &mut State, second: u64, command: Command) -> Outcome {
    state.apply(second, LogTime(second * 1_000_000), vec![command]).outcomes.remove(0)
}

fn acquire(key: &str) -> Command {
    Command::Acquire(Acquire {
        wait_ms: WaitMs::new(60_000).unwrap(),
        ..Acquire::new(RequestId::new(key).unwrap(), ResourceName::new("api").unwrap())
    })
}

/// Returns a put of the resource `api` with this single limit.
fn put(limit: LimitDraft) -> Command {
    let limits = BTreeMap::from([(LimitName::new("limit").unwrap(), limit)]);
    Command::PutResource(PutResource::new(
        RequestId::new("put").unwrap(),
        ResourceName::new("api").unwrap(),
        ResourceSpec::new(limits, QueueSpec::default(), LeaseSpec::default()).unwrap(),
    ))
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

/// The clock interval is the longest gap that the leader should leave between log entries. A
/// restart resumes from the time of the last entry, so entries are needed while anything can
/// expire.
#[test]
fn a_clock_interval_is_set_while_a_window_has_usage() {
    // Usage in a short window needs an entry every 5 s, and in a long window every 60 s. At
    // `quiet_s`, the usage has left the window, or will leave it within one interval.
    for (window_s, quiet_s, interval_us) in [(60, 60, 5_000_000), (86_400, 90_000, 60_000_000)] {
        let mut state = State::at_level(LEVEL_MAX);
        let (kind, window_ms) = (Some(Kind::Rate), Some(window_s * 1000));
        let limit = LimitDraft { kind, window_ms, quota: Some(1), ..Default::default() };
        apply(&mut state, 1, put(limit)).unwrap();
        assert_eq!(state.clock_interval_us(), None);
        let Ok(Reply::Acquired(held)) = apply(&mut state, 2, acquire("held")) else {
            panic!("the acquire failed")
        };
        // A held lease needs the short interval, whatever the window.
        assert_eq!(state.clock_interval_us(), Some(5_000_000));
        apply(&mut state, 3, Command::Release(Release::new(held.id, None))).unwrap();

        for (second, expected) in [(window_s / 2, Some(interval_us)), (quiet_s, None)] {
            apply(&mut state, second, Command::Tick).unwrap();
            // A state that is loaded from its records must give the same interval.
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
fn a_violation_in_a_timer_is_reported() {
    let (mut state, _) = corrupt_state();
    // The waiter's timer is due after 15 s, but finds no overdue lease, because the record is gone.
    let applied = state.apply(4, LogTime(30_000_000), vec![Command::Tick]);
    assert_eq!(applied.outcomes, [Ok(Reply::Noted)]);
    assert!(
        applied.violations.iter().any(|violation| violation.contains("not overdue")),
        "{applied:?}"
    );
    assert_eq!(state.defects(), applied.violations.len() as u64);
}
