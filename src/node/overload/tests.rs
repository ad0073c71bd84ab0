use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use ratequeue_limiter::{KeyId, LaneName, ResourceName};

use super::queue::{Decisions, Entry, Queue};
use super::throttle::Throttle;
use super::watch::{Probe, Watch};
use super::*;

const MS: Duration = Duration::from_millis(1);

fn flow(key: u64, resource: u64, lane: u64) -> Flow {
    Flow::Acquires {
        key: Some(KeyId(key)),
        resource: ResourceName::new(&format!("r{resource}")).unwrap(),
        lane: LaneName::new(&format!("l{lane}")).unwrap(),
    }
}

/// A queue that gives out 1,000 tokens a second.
fn throttled(now: Instant) -> Queue {
    let mut queue = Queue::default();
    queue.throttle = Some(Throttle::new(2_000.0, now));
    queue
}

fn has_started(entry: &mut Entry) -> bool {
    entry.start.take_if(|start| start.try_recv().is_ok());
    entry.start.is_none()
}

fn deal_for(queue: &mut Queue, now: &mut Instant, ms: u32) {
    for _ in 0..ms {
        *now += MS;
        queue.deal(*now);
    }
}

#[test]
fn keys_share_the_turns_equally_and_so_do_their_resources_and_lanes() {
    const TOKENS: u32 = 1_000;
    for seed in 0..20 {
        let (mut rng, mut now) = (StdRng::seed_from_u64(seed), Instant::now());
        let (mut queue, mut flows) = (throttled(now), Vec::new());
        let keys = rng.random_range(1..4_u32);
        for key in 0..keys {
            let resources = rng.random_range(1..4_u32);
            for resource in 0..resources {
                let lanes = rng.random_range(1..5_u32);
                for lane in 0..lanes {
                    let flow = flow(key.into(), resource.into(), lane.into());
                    let cost = rng.random_range(1..=8);
                    let entries: Vec<_> =
                        (0..=TOKENS / cost).map(|_| queue.enter(&flow, cost, false, now)).collect();
                    flows.push((TOKENS / (keys * resources * lanes), cost, entries));
                }
            }
        }
        deal_for(&mut queue, &mut now, TOKENS);
        for (share, cost, mut entries) in flows {
            let started = entries.iter_mut().map(has_started).take_while(|it| *it).count();
            let spent = u32::try_from(started).unwrap() * cost;
            assert!(spent.abs_diff(share) <= cost + 1, "seed {seed}: {spent} tokens, not {share}");
            assert!(!entries[started..].iter_mut().any(has_started), "seed {seed}: out of order");
        }
    }
}

#[test]
fn the_newest_request_goes_first_while_clients_give_up() {
    let mut now = Instant::now();
    let (mut queue, a) = (throttled(now), flow(0, 0, 0));
    let [gone, mut old, mut new] = [(); 3].map(|()| queue.enter(&a, 1, false, now));
    queue.leave(&a, gone.number, 1, now);
    deal_for(&mut queue, &mut now, 1);
    assert_eq!([&mut old, &mut new].map(has_started), [false, true]);

    deal_for(&mut queue, &mut now, 1);
    assert!(has_started(&mut old));
    let [mut old, mut new] = [(); 2].map(|()| queue.enter(&a, 1, false, now));
    deal_for(&mut queue, &mut now, 1);
    assert_eq!([&mut old, &mut new].map(has_started), [true, false]);
}

#[test]
fn flows_whose_clients_have_gone_take_no_turns_and_no_memory() {
    let mut now = Instant::now();
    let mut queue = throttled(now);
    for lane in 0..1_000 {
        let entry = queue.enter(&flow(0, 0, lane), 1, false, now);
        queue.leave(&flow(0, 0, lane), entry.number, 1, now);
    }
    now += Duration::from_secs(2);
    queue.throttle = throttled(now).throttle;
    let mut live = queue.enter(&flow(0, 0, 1_000), 1, false, now);
    deal_for(&mut queue, &mut now, 1);
    assert!(has_started(&mut live));

    let gone = queue.enter(&flow(0, 1, 0), 1, false, now);
    queue.leave(&flow(0, 1, 0), gone.number, 1, now);
    queue.leave(&flow(0, 0, 1_000), live.number, 1, now);
    queue.sweep(now);
    queue.throttle = None;
    assert!(!queue.is_engaged() && !queue.has_waiters() && !queue.lacks_tokens());
}

