//! Random commands around outages, on states that are rebuilt and checkpointed meanwhile.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{
    Acquire, Call, Command, Cost, Detach, EventKind, Extend, Feedback, FeedbackSpec, LEVEL_MAX,
    LaneKey, LaneName, LaneSpec, LimitName, LimitSpec, Load, LogTime, Pause, Priority, PutResource,
    QueueSpec, Recharge, Release, RequestId, ResourceName, ResourceSpec, Rule, WaitMs, WorkOutcome,
};

use crate::twins::Twins;

const NAMES: [&str; 2] = ["a", "b"];

fn pick<T: Copy>(random: &mut SmallRng, choices: &[T]) -> T {
    choices[random.random_range(0..choices.len())]
}

fn name(random: &mut SmallRng) -> ResourceName {
    ResourceName::new(pick(random, &NAMES)).unwrap()
}

fn put(random: &mut SmallRng, resource: ResourceName, request: RequestId) -> Command {
    let (rate, quota) = (LimitName::new("rate").unwrap(), pick(random, &[20, 200]));
    let rule = match random.random() {
        true => Rule::TokenBucket { quota, window_ms: 5_000, burst: Some(quota) },
        false => Rule::SlidingWindow { quota, window_ms: 5_000 },
    };
    let limit = LimitSpec::new(rule, Cost::Load);
    let lanes = [
        ("capped", LaneSpec { max: [(rate.clone(), 5)].into(), ..LaneSpec::default() }),
        ("sure", LaneSpec { reserve: [(rate.clone(), 5)].into(), ..LaneSpec::default() }),
    ];
    let lanes = lanes.into_iter().filter(|_| random.random());
    let spec = ResourceSpec {
        limits: [(rate, limit)].into(),
        lanes: lanes.map(|(lane, spec)| (LaneKey::new(lane).unwrap(), spec)).collect(),
        feedback: FeedbackSpec { adaptive: random.random(), ..FeedbackSpec::default() },
        queue: QueueSpec { claim_ms: pick(random, &[0, 1_000]), ..QueueSpec::default() },
        ..ResourceSpec::default()
    };
    Command::PutResource(PutResource::new(request, resource, spec))
}

fn acquire(random: &mut SmallRng, request: RequestId) -> Command {
    let resource = name(random);
    let others = NAMES.map(|name| ResourceName::new(name).unwrap()).into_iter();
    let acquire = Acquire {
        alternatives: others.filter(|it| *it != resource && random.random_bool(0.3)).collect(),
        load: Load::Scalar(random.random_range(1..4)),
        priority: Priority::new(pick(random, &[1, 5, 5])).unwrap(),
        wait_ms: WaitMs::new(pick(random, &[0, 4_000, 4_000])).unwrap(),
        lane: LaneName::new(pick(random, &["", "", "capped", "sure"])).ok(),
        try_in_outage: random.random_bool(0.7),
        ..Acquire::new(request, resource)
    };
    Command::Call(Call::new(acquire, 1))
}

fn feedback(random: &mut SmallRng) -> Feedback {
    let outcome = pick(random, &[WorkOutcome::Throttled, WorkOutcome::Failed]);
    let (outcome, overloaded) = match random.random_range(0..30) {
        0 => (WorkOutcome::Ok, false),
        1 => (outcome, false),
        _ => (outcome, true),
    };
    let retry_after_ms = pick(random, &[None, Some(if overloaded { 5_000 } else { 300 })]);
    Feedback { outcome: Some(outcome), overloaded, retry_after_ms, ..Feedback::default() }
}

/// Runs one history. Returns the number of grants that have bypassed a queue.
fn history(seed: u64) -> usize {
    let (random, mut twins) = (&mut SmallRng::seed_from_u64(seed), Twins::at_level(LEVEL_MAX));
    let (mut now, mut held, mut waiters, mut bypasses) = (LogTime(0), Vec::new(), Vec::new(), 0);
    for step in 0..200 {
        let request = RequestId::new(&format!("r{step}")).unwrap();
        let command = match (NAMES.get(step), random.random_range(0..100)) {
            (Some(name), _) => put(random, ResourceName::new(name).unwrap(), request),
            (_, 0) => {
                let resource = name(random);
                put(random, resource, request)
            }
            (_, 1) => {
                let (resource, for_ms) = (name(random), Some(500));
                Command::Pause(Pause { for_ms, ..Pause::new(request, resource) })
            }
            (_, 2..5) if !waiters.is_empty() => {
                let calls = vec![(waiters.pop().unwrap(), 1)];
                Command::Detach(Detach { calls, for_good: false })
            }
            (_, 5..8) if !held.is_empty() => {
                Command::Recharge(Recharge { lease: pick(random, &held) })
            }
            (_, 8..12) if !held.is_empty() => {
                let extend = Extend::new(pick(random, &held), None);
                Command::Extend(Extend { feedback: feedback(random), ..extend })
            }
            (_, 12..60) if !held.is_empty() => {
                let lease = held.swap_remove(random.random_range(0..held.len()));
                Command::Release(Release {
                    feedback: feedback(random),
                    ..Release::new(lease, None)
                })
            }
            _ => acquire(random, request),
        };
        now = LogTime(now.0 + random.random_range(0..300_000));
        let applied = twins.apply(now, vec![command]);
        let applied = applied.unwrap_or_else(|why| panic!("seed {seed}, step {step}: {why}"));
        assert!(step >= NAMES.len() || applied.outcomes[0].is_ok(), "{:?}", applied.outcomes);
        for event in applied.events {
            if let EventKind::Granted { lease, .. } = event.kind {
                held.push(lease);
                bypasses += usize::from(twins.state.has_bypassed(lease));
            } else if let EventKind::Queued { lease, .. } = event.kind {
                waiters.push(lease);
            }
        }
    }
    bypasses
}

#[test]
fn bypasses_keep_the_invariants_and_survive_a_restart() {
    let bypasses: usize = (0..8).map(history).sum();
    assert!(bypasses >= 40, "only {bypasses} bypasses");
}
