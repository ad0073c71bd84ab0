//! No wake-up is lost, however apply, a waiting call and the ticker interleave. A sleeper is polled
//! once beside the others; when they are done, it has to be ready.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::pin::pin;

use futures::FutureExt;
use ratequeue_limiter::{
    Acquire, Command, Cost, LimitName, LimitSpec, PutResource, Reply, RequestId, ResourceName,
    ResourceSpec, Rule, TtlMs, WaitMs,
};

use super::checkpoint_trigger::CheckpointPolicy;
use super::clock::SystemClock;
use super::*;
use crate::sync::modelled::{in_every_order, spawn};

const PREEMPTIONS_MAX: usize = 4;
const AFTER_TTL: LogTime = LogTime(2_000_000);

fn apply(replica: &Replica, index: u64, stamp: LogTime, commands: Vec<Command>) -> Vec<Outcome> {
    replica.apply(LogId { term: 1, node: 1, index }, EntryBatch { stamp, commands })
}

/// One slot that is held for a second, and the lease that waits for it.
fn one_waits() -> (Arc<Replica>, LeaseId) {
    let resource = ResourceName::new("api").unwrap();
    let slot = LimitSpec::new(Rule::Concurrency { quota: 1 }, Cost::One);
    let put = Command::PutResource(PutResource::new(
        RequestId::new("put").unwrap(),
        resource.clone(),
        ResourceSpec {
            limits: BTreeMap::from([(LimitName::new("slots").unwrap(), slot)]),
            ..ResourceSpec::default()
        },
    ));
    let acquire = |key| {
        Command::Acquire(Acquire {
            wait_ms: WaitMs::new(5_000).unwrap(),
            ttl_ms: Some(TtlMs::new(1_000).unwrap()),
            ..Acquire::new(RequestId::new(key).unwrap(), resource.clone())
        })
    };

    let (checkpoints, _requests) = CheckpointTrigger::new(CheckpointPolicy::default());
    let clock = Arc::new(LogClock::new(Arc::new(SystemClock::default()), LogTime(0)));
    let replica = Replica::new("g".to_owned(), 1, Machine::default(), clock, checkpoints, 0, 1);
    let last = apply(&replica, 1, LogTime(0), vec![put, acquire("a"), acquire("b")]).pop();
    let Some(Ok(Reply::Acquired(lease))) = last else { unreachable!("{last:?}") };
    assert!(replica.is_waiting(lease.id));
    (Arc::new(replica), lease.id)
}

/// A call attaches while `end` ends its wait.
fn a_call_is_woken_by(end: fn(&Replica)) {
    in_every_order(PREEMPTIONS_MAX, move || {
        let (replica, lease) = one_waits();
        let (ending, leaving) = (Arc::clone(&replica), Arc::clone(&replica));
        let earlier_call = replica.attachments.add(lease);
        let others = [
            spawn(move || end(&ending)),
            spawn(move || leaving.attachments.remove(lease, &earlier_call)),
        ];

        let call = replica.attachments.add(lease);
        let sleeps = replica.is_waiting(lease) && !replica.attachments.is_stopping();
        others.into_iter().for_each(|other| other.join().unwrap());
        assert!(!sleeps || call.notified().now_or_never().is_some(), "the call sleeps for ever");
    });
}

#[test]
fn a_call_is_woken_by_its_grant() {
    a_call_is_woken_by(|replica| drop(apply(replica, 2, AFTER_TTL, vec![Command::Tick])));
}

#[test]
fn a_call_is_woken_by_a_snapshot() {
    a_call_is_woken_by(|replica| drop(replica.replace(Machine::default())));
}

#[test]
fn a_call_is_woken_by_the_stop() {
    a_call_is_woken_by(|replica| replica.attachments.stop());
}

#[test]
fn a_call_that_comes_wakes_the_keepalive() {
    in_every_order(PREEMPTIONS_MAX, || {
        let (replica, lease) = one_waits();
        let other = Arc::clone(&replica);
        let call = spawn(move || other.attachments.remove(lease, &other.attachments.add(lease)));

        let mut any = pin!(replica.attachments.any());
        let is_awake = any.as_mut().now_or_never().is_some();
        call.join().unwrap();
        assert!(is_awake || any.now_or_never().is_some(), "the keepalive sleeps for ever");
    });
}

#[test]
fn a_call_that_goes_is_in_the_keepalive_of_that_moment() {
    in_every_order(PREEMPTIONS_MAX, || {
        let (replica, lease) = one_waits();
        let (other, call) = (Arc::clone(&replica), replica.attachments.add(lease));
        let going = spawn(move || other.attachments.remove(lease, &call));
        assert_eq!(replica.attachments.take_alive(|_| false), [lease]);
        going.join().unwrap();
    });
}

#[test]
fn the_ticker_never_sleeps_past_what_is_due() {
    in_every_order(PREEMPTIONS_MAX, || {
        let due = Arc::new(Due::default());
        due.set(Some(LogTime(100)));
        due.arm();
        due.earlier().now_or_never().unwrap();

        let applied = Arc::clone(&due);
        let applying = spawn(move || [300, 200].map(|at| applied.set(Some(LogTime(at)))));
        let alarm = due.arm().unwrap();
        applying.join().unwrap();
        assert!(alarm <= LogTime(200) || due.earlier().now_or_never().is_some(), "{alarm:?}");
    });
}