#[tokio::test]
async fn only_rejections_under_a_backlog_hold_a_flow_to_one_batch() {
    let slow = Duration::from_millis(200);
    for (batches, rejected, commit_time, is_held) in [
        (16, 256, MS, true),
        (16, 200, MS, true),
        (16, 100, MS, false),
        (1, 256, MS, false),
        (16, 256, slow, false),
    ] {
        let turns = Arc::<Turns>::default();
        let ask = |lane| turns.ask(flow(0, 0, lane), 256, false);
        for turn in (0..batches).map(|_| ask(0)).collect::<Vec<_>>() {
            assert!(!turn.must_wait());
            turn.finish(256 - rejected, rejected, || commit_time);
        }

        let (first, mut second, others) = (ask(0), ask(0), [ask(1), ask(1)]);
        assert!(!first.must_wait() && !others.iter().any(Turn::must_wait));
        assert_eq!(second.must_wait(), is_held, "{batches} batches, {rejected} rejected");
        drop(first);
        assert_eq!(second.wait(Duration::ZERO).now_or_never(), Some(true));
    }
}

#[test]
fn grants_end_the_hold_on_a_flow() {
    let (mut queue, a, now) = (Queue::default(), flow(0, 0, 0), Instant::now());
    queue.count(&a, Decisions { accepted: 0, rejected: 256, window: WINDOW }, true, now);
    let [first, mut second, mut third] = [(); 3].map(|()| queue.enter(&a, WINDOW, false, now));
    assert_eq!(queue.heaviest(), Some((a.clone(), 2)));
    queue.count(&a, Decisions { accepted: 256, rejected: 0, window: WINDOW }, false, now);
    queue.leave(&a, first.number, WINDOW, now);
    assert!(has_started(&mut second) && has_started(&mut third));
}

#[test]
fn a_stall_or_little_traffic_is_no_backlog() {
    let probe = |ms, events| Probe { time: MS * ms, events, arrived: events / 2 };
    let is_throttled = |probes: &[Probe]| {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        let mut watch = Watch::new(now, 0);
        probes.iter().cycle().take(100).any(|probe| {
            now += probe.time;
            watch.apply(&mut queue, *probe, 0, now);
            queue.throttle.is_some()
        })
    };
    assert!(!is_throttled(&[probe(5_000, 10_000), probe(1, 10)]), "stalls");
    assert!(!is_throttled(&[probe(400, 2)]), "starved");
    assert!(!is_throttled(&[probe(20, 1_000)]), "busy");
    assert!(is_throttled(&[probe(60, 20)]));
}

/// Plays a surge on one request thread, whose work begins a commit time after each turn.
#[test]
fn the_throttle_finds_the_capacity_and_ends_with_the_surge() {
    for seed in 0..8 {
        let mut rng = StdRng::seed_from_u64(seed);
        let capacity = 50.0 * 20_f64.powf(rng.random());
        let (factor, commit_time) = (rng.random_range(2.0..4.0), MS * rng.random_range(1..200));
        let (began, a) = (Instant::now(), flow(0, 0, 0));
        let (mut queue, mut watch, mut now) = (Queue::default(), Watch::new(began, 0), began);
        let mut waiting = BTreeMap::<u64, (Instant, Entry)>::new();
        let mut committing = std::collections::VecDeque::new();
        let (mut due, mut events, mut served, mut longest) = (0.0, 0, 0, Duration::ZERO);

        while now - began < Duration::from_secs(16) {
            let ready = committing.iter().take_while(|at| **at <= now).count();
            let ready = u32::try_from(committing.drain(..ready).count()).unwrap();
            let time = Duration::from_secs_f64(f64::from(ready) / capacity);
            let step = time.max(2 * MS);
            let seconds = (now - began).as_secs();
            due += capacity * step.as_secs_f64() * if seconds < 10 { factor } else { 0.6 };
            (now, events) = (now + step, events + 2 * ready);
            if (4..10).contains(&seconds) {
                (served, longest) = (served + ready, longest.max(time));
            }

            let mut arrived = 0;
            while due >= 1.0 {
                (due, arrived) = (due - 1.0, arrived + 1);
                let entry = queue.enter(&a, 1, false, now);
                waiting.insert(entry.number, (now, entry));
            }
            watch.apply(&mut queue, Probe { time, events: 2 * ready, arrived }, events, now);
            waiting.retain(|number, (since, entry)| {
                let has_started = has_started(entry);
                committing.extend(has_started.then_some(now + commit_time));
                let stays = !has_started && now - *since < 500 * MS;
                if !stays {
                    queue.leave(&a, *number, 1, now);
                }
                stays
            });
        }
        let case = format!("seed {seed}: {capacity:.0} a second, {commit_time:?} for a commit");
        assert!(f64::from(served) >= 0.7 * 6.0 * capacity, "{case}: served {served} in 6 s");
        assert!(longest <= 500 * MS, "{case}: a backlog of {longest:?}");
        assert!(!queue.is_engaged(), "{case}: still throttled");
    }
}
